"""The certificate and key store matrix: which chains and stores a server accepts, in every role.

The tests run against zkd. With `--server all`, or if APACHE names a release, they also run against
Apache ZooKeeper, which must be 3.9.6 or newer. TLS_MATRIX_VERBOSE=1 prints every result.
"""

import contextlib
import functools
import http.server
import os
import shutil
import socket
import ssl
import struct
import subprocess
import threading
from pathlib import Path

import tls_cases
from harness import same, test
from servers import Ensemble
from tls_cases import ACCEPT, REJECT, STRICTER, WEAK, ChainCase, Chains
from tls_pki import CA, PASSWORD, Pki
from wire import ELECTION_PORT, eventually

KINDS = ["zkd"]
SECURE_PORT = 2281
TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
CONNECT_REQUEST = struct.pack(">iiqiqi16s?", 45, 0, 0, 10000, 0, 16, bytes(16), False)


@functools.cache
def chains_of(run):
    return Chains(Pki(Path(run.dir, "tls-matrix")), [f"{run.net.prefix}.{n}" for n in (1, 2, 3, 9)])


class Results:
    """Collects every unexpected result, so that one run shows them all."""

    def __init__(self):
        self.wrong = []

    def add(self, kind, role, name, got, expected):
        line = f"{kind} {'accepts' if got else 'rejects'} {name} ({role})"
        if os.environ.get("TLS_MATRIX_VERBOSE"):
            print(f"  {line}{'' if got == expected else ': UNEXPECTED'}", flush=True)
        if got != expected:
            self.wrong.append(line)

    def check(self):
        assert not self.wrong, "; ".join(self.wrong)


def context(chains, credential, version=None, protocol=ssl.PROTOCOL_TLS_CLIENT):
    """Returns a context that presents anything and verifies nothing."""
    made = ssl.SSLContext(protocol)
    made.check_hostname, made.verify_mode = False, ssl.CERT_NONE
    made.set_ciphers("DEFAULT:@SECLEVEL=0")
    if version:
        made.maximum_version = version
    if credential:
        made.load_cert_chain(chains.pki.pem(credential))
    return made


def connect(tls, host, port=SECURE_PORT, source=None, session=None):
    return tls.wrap_socket(socket.create_connection((host, port), 30, source and (source, 0)),
                           session=session)


def responds(tls, host, request, port=SECURE_PORT, source=None):
    """Returns the server's certificate if it responds to the request, or else None."""
    try:
        with connect(tls, host, port, source) as connection:
            certificate = connection.getpeercert(binary_form=True)
            connection.sendall(request)
            return certificate if connection.recv(1) else None
    except (ssl.SSLError, ConnectionError):
        return None


def stores(chains, prefix, key_store=None):
    return {f"{prefix}.keyStore.location": key_store or chains.pki.pem(chains.good),
            f"{prefix}.trustStore.location": chains.trust_store}


@contextlib.contextmanager
def standalone(run, kind, keys):
    """Runs a server with a TLS port. Yields None if zkd rejects its configuration."""
    keys = {"secureClientPort": SECURE_PORT, "secureClientPortAddress": "@host", "tickTime": 2000,
            "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory", **keys}
    name = chains_of(run).pki.path("server").name
    server = Ensemble(run, f"tls-{name}", [kind], keys=keys, standalone=True)[1].start()
    try:
        eventually("the server serves or exits", lambda: not server.alive() or server.mode(), 120)
        if server.alive():
            eventually("the TLS port is open", lambda: is_open(server.host, SECURE_PORT), 60)
        else:
            same(f"exit status; {server.last_lines()}", server.process.returncode, 2)
        yield server if server.alive() else None
    finally:
        server.kill()


def is_open(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def variants(cases):
    """Yields each server kind with the extra setting and the cases for it."""
    for kind in KINDS:
        yield kind, False, cases
    if weak := [case for case in cases if case.result is WEAK or "md5" in case.name or "768" in case.name]:
        yield "zkd", True, weak


@test("tls")
def test_matrix_of_client_certificates(t):
    chains, results = chains_of(t.run), Results()
    cases = chains.cases + [ChainCase("version 1", chains.pki.issue("old", chains.root, None), ACCEPT),
                            ChainCase("no certificate", None, REJECT)]
    for kind, weak, selected in variants(cases + chains.client_cases):
        keys = stores(chains, "ssl") | ({"ssl.allowWeakAlgorithms": "true"} if weak else {})
        with standalone(t.run, kind, keys) as server:
            for case in selected:
                for version in (TLS12, TLS13):
                    got = responds(context(chains, case.credential, version), server.host, CONNECT_REQUEST)
                    result = case.in_tls12 if case.in_tls12 and version == TLS12 else case.result
                    results.add(kind, f"client, {version.name}", case.name, bool(got), result.is_accepted(kind, weak))
    results.check()


def presents_certificate(chains, server, case):
    got = server and responds(context(chains, chains.good), server.host, CONNECT_REQUEST)
    return got == ssl.PEM_cert_to_DER_cert(case.presents.certificate.read_text())


@test("tls")
def test_matrix_of_key_stores(t):
    chains, results = chains_of(t.run), Results()
    password = {"ssl.keyStore.password": PASSWORD}
    for suffix, more, cases in [("pem", {}, tls_cases.pem_stores(chains)),
                                ("pem", password, tls_cases.encrypted_pem_stores(chains)),
                                ("jks", password, tls_cases.binary_stores(chains))]:
        store = shutil.copy(cases[0].store, chains.pki.path(suffix))
        for kind, weak, selected in variants(cases):
            keys = stores(chains, "ssl", store) | more | ({"ssl.allowWeakAlgorithms": "true"} if weak else {})
            shutil.copy(cases[0].store, store)
            # Apache reads its key store for every connection, so one JVM serves all cases.
            with standalone(t.run, kind, keys) if kind == "apache" else contextlib.nullcontext() as shared:
                for case in selected:
                    shutil.copy(case.store, store)
                    with contextlib.nullcontext(shared) if shared else standalone(t.run, kind, keys) as server:
                        got = presents_certificate(chains, server, case)
                    results.add(kind, "own key", case.name, got, case.result.is_accepted(kind, weak))
    results.check()


@test("tls")
def test_matrix_of_trust_stores(t):
    chains, results = chains_of(t.run), Results()
    client, cases = tls_cases.trust_stores(chains)
    store = chains.pki.path("jks")
    keys = stores(chains, "ssl") | {"ssl.trustStore.location": store, "ssl.trustStore.password": PASSWORD}
    for kind in KINDS:
        shutil.copy(cases[0][1], store)
        with standalone(t.run, kind, keys) if kind == "apache" else contextlib.nullcontext() as shared:
            for name, source, result in cases:
                shutil.copy(source, store)
                with contextlib.nullcontext(shared) if shared else standalone(t.run, kind, keys) as server:
                    got = server and responds(context(chains, client), server.host, CONNECT_REQUEST)
                results.add(kind, "trust store", name, bool(got), result.is_accepted(kind))
    results.check()


class Peers:
    """Plays servers 1 and 3 on the election port of server 2, which is the one under test."""

    def __init__(self, chains, prefix):
        self.chains, self.prefix = chains, prefix
        self.dialed = context(chains, chains.good)

    def greet(self, tls, sid):
        """Connects as a server. Returns server 2's certificate if it responds, which it does only to server 3."""
        source = f"{self.prefix}.{sid}"
        address = f"{source}:{ELECTION_PORT}".encode()
        # Version 1 has no member list. With standaloneEnabled=false, Apache fails on an empty one.
        vote = struct.pack(">iqqqqi", 0, 1, 0, 0, 0, 1)
        greeting = struct.pack(">qqi", -65536, sid, len(address)) + address + struct.pack(">i", len(vote)) + vote
        return responds(tls, f"{self.prefix}.2", greeting, ELECTION_PORT, source)

    def accepts_incoming(self, credential):
        return bool(self.greet(context(self.chains, credential), 3))

    def await_outgoing(self):
        """Makes server 2 dial server 1, and returns that connection."""
        with socket.create_server((f"{self.prefix}.1", ELECTION_PORT)) as listener:
            listener.settimeout(0.05)

            def dialed():
                # A server closes a connection from a lower id and dials back.
                self.greet(self.dialed, 1)
                with contextlib.suppress(TimeoutError):
                    return listener.accept()[0]
            connection = eventually("server 2 dials server 1", dialed, 60)
        connection.settimeout(30)
        return connection

    def accepts_outgoing(self, credential):
        """Returns true if server 2 sends its greeting after it has dialed server 1."""
        tls = context(self.chains, credential, protocol=ssl.PROTOCOL_TLS_SERVER)
        connection = self.await_outgoing()
        try:
            with tls.wrap_socket(connection, server_side=True) as secure:
                return bool(secure.recv(1))
        except (ssl.SSLError, ConnectionError):
            return False


def check_peers(run, results, kind, keys, cases, weak=False):
    chains = chains_of(run)
    keys = {"sslQuorum": "true", **stores(chains, "ssl.quorum"), **keys}
    server = Ensemble(run, f"tls-{chains.pki.path('peer').name}", [kind] * 3, keys=keys)[2].start()
    try:
        eventually("the election port is open", lambda: is_open(server.host, ELECTION_PORT), 120)
        peers = Peers(chains, run.net.prefix)
        for case in cases:
            results.add(kind, "connecting peer", case.name, peers.accepts_incoming(case.credential),
                        case.result.is_accepted(kind, weak))
            results.add(kind, "dialed peer", case.name, peers.accepts_outgoing(case.credential),
                        (case.as_server or case.result).is_accepted(kind, weak))
    finally:
        server.kill()


def host_cases(run, has_zookeeper_rules):
    """Returns certificates for the hosts of servers 1 (dialed) and 3 (connecting)."""
    chains, prefix = chains_of(run), run.net.prefix
    by_common_name = ACCEPT if has_zookeeper_rules else REJECT
    return [ChainCase(f"host: {name}", chains.pki.issue(subject, chains.root, names and f"subjectAltName={names}"), *results)
            for name, subject, names, results in [
        ("address of server 1", "peer", f"IP:{prefix}.1", (REJECT, ACCEPT)),
        ("address of server 3", "peer", f"IP:{prefix}.3", (ACCEPT, REJECT)),
        ("address as DNS name", "peer", f"DNS:{prefix}.1,DNS:{prefix}.3", (REJECT, REJECT)),
        ("another name", "peer", "DNS:localhost", (REJECT, REJECT)),
        ("version 1, address of server 1", f"{prefix}.1", None, (REJECT, by_common_name)),
        ("version 1, address of server 3", f"{prefix}.3", None, (by_common_name, REJECT)),
        ("version 1, wildcard address", f"{prefix}.*", None, (STRICTER if has_zookeeper_rules else REJECT,)),
        ("common name beside a DNS name", f"{prefix}.3", "DNS:localhost", (REJECT, REJECT)),
    ]]


@test("tls")
def test_matrix_of_peer_certificates(t):
    results = Results()
    # Reverse lookups are off so that the results do not depend on the name service.
    base = {"ssl.quorum.allowReverseDnsLookup": "false"}
    for kind, weak, cases in variants(chains_of(t.run).cases + host_cases(t.run, False)):
        keys = base | ({"ssl.quorum.allowWeakAlgorithms": "true"} if weak else {})
        check_peers(t.run, results, kind, keys, cases, weak)
    # Apache uses TLS 1.2 between servers by default, and TLS 1.3 with fips-mode=false.
    chain_cases = [case for case in chains_of(t.run).cases if case.name in ("key P-521", "key 2048", "key ED25519")]
    for kind in KINDS:
        check_peers(t.run, results, kind, base | {"fips-mode": "false"}, host_cases(t.run, True))
    check_peers(t.run, results, "zkd", base | {"ssl.quorum.protocol": "TLSv1.2"}, chain_cases)
    results.check()


@test("tls")
def test_matrix_of_revocations(t):
    """zkd reads the CRLs from a file. Apache downloads them, here from a local web server."""
    chains, results = chains_of(t.run), Results()
    pki = chains.pki

    class Quiet(http.server.SimpleHTTPRequestHandler):
        def log_message(self, *_):
            pass

    web = http.server.ThreadingHTTPServer((f"{t.run.net.prefix}.8", 0), functools.partial(Quiet, directory=pki.directory))
    threading.Thread(target=web.serve_forever, daemon=True).start()

    def point(name):
        return "crlDistributionPoints=URI:http://{}:{}/{}.crl\n".format(*web.server_address, name)

    cas = {name: chains.intermediate(name, CA + point("root")) for name in ("fine", "lost", "stale", "none", "forged")}
    leaves = {name: chains.leaf(ca, point(name)) for name, ca in cas.items()}
    revoked = chains.leaf(cas["fine"], point("fine"))
    lists = {"root": pki.crl(chains.root, [cas["lost"]]), "fine": pki.crl(cas["fine"], [revoked]),
             "lost": pki.crl(cas["lost"], []), "forged": pki.crl(pki.issue("forged", None, CA, owner="x"), []),
             "stale": pki.crl(cas["stale"], [], "-crl_lastupdate", "200101000000Z", "-crl_nextupdate", "200201000000Z")}
    for name, text in lists.items():
        (pki.directory / f"{name}.crl").write_text(text)
    keys = stores(chains, "ssl") | {"ssl.crl": "true", "ssl.crl.location": pki.write("crl", "".join(lists.values()))}
    try:
        for kind in KINDS:
            with standalone(t.run, kind, keys) as server:
                for name, leaf in {**leaves, "revoked": revoked}.items():
                    got = responds(context(chains, leaf), server.host, CONNECT_REQUEST)
                    results.add(kind, "client", f"CRL: {name}", bool(got), name == "fine")
    finally:
        web.shutdown()
        web.server_close()
    results.check()


def call(connection, request):
    connection.sendall(request)
    with connection.makefile("rb", buffering=0) as stream:
        return stream.read(struct.unpack(">i", stream.read(4))[0])


@test("tls")
def test_sessions_are_not_resumed(t):
    chains = chains_of(t.run)
    with standalone(t.run, "zkd", stores(chains, "ssl")) as server:
        for version in (TLS12, TLS13):
            tls = context(chains, chains.good, version)
            with connect(tls, server.host) as first:
                call(first, CONNECT_REQUEST)
                with connect(tls, server.host, session=first.session) as second:
                    same(f"resumed with {version.name}", second.session_reused, False)


@test("tls")
def test_addauth_x509_needs_a_certificate(t):
    chains = chains_of(t.run)
    request = struct.pack(">iiiii4si", 24, -4, 100, 0, 4, b"x509", 0)
    with standalone(t.run, "zkd", stores(chains, "ssl") | {"ssl.clientAuth": "want"}) as server:
        for credential, expected in ((chains.good, 0), (None, -115)):
            with connect(context(chains, credential), server.host) as connection:
                call(connection, CONNECT_REQUEST)
                same("error code", struct.unpack(">iqi", call(connection, request))[2], expected)


@test("tls")
def test_status_uses_a_key_that_is_not_valid_for_clients(t):
    chains = chains_of(t.run)
    own = chains.leaf(chains.pki.issue("servers", None, CA, owner="x"), "extendedKeyUsage=serverAuth")
    with standalone(t.run, "zkd", stores(chains, "ssl", chains.pki.pem(own))) as server:
        lines = Path(server.cfg).read_text().splitlines(keepends=True)
        tls_only = chains.pki.write("cfg", "".join(line for line in lines if not line.startswith("clientPort")))
        done = subprocess.run([t.run.zkd, "status", tls_only], capture_output=True, text=True, check=False)
        assert done.returncode == 0 and f":{SECURE_PORT} serves" in done.stdout, done
        for credential, protocols, request, expected in [
            (own, ["zkd-status"], b"srvr", True),
            (own, ["zkd-status"], b"conf", False),
            (own, ["zkd-status"], CONNECT_REQUEST, False),
            (own, [], b"srvr", False),
            (None, ["zkd-status"], b"srvr", False),
        ]:
            tls = context(chains, credential)
            tls.set_alpn_protocols(protocols)
            same(f"response to {request} with {protocols}", bool(responds(tls, server.host, request)), expected)
