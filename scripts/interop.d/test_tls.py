"""TLS: Apache's shell and kazoo on a port of zkd's, and zkd beside Apache in an ensemble whose servers speak nothing else."""

import os
import re
import socket
import ssl
import subprocess

import servers
from harness import same, test
from kazoo.client import KazooClient
from kazoo.security import make_acl
from servers import Ensemble
from test_failover import Load
from test_quorum_auth import STEPS, with_passwords
from test_sasl import KEYS as SASL_KEYS
from test_sasl import with_users
from tls_pki import KEYTOOL
from wire import CLIENT_PORT, ELECTION_PORT, eventually

PASSWORD = "mellon"
SECURE_PORT = 2281


def run(*args, **keywords):
    done = subprocess.run(args, capture_output=True, text=True, timeout=60, **keywords)
    assert done.returncode == 0, f"{args[:2]} failed: {done.stderr.strip()[-300:]}"
    return done.stdout


class Authority:
    """Signs certificates and packs them into stores, in a folder of its own."""

    def __init__(self, directory):
        servers.require("openssl", "java")
        self.dir = directory
        os.makedirs(directory)
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", self.at("ca.key"), "-out", self.at("ca.pem"),
            "-subj", "/CN=Test authority", "-days", "30", "-addext", "keyUsage=critical,keyCertSign,cRLSign")
        run(*KEYTOOL, "-importcert", "-alias", "ca", "-file", self.at("ca.pem"), "-keystore", self.at("trust.jks"),
            "-storetype", "JKS", "-storepass", PASSWORD)

    def at(self, name):
        return os.path.join(self.dir, name)

    def issue(self, name, subject, hosts):
        """NAME.pem, NAME.p12 and NAME.jks with a new key; the files appear whole."""
        new = self.at("new")
        run("openssl", "req", "-newkey", "rsa:2048", "-nodes", "-keyout", f"{new}.key", "-out", f"{new}.csr", "-subj", subject)
        with open(f"{new}.ext", "w") as f:
            f.write("subjectAltName=" + ",".join(f"IP:{host}" for host in hosts) + "\n")
        run("openssl", "x509", "-req", "-in", f"{new}.csr", "-CA", self.at("ca.pem"), "-CAkey", self.at("ca.key"), "-CAcreateserial",
            "-days", "20", "-extfile", f"{new}.ext", "-out", f"{new}.crt")
        run("openssl", "pkcs12", "-export", "-inkey", f"{new}.key", "-in", f"{new}.crt", "-certfile", self.at("ca.pem"),
            "-name", name, "-passout", f"pass:{PASSWORD}", "-out", f"{new}.p12")
        run(*KEYTOOL, "-importkeystore", "-srckeystore", f"{new}.p12", "-srcstorepass", PASSWORD,
            "-destkeystore", f"{new}.jks", "-deststoretype", "JKS", "-deststorepass", PASSWORD)
        with open(f"{new}.pem", "w") as f:
            for part in (f"{new}.crt", f"{new}.key"):
                with open(part) as source:
                    f.write(source.read())
        for kind in ("pem", "p12", "jks"):
            os.replace(f"{new}.{kind}", self.at(f"{name}.{kind}"))

    def keys(self, prefix, store):
        return {f"{prefix}.keyStore.location": self.at(store), f"{prefix}.keyStore.password": PASSWORD,
                f"{prefix}.trustStore.location": self.at("trust.jks"), f"{prefix}.trustStore.password": PASSWORD}

    def connect(self, host, port, name):
        """A connection of whoever has the certificate NAME."""
        context = ssl.create_default_context(cafile=self.at("ca.pem"))
        context.load_cert_chain(self.at(f"{name}.pem"))
        return context.wrap_socket(socket.create_connection((host, port), 10), server_hostname=host)

    def serial(self, host, port, name):
        """The serial number of the certificate that a port shows."""
        with self.connect(host, port, name) as connection:
            return connection.getpeercert()["serialNumber"]


def zkcli(authority, store, address, *command):
    flags = {"zookeeper.client.secure": "true", "zookeeper.clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty"}
    flags |= {f"zookeeper.{key}": value for key, value in authority.keys("ssl", store).items()}
    args = servers.JVM + ["-Xmx96m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"] + [f"-D{k}={v}" for k, v in flags.items()]
    return run(*args, "-cp", servers.client_classpath(), "org.apache.zookeeper.ZooKeeperMain", "-server", address, *command)


@test("tls")
def test_clients(t):
    host = f"{t.run.net.prefix}.9"
    authority = Authority(os.path.join(t.run.dir, "tls-clients"))
    authority.issue("server", "/CN=server", [host])
    authority.issue("client", "/C=DE/O=Example, Inc./CN=client 1", ["127.0.0.1"])
    keys = {"secureClientPort": SECURE_PORT, "secureClientPortAddress": host, "client.portUnification": "true",
            **authority.keys("ssl", "server.jks"), **SASL_KEYS}
    ensemble = with_users(Ensemble(t.run, "tls", ["zkd"], keys=keys, standalone=True)).start()
    try:
        subject = r"CN=client 1,O=Example\, Inc.,C=DE"
        for store, port in (("client.jks", SECURE_PORT), ("client.p12", SECURE_PORT), ("client.jks", CLIENT_PORT)):
            told = zkcli(authority, store, f"{host}:{port}", "whoami")
            assert f"x509: {subject}" in told, told
        zk = KazooClient(f"{host}:{SECURE_PORT}", use_ssl=True, certfile=authority.at("client.pem"), keyfile=authority.at("client.pem"),
                         ca=authority.at("ca.pem"))
        zk.start(30)
        data = os.urandom(900_000)
        zk.create(t.path, data)
        same("data", zk.get(t.path)[0], data)
        with authority.connect(host, SECURE_PORT, "client") as word:
            word.sendall(b"cons")
            told = b"".join(iter(lambda: word.recv(9999), b"")).decode()
        assert re.search(r"queued=0,recved=\d+,sent=\d+,sid=0x", told), told
        zk.stop()
        zk = KazooClient(f"{host}:{SECURE_PORT}", use_ssl=True, certfile=authority.at("client.pem"), keyfile=authority.at("client.pem"),
                         ca=authority.at("ca.pem"), sasl_options={"mechanism": "DIGEST-MD5", "username": "bob", "password": "bobsecret"})
        zk.start(30)
        zk.create(f"{t.path}-bob", b"", acl=[make_acl("auth", "", all=True)])
        who = {(acl.id.scheme, acl.id.id) for acl in zk.get_acls(f"{t.path}-bob")[0]}
        same("who it is by certificate and by password", who, {("x509", subject), ("sasl", "bob")})
        zk.stop()
        same("plain clients on the other port", ensemble[1].mode(), "standalone")
    finally:
        ensemble.stop()


@test("tls")
def test_mixed_ensemble_with_passwords(t):
    """Servers that speak nothing but TLS, and log in by SASL within it, get a new certificate and lose leaders of both kinds."""
    authority = Authority(os.path.join(t.run.dir, "tls-mixed"))
    hosts = [f"{t.run.net.prefix}.{n}" for n in (1, 2, 3)]
    authority.issue("servers", "/CN=servers", hosts + ["127.0.0.1"])
    keys = {"sslQuorum": "true", "sslQuorumReloadCertFiles": "true", **authority.keys("ssl.quorum", "servers.jks")}
    ensemble = with_passwords(t.run, "tls-quorum", ["zkd", "apache", "zkd"], {**keys, **dict.fromkeys(STEPS, "true")}).start()
    try:
        load, led = Load(ensemble, t.path), set()
        load.progress()
        before = authority.serial(hosts[0], ELECTION_PORT, "servers")
        authority.issue("servers", "/CN=servers", hosts + ["127.0.0.1"])
        eventually("the renewed certificate is shown", lambda: authority.serial(hosts[0], ELECTION_PORT, "servers") != before, 30)
        # Who leads next depends on who has the newest history.
        for _ in range(12):
            if len(led) == 2:
                break
            led.add(ensemble.change_leader(load).kind)
        load.end()
        load.verify(ensemble)
        same("who has led", led, {"zkd", "apache"})
    finally:
        ensemble.stop()
