"""Generated combinations of the four stores: zkd admits the clients and peers that Apache 3.10 admits.

TLS_STORE_SEEDS=40 compares that many combinations. TLS_MATRIX_VERBOSE=1 prints each result.
"""

import contextlib
import functools
import os
import random
import ssl
import struct
import subprocess
from pathlib import Path

import servers
from harness import same, test
from servers import NEWEST_RELEASE, Ensemble
from test_tls_matrix import CONNECT_REQUEST, SECURE_PORT, Peers, context, responds
from tls_pki import CA, PASSWORD, Pki
from wire import QUORUM_PORT

CA_NAMES = "abc"
BOTH = "serverAuth,clientAuth"
OBSERVER_INFO = struct.pack(">iqiqiqi", 16, 0, 20, 3, 0x10000, 0, -1)
SECURE_PORT_KEYS = {"secureClientPort": SECURE_PORT, "secureClientPortAddress": "@host"}


class Authorities:
    """Three CAs, each with a certificate for each extended key usage."""

    def __init__(self, run):
        self.pki = Pki(Path(run.dir, "tls-stores"))
        hosts = ",".join(f"IP:{run.net.prefix}.{n}" for n in (1, 2, 3, 9))
        self.cas = {name: self.pki.issue(name, None, CA, owner=name) for name in CA_NAMES}
        self.leaves = {
            (name, usage): self.pki.issue(f"{name}-{usage}", ca, f"subjectAltName={hosts},IP:127.0.0.1\nextendedKeyUsage={usage}")
            for name, ca in self.cas.items() for usage in ("serverAuth", "clientAuth", BOTH)
        }
        self.names = {ssl.PEM_cert_to_DER_cert(leaf.chain()): name for name, leaf in self.leaves.items()}
        self.good = self.leaves["a", BOTH]

    def key_store(self, ca, usage):
        return self.pki.pem(self.leaves[ca, usage])

    def trust_store(self, cas, kind="PEM"):
        if kind == "PEM":
            return self.pki.write("pem", "".join(self.cas[name].chain() for name in cas))
        store = self.pki.path("store")
        for name in cas:
            self.pki.keytool(store, kind, "-importcert", "-alias", name, "-file", self.cas[name].certificate)
        return store

    def random_key_store(self, rng, ca, usage):
        if rng.random() < 0.5:
            return {"location": self.key_store(ca, usage)}
        password = f"secret{rng.randrange(1000)}"
        store = self.pki.pkcs12(self.leaves[ca, usage], password=password)
        return {"location": store, "type": "PKCS12", **self.random_password(rng, password)}

    def random_trust_store(self, rng, cas):
        kind = rng.choice(["PEM", "PEM", "JKS", "PKCS12"])
        password = {} if kind == "PEM" else self.random_password(rng, PASSWORD)
        return {"location": self.trust_store(cas, kind), "type": kind, **password}

    def random_password(self, rng, password):
        return rng.choice([{"password": password}, {"password": "wrong", "passwordPath": self.pki.write("txt", password)}])


@functools.cache
def authorities_of(run):
    return Authorities(run)


def generate(authorities, seed):
    """Returns store settings. The two low bits of the seed omit the stores for one direction."""
    rng, keys = random.Random(seed), {}
    for prefix in ("ssl", "ssl.quorum"):
        own, trusted = rng.sample(CA_NAMES, 2), rng.sample(["a", "b", "c", "ab", "ac", "bc"], 2)
        unset = rng.choice([{}, {"location": ""}, {"password": "unused", "type": "JKS"}])
        stores = {
            "keyStore": authorities.random_key_store(rng, own[0], rng.choice(["serverAuth", BOTH, BOTH])),
            "trustStore": authorities.random_trust_store(rng, trusted[0]),
            "client.keyStore": unset if seed & 1 else authorities.random_key_store(rng, own[1], rng.choice(["clientAuth", BOTH])),
            "server.trustStore": unset if seed & 2 else authorities.random_trust_store(rng, trusted[1]),
        }
        if prefix == "ssl" and not seed & 2 and rng.random() < 0.3:
            del stores["trustStore"]
        keys |= {f"{prefix}.{store}.{key}": value for store, values in stores.items() for key, value in values.items()}
        keys[f"{prefix}.clientAuth"] = rng.choice(["need", "need", "want", "none"] if seed > 3 else ["need"])
    return keys | {"fips-mode": rng.choice(["true", "false"])}


def admissions(run, kind, seed, keys):
    """Returns each connection that the server accepts, with the certificate that the server presents."""
    authorities, found = authorities_of(run), {}
    # The only voter leads at once, so one process opens all ports.
    keys = keys | SECURE_PORT_KEYS | {"sslQuorum": "true", "standaloneEnabled": "false"}
    server = Ensemble(run, f"stores-{seed}-{kind}", [kind] * 3, observers=(1, 3), keys=keys, release=NEWEST_RELEASE)[2].start()
    try:
        server.wait_mode("leader")
        peers = Peers(authorities, run.net.prefix)
        for name, leaf in [*authorities.leaves.items(), ("no certificate", None)]:
            tls = context(authorities, leaf)
            found["client port", name] = responds(tls, server.host, CONNECT_REQUEST)
            found["quorum port", name] = responds(tls, server.host, OBSERVER_INFO, QUORUM_PORT, f"{run.net.prefix}.3")
            found["election port", name] = peers.greet(tls, 3)
            if found["election port", name]:
                peers.dialed = tls
        for name, leaf in authorities.leaves.items():
            tls = context(authorities, leaf, protocol=ssl.PROTOCOL_TLS_SERVER)
            tls.verify_mode = ssl.CERT_REQUIRED
            tls.load_verify_locations(authorities.trust_store(CA_NAMES))
            with contextlib.suppress(ssl.SSLError, ConnectionError), tls.wrap_socket(peers.await_outgoing(), server_side=True) as secure:
                certificate = secure.getpeercert(binary_form=True)
                found["outgoing", name] = secure.recv(1) and certificate
    finally:
        server.kill()
    return {(*connection, authorities.names[own]) for connection, own in found.items() if own}


@test("newest")
def test_store_combinations_admit_what_apache_admits(t):
    seen = set()
    for seed in range(int(os.environ.get("TLS_STORE_SEEDS") or 3)):
        keys = generate(authorities_of(t.run), seed)
        ours, theirs = (admissions(t.run, kind, seed, keys) for kind in ("zkd", "apache"))
        if os.environ.get("TLS_MATRIX_VERBOSE"):
            print(f"  seed {seed}: Apache admits {len(theirs)} connections, and zkd {len(ours)}", flush=True)
        assert ours == theirs, f"seed {seed}: only zkd admits {ours - theirs}; only Apache admits {theirs - ours}"
        seen |= {connection[0] for connection in theirs}
    same("kinds of admitted connections", seen, {"client port", "quorum port", "election port", "outgoing"})


@test("newest")
def test_shells_present_the_client_key_store(t):
    authorities = authorities_of(t.run)
    keys = {"ssl.keyStore.location": authorities.key_store("a", "serverAuth"),
            "ssl.trustStore.location": authorities.trust_store("a"),
            "ssl.client.keyStore.location": authorities.key_store("b", "clientAuth"),
            "ssl.server.trustStore.location": authorities.trust_store("b")}
    flags = ["-Dzookeeper.client.secure=true", *(f"-Dzookeeper.{key}={value}" for key, value in keys.items())]
    java = [*servers.JVM, *flags, "-cp", servers.server_classpath(NEWEST_RELEASE), "org.apache.zookeeper.ZooKeeperMain"]
    encrypted = authorities.pki.pkcs12(authorities.leaves["b", BOTH])
    file = authorities.pki.write("cfg", f"zookeeper.ssl.client.keyStore.location={encrypted}")
    ensemble = Ensemble(t.run, "stores-shell", ["zkd"], keys=keys | SECURE_PORT_KEYS, standalone=True).start()
    try:
        for shell, subject in [
            (java, "b-clientAuth"),
            ([t.run.zkd, "cli"], "b-clientAuth"),
            ([t.run.zkd, "cli", "-cert", authorities.key_store("b", BOTH)], "b-serverAuth"),
            ([t.run.zkd, "cli", "-client-configuration", file, "-password-file", authorities.pki.write("txt", PASSWORD)], "b-serverAuth"),
        ]:
            done = subprocess.run([*shell, "-server", f"{ensemble[1].host}:{SECURE_PORT}", "whoami"], capture_output=True,
                                  text=True, env=os.environ | {"CLIENT_JVMFLAGS": " ".join(flags)}, timeout=120, check=False)
            assert f"x509: CN={subject}" in done.stdout, done
    finally:
        ensemble.stop()
