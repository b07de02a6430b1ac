"""Kerberos: a KDC of its own, clients with tickets (kazoo, Apache's shell), and zkd beside Apache in an ensemble whose servers have some."""

import glob
import os
import shutil
import socket
import subprocess
import textwrap

from kazoo.client import KazooClient, KazooState
from kazoo.security import make_acl

import servers
from harness import same, test
from servers import Ensemble
from test_failover import Load
from test_sasl import PROVIDER, refused
from test_zkcli import Shell
from wire import CLIENT_PORT, eventually

REALM = "ZKD.TEST"
PORT = 8888
MODULE = "com.sun.security.auth.module.Krb5LoginModule required"
KEYS = {
    "authProvider.1": f"{PROVIDER}.SASLAuthenticationProvider",
    "superUser": f"root@{REALM}",
    "security.auth_to_local": "RULE:[1:$1](ann)s/^a/A/ DEFAULT",
}
QUORUM_KEYS = {
    "quorum.auth.enableSasl": "true",
    "quorum.auth.learnerRequireSasl": "true",
    "quorum.auth.serverRequireSasl": "true",
    "quorum.auth.kerberos.servicePrincipal": "zkquorum/_HOST",
}


class Realm:
    """A KDC on a loopback address, with its database, keys and configuration in a folder."""

    def __init__(self, run):
        servers.require("kerberos", "kdc", "python-kerberos")
        self.dir, self.host = os.path.join(run.dir, "kdc"), f"{run.net.prefix}.8"
        os.makedirs(self.dir)
        # Names are taken as they are: nobody is asked for them.
        self.conf = self.write("krb5.conf", self.configuration())
        # An unpacked KDC does not find its database module by itself.
        prefix = os.path.dirname(os.path.dirname(shutil.which("krb5kdc")))
        modules = "".join(f"db_module_dir = {path}\n" for path in glob.glob(f"{glob.escape(prefix)}/lib/*/krb5/plugins/kdb"))
        self.profile = self.write("kdc.conf", f"""[dbmodules]
{modules}
[kdcdefaults]
    kdc_listen = {self.host}:{PORT}
    kdc_tcp_listen = {self.host}:{PORT}
[realms]
    {REALM} = {{
        database_name = {self.at("principal")}
        key_stash_file = {self.at("stash")}
    }}
[logging]
    kdc = FILE:{self.at("kdc.log")}
""")
        # The python of this process has its tickets here, of each user his own.
        os.environ |= {"KRB5_CONFIG": self.conf, "KRB5_CLIENT_KTNAME": self.at("users"), "KRB5CCNAME": f"DIR:{self.at('tickets')}"}
        self.tool("kdb5_util", "create", "-s", "-r", REALM, "-P", "master")
        self.add("users", "bob", "ann", "root", "carl")
        self.process = None
        self.start()

    def configuration(self, more=""):
        return f"""[libdefaults]
    default_realm = {REALM}
    dns_lookup_kdc = false
    dns_lookup_realm = false
    dns_canonicalize_hostname = false
    rdns = false
    {more}
[realms]
    {REALM} = {{
        kdc = {self.host}:{PORT}
    }}
"""

    def at(self, name):
        return os.path.join(self.dir, name)

    def write(self, name, text):
        with open(self.at(name), "w") as f:
            f.write(text)
        return self.at(name)

    def tool(self, name, *args, commands=None):
        env = {**os.environ, "KRB5_KDC_PROFILE": self.profile}
        done = subprocess.run([name, *args], env=env, input=commands, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"{name} failed: {done.stderr.strip()[-300:]}"

    def add(self, keytab, *principals, options=""):
        """Makes principals, or new keys for them, and puts the keys into a file. Tickets for the old ones are thrown away."""
        shutil.rmtree(self.at("tickets"), ignore_errors=True)
        os.makedirs(self.at("tickets"))
        commands = [f"addprinc -randkey {options} {name}\nktadd -k {self.at(keytab)} {name}\n" for name in principals]
        self.tool("kadmin.local", "-r", REALM, commands="".join(commands))
        return self.at(keytab)

    def start(self):
        env = {**os.environ, "KRB5_KDC_PROFILE": self.profile}
        with open(self.at("kdc.log"), "ab") as log:
            self.process = subprocess.Popen(["krb5kdc", "-n", "-r", REALM], env=env, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        servers._running.add(self.process)
        eventually("the KDC answers", self.answers)

    def answers(self):
        with socket.socket() as s:
            return s.connect_ex((self.host, PORT)) == 0

    def stop(self):
        self.process.terminate()
        self.process.wait(30)
        servers._running.discard(self.process)

    def told(self, *words):
        """How many lines of its log have all these words."""
        with open(self.at("kdc.log"), errors="replace") as f:
            return sum(all(word in line for word in words) for line in f)


def realm(run):
    """The one of this run."""
    if not hasattr(run, "realm"):
        run.realm = Realm(run)
    return run.realm


def section(name, keytab, principal):
    return f'{name} {{ {MODULE} useKeyTab=true storeKey=true keyTab="{keytab}" principal="{principal}@{REALM}"; }};\n'


def with_tickets(ensemble, keytab=None):
    """Gives a server alone a principal and its keys, which it needs before it starts."""
    kdc, name = realm(ensemble.run), f"zookeeper/{ensemble[1].host}"
    if keytab is None:
        keytab = kdc.add("server", name)
    ensemble.keys |= {"java.security.krb5.conf": kdc.conf, "java.security.auth.login.config": "jaas.conf"}
    with open(os.path.join(ensemble[1].dir, "jaas.conf"), "w") as f:
        f.write(section("Server", keytab, name))
    return ensemble


class User:
    """A session of kazoo that shows a ticket."""

    def __init__(self, host, name):
        self.client = KazooClient(f"{host}:{CLIENT_PORT}", sasl_options={"mechanism": "GSSAPI", "principal": f"{name}@{REALM}"})

    def __enter__(self):
        self.client.start(timeout=20)
        return self.client

    def __exit__(self, *_):
        self.client.stop()
        self.client.close()


def is_refused(host, name):
    """Tries to log in, and waits until that has failed."""
    user, states = User(host, name), []
    user.client.add_listener(states.append)
    user.client.start_async()
    try:
        eventually(f"{name} is refused", lambda: states and states[-1] == KazooState.LOST)
    finally:
        user.client.stop()
        user.client.close()


@test("kerberos", "standalone")
def test_kazoo_with_tickets(t):
    with User(t.host, "bob") as bob, User(t.host, "ann") as ann, User(t.host, "root") as root:
        bob.create(t.path, b"x", acl=[make_acl("sasl", f"bob@{REALM}", all=True)])
        same("bob reads", bob.get(t.path)[0], b"x")
        same("ann is refused", refused(ann.get, t.path), True)
        same("superUser reads everything", root.get(t.path)[0], b"x")
        ann.create(f"{t.path}-ann", b"", acl=[make_acl("auth", "", all=True)])
        same("her name by the rules", ann.get_acls(f"{t.path}-ann")[0][0].id.id, f"Ann@{REALM}")


@test("kerberos", "standalone")
def test_zkcli_with_tickets(t):
    kdc = realm(t.run)
    jaas = kdc.write("client.conf", section("Client", kdc.at("users"), "bob"))
    shell = Shell(t.host, [f"-Djava.security.auth.login.config={jaas}", f"-Djava.security.krb5.conf={kdc.conf}",
                           f"-Dzookeeper.server.principal=zookeeper/{t.host}@{REALM}"])
    try:
        shell.run(f"create {t.path} x auth::cdrwa")
        same("who made it", shell.run(f"getAcl {t.path}"), [f"'sasl,'bob@{REALM}", ": cdrwa"])
    finally:
        shell.end()


def zkd(run, *arguments, cwd=None, **variables):
    done = subprocess.run([run.zkd, *arguments], cwd=cwd, env={**os.environ, **variables}, capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout + done.stderr


@test("kerberos", "standalone")
def test_zkd_cli_with_tickets(t):
    kdc = realm(t.run)
    flags = f"-Djava.security.krb5.conf={kdc.conf} -Dzookeeper.sasl.client.canonicalize.hostname=false"
    for keytab, status, expected in (("users", 0, f"bob@{REALM}"), ("nowhere", 4, f"keytab {kdc.at('nowhere')}")):
        jaas = kdc.write("zkd-client.conf", section("Client", kdc.at(keytab), "bob"))
        found, output = zkd(t.run, "cli", "--jaas", jaas, "-server", f"{t.host}:{CLIENT_PORT}", "whoami", CLIENT_JVMFLAGS=flags)
        assert (found, expected in output) == (status, True), f"{keytab}: status {found}: {output}"


@test("kerberos", "standalone")
def test_zkd_cli_tries_the_ticket_cache_before_the_keytab(t):
    kdc = realm(t.run)
    kdc.tool("kinit", "-k", "-t", kdc.at("users"), "-c", kdc.at("cache"), "carl")
    flags = f"-Djava.security.krb5.conf={kdc.conf} -Dzookeeper.sasl.client.canonicalize.hostname=false"
    for user, keytab, cache, status in (("carl", "nowhere", "cache", 0), ("bob", "users", "cache", 0),
                                        ("bob", "users", "nowhere", 0), ("bob", "nowhere", "cache", 4)):
        text = section("Client", kdc.at(keytab), user).replace("storeKey=true", f'useTicketCache=true ticketCache="{kdc.at(cache)}"')
        found, output = zkd(t.run, "cli", "--jaas", kdc.write("both.conf", text), "-server", f"{t.host}:{CLIENT_PORT}", "whoami",
                            CLIENT_JVMFLAGS=flags, KRB5_CLIENT_KTNAME=kdc.at("nowhere"))
        assert found == status and ("ticket cache: " if status else f"{user}@{REALM}") in output, (user, keytab, cache, output)


@test("kerberos-faults")
def test_the_realm_is_removed_with_an_indented_krb5_conf(t):
    kdc, keys = realm(t.run), KEYS | {"kerberos.removeRealmFromPrincipal": "true"}
    ensemble = with_tickets(Ensemble(t.run, "kerberos-indented", ["zkd"], keys=keys, standalone=True))
    ensemble.keys["java.security.krb5.conf"] = kdc.write("indented.conf", textwrap.indent(kdc.configuration(), "  "))
    ensemble.start()
    try:
        with User(ensemble[1].host, "bob") as bob:
            bob.create(t.path, acl=[make_acl("auth", "", all=True)])
            same("the id", bob.get_acls(t.path)[0][0].id.id, "bob")
    finally:
        ensemble.stop()


@test("kerberos-faults")
def test_what_is_wrong_is_told_and_costs_a_login(t):
    kdc, name = realm(t.run), f"zookeeper/{t.run.net.prefix}.9"
    old = kdc.add("old", name)
    new = kdc.add("server", name)
    hasty = kdc.write("hasty.conf", kdc.configuration("clockskew = -1"))
    for case, keytab, conf, told in (
            ("old key", old, kdc.conf, "put the newest key of this principal into the keytab"),
            ("no file", kdc.at("nowhere"), kdc.conf, "Kerberos authentication to this server will fail"),
            ("other keys", kdc.at("users"), kdc.conf, "Kerberos authentication to this server will fail"),
            ("clocks", new, hasty, "the clocks of client, server and KDC have to agree")):
        ensemble = with_tickets(Ensemble(t.run, f"kerberos-{case.replace(' ', '-')}", ["zkd"], keys=KEYS, standalone=True), keytab)
        ensemble.keys["java.security.krb5.conf"] = conf
        ensemble.start()
        try:
            is_refused(ensemble[1].host, "bob")

            def is_logged():
                with open(ensemble[1].log, errors="replace") as f:
                    log = f.read()
                return told in log and "SASL authentication failed" in log

            # The server logs the failure after the client has closed the connection.
            eventually(f"{case}: {ensemble[1].log} reports the SASL failure and {told!r}", is_logged)
            same(f"{case}: the server", ensemble[1].mode(), "standalone")
        finally:
            ensemble.stop()


@test("kerberos-faults")
def test_a_key_is_accepted_under_another_version_number(t):
    kdc = realm(t.run)
    for kind in ("zkd", "apache"):
        ensemble = with_tickets(Ensemble(t.run, f"kerberos-kvno-{kind}", [kind], keys=KEYS, standalone=True))
        kdc.tool("kadmin.local", "-r", REALM, commands=f"modprinc -kvno 99 zookeeper/{ensemble[1].host}\n")
        ensemble.start()
        try:
            with User(ensemble[1].host, "bob") as bob:
                bob.create(t.path, acl=[make_acl("sasl", f"bob@{REALM}", all=True)])
                same(f"{kind}: bob reads", bob.get(t.path)[0], b"")
        finally:
            ensemble.stop()


@test("kerberos-faults")
def test_whoever_has_a_ticket_needs_no_kdc(t):
    kdc = realm(t.run)
    ensemble = with_tickets(Ensemble(t.run, "kerberos-away", ["zkd"], keys=KEYS, standalone=True)).start()
    try:
        with User(ensemble[1].host, "bob") as bob:
            bob.create(t.path)
        kdc.stop()
        ensemble[1].stop()
        ensemble[1].start()
        ensemble.ready()
        with User(ensemble[1].host, "bob") as bob:
            same("bob is served", bob.exists(t.path) is not None, True)
    finally:
        ensemble.stop()
        if kdc.process.poll() is not None:
            kdc.start()


def with_principals(run, name, kinds, zkd_life="5 seconds"):
    """An ensemble in which each server has keys of its own. zkd's tickets are short; Apache logs in once a minute at most."""
    kdc, ensemble = realm(run), Ensemble(run, name, kinds, keys=QUORUM_KEYS)
    ensemble.keys |= {"java.security.krb5.conf": kdc.conf, "java.security.auth.login.config": "jaas.conf"}
    for server in ensemble.servers:
        names = [f"{service}/{server.host}" for service in ("zkquorum", "learner")]
        life = zkd_life if server.kind == "zkd" else "1 hour"
        keytab = kdc.add(f"{name}-{server.sid}", *names, options=f'-maxlife "{life}"')
        with open(os.path.join(server.dir, "jaas.conf"), "w") as f:
            f.write(section("QuorumServer", keytab, names[0]) + section("QuorumLearner", keytab, names[1]))
    return ensemble


@test("kerberos-faults")
def test_mixed_ensemble_with_tickets(t):
    kdc = realm(t.run)
    ensemble = with_principals(t.run, "kerberos-quorum", ["zkd", "apache", "zkd"]).start()
    try:
        load, kinds = Load(ensemble, t.path), set()
        load.progress()
        for _ in range(12):
            if len(kinds) == 2:
                break
            kinds.add(ensemble.change_leader(load).kind)
        load.end()
        load.verify(ensemble)
        same("who has led", kinds, {"zkd", "apache"})
        # Without server 2 each return of server 3 is an election, which that wins. Server 1 logs in there, and its ticket is soon over.
        ensemble.ready()
        ensemble[2].stop()
        ticket = f"learner/{ensemble[1].host}@{REALM} for krbtgt/"
        before = kdc.told("AS_REQ", "ISSUE", ticket)

        def is_renewed():
            ensemble[3].stop()
            ensemble[3].start()
            ensemble.ready()
            return kdc.told("AS_REQ", "ISSUE", ticket) > before

        eventually("server 1 has another ticket", is_renewed, 60)
    finally:
        ensemble.stop()


@test("kerberos-faults")
def test_elections_survive_new_keys_and_a_kdc_outage(t):
    kdc = realm(t.run)
    ensemble = with_principals(t.run, "kerberos-keys", ["zkd", "zkd", "zkd"], zkd_life="1 hour").start()
    try:
        load = Load(ensemble, t.path)
        load.progress()
        for server in ensemble.servers:
            keytab, names = f"kerberos-keys-{server.sid}", [f"{service}/{server.host}" for service in ("zkquorum", "learner")]
            kdc.add("next", *names)
            status, output = zkd(t.run, "check", server.cfg, cwd=server.dir)
            assert status == 2 and "keytab" in output, f"zkd check with old keys: status {status}: {output}"
            os.replace(kdc.at("next"), kdc.at(keytab))
        # The tickets that the servers hold are for keys that no keytab has any more.
        ensemble.change_leader(load)
        ensemble.ready()
        for server in ensemble.servers:
            server.stop()
            server.start()
            ensemble.ready()
        kdc.stop()
        ensemble.leader().stop()
        load.progress()
        load.end()
    finally:
        ensemble.stop()
        if kdc.process.poll() is not None:
            kdc.start()
