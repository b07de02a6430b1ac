"""Clients that log in by SASL with DIGEST-MD5: kazoo, and Apache's shell with a JAAS file."""

import os

from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl

from harness import same, test
from test_zkcli import Shell
from wire import CLIENT_PORT, eventually

PROVIDER = "org.apache.zookeeper.server.auth"
KEYS = {
    "authProvider.1": f"{PROVIDER}.SASLAuthenticationProvider",
    "superUser": "root",
    "SASLAuthenticationProvider.superPassword": "adminsecret",
}
USERS = f"""// who may log in
Server {{
    {PROVIDER}.DigestLoginModule required
    user_super="not this one"
    user_root="rootsecret"
    user_ann="ann\\"s"
    user_bob="bobsecret";
}};
"""


def with_users(ensemble):
    """Gives an ensemble a JAAS file, which it needs before it starts."""
    path = os.path.join(ensemble.dir, "jaas.conf")
    with open(path, "w") as f:
        f.write(USERS)
    ensemble.keys["java.security.auth.login.config"] = path
    return ensemble


class User:
    """A session of kazoo that has logged in."""

    def __init__(self, host, name, password):
        options = {"mechanism": "DIGEST-MD5", "username": name, "password": password}
        self.client = KazooClient(f"{host}:{CLIENT_PORT}", sasl_options=options)

    def __enter__(self):
        self.client.start(timeout=20)
        return self.client

    def __exit__(self, *_):
        self.client.stop()
        self.client.close()


def refused(call, *args):
    try:
        call(*args)
        return False
    except NoAuthError:
        return True


@test("sasl", "standalone")
def test_kazoo_with_sasl(t):
    with User(t.host, "bob", "bobsecret") as bob, User(t.host, "ann", 'ann"s') as ann:
        bob.create(t.path, b"x", acl=[make_acl("sasl", "bob", all=True)])
        same("bob reads", bob.get(t.path)[0], b"x")
        same("ann is refused", refused(ann.get, t.path), True)
        ann.create(f"{t.path}-ann", b"", acl=[make_acl("auth", "", all=True)])
        same("auth is her name", ann.get_acls(f"{t.path}-ann")[0][0].id.id, "ann")
    with User(t.host, "root", "rootsecret") as root, User(t.host, "super", "adminsecret") as named_super:
        same("superUser reads everything", root.get(t.path)[0], b"x")
        same("the user super is every SASL user", named_super.get(t.path)[0], b"x")


@test("sasl", "standalone")
def test_kazoo_with_the_wrong_password(t):
    for name, password in (("bob", "x"), ("nobody", "x"), ("super", "not this one")):
        user, states = User(t.host, name, password), []
        user.client.add_listener(states.append)
        user.client.start_async()
        try:
            eventually(f"{name} is refused", lambda: states and states[-1] == KazooState.LOST)
        finally:
            user.client.stop()
            user.client.close()
    with t.client() as c:
        c.made(t.path)


@test("sasl", "standalone")
def test_zkcli_with_a_jaas_file(t):
    jaas = os.path.join(t.ensemble.dir, "client.conf")
    with open(jaas, "w") as f:
        f.write(f'Client {{ {PROVIDER}.DigestLoginModule required username="bob" password="bobsecret"; }};\n')
    shell = Shell(t.host, [f"-Djava.security.auth.login.config={jaas}"])
    try:
        shell.run(f"create {t.path} x auth::cdrwa")
        same("who made it", shell.run(f"getAcl {t.path}"), ["'sasl,'bob", ": cdrwa"])
        same("whoami", "sasl: bob" in shell.run("whoami"), True)
    finally:
        shell.end()
