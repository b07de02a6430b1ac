"""Support for the tests behind docs/reference/differences.md, and a check of that page.

A test marked with `@on_both` runs twice, on zkd and on Apache ZooKeeper. Both runs create the same
situation, and `t.expect` asserts what the page says about the server that is running. Each row of
the page names its test in an HTML comment.
"""

import contextlib
import functools
import pathlib
import re
import select
import socket
import struct
import zlib

import harness
import servers
from harness import Case, same, test
from servers import Ensemble
from wire import ELECTION_PORT, Closed, Raw, buffer, eventually, i32, i64, ustring

ROOT = pathlib.Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/reference/differences.md"
KINDS = ("zkd", "apache")
SESSION_MS = 30_000
# How long a test watches for something that must not happen. A slow machine cannot fail the check.
QUIET_S = 0.5

STANDALONE_KEYS = {
    "audit.enable": "true",
    "clientMemoryMaxBytes": 16 << 20,
    "largeRequestThreshold": 500_000,
    "largeRequestMaxBytes": 600_000,
    "maxSessionTimeout": SESSION_MS,
}
ENSEMBLE_KEYS = {
    "enableEagerACLCheck": "true",
    "maxSessionTimeout": SESSION_MS,
    "reconfigEnabled": "true",
    "syncEnabled": "false",
}


def groups(kinds):
    """Returns the server groups of these tests.

    Tests in an `own` group start their own servers. So do those in a `handover` group, on files that zkd wrote.
    """
    makers = {"differences-page": lambda run: None}
    for kind in kinds:
        standalone, ensemble = f"differences-standalone-{kind}", f"differences-ensemble-{kind}"
        makers[standalone] = functools.partial(
            Ensemble, name=standalone, kinds=[kind], keys=STANDALONE_KEYS, standalone=True)
        makers[ensemble] = functools.partial(
            Ensemble, name=ensemble, kinds=[kind] * 4, observers=(4,), keys=ENSEMBLE_KEYS)
        makers[f"differences-own-{kind}"] = lambda run: None
        makers[f"differences-handover-{kind}"] = lambda run: None
    return makers


class Side(Case):
    """One of the two runs of a test. `kind` is "zkd" or "apache"."""

    def __init__(self, case, kind):
        super().__init__(case.run, case.ensemble, case.server, case.name)
        self.kind, self.drifts, self.own = kind, case.drifts, []

    def expected(self, **by_server):
        """Selects `zkd`, `apache`, or `apache_38` where Apache 3.8 differs from 3.9."""
        if self.kind == "apache" and "apache_38" in by_server and servers.is_apache_38():
            self.drifts[:] = ["Apache 3.8 differs from 3.9 here"]
            return by_server["apache_38"]
        return by_server[self.kind]

    def expect(self, what, got, **by_server):
        same(what, got, self.expected(**by_server))

    def expect_response(self, what, client, **by_server):
        """Asserts whether the pending request is answered now, and returns the reply if it is."""
        if self.expected(**by_server):
            return client.reply()
        assert not is_readable(client, QUIET_S), f"{what}: the server responded or disconnected"
        return None

    def servers(self, count, name="", **options):
        """Returns an ensemble of this test's own, not yet started. It is stopped after the test."""
        ensemble = Ensemble(self.run, f"{self.name}{name}-{self.kind}", [self.kind] * count, **options)
        self.own.append(ensemble)
        return ensemble

    def standalone(self, keys=None, name=""):
        keys = {"maxSessionTimeout": SESSION_MS, **(keys or {})}
        return self.servers(1, name, keys=keys, standalone=True)[1]

    def clean_up(self):
        """Ends the test's own servers, and brings all shared ones back for the next test."""
        for server in (server for ensemble in self.own for server in ensemble.servers):
            server.kill()
        if self.ensemble:
            for server in self.ensemble.servers:
                server.resume() if server.alive() else server.start()
            self.ensemble.ready()


def on_both(shape):
    """Registers a test for both servers. `shape` is "standalone", "ensemble", "own" or "handover"."""
    def register(function):
        for kind in KINDS:
            @functools.wraps(function)
            def run(case, kind=kind):
                side = Side(case, kind)
                try:
                    function(side)
                finally:
                    side.clean_up()
            test(f"differences-{shape}-{kind}")(run)
        return function
    return register


def connect(server, **options):
    return Raw(server.host, timeout_ms=SESSION_MS, **options)


def is_readable(client, within_s):
    """Returns True if a message or the end of the stream arrives. Skips the response to `Raw.wake_server`."""
    if not (client.pending or select.select([client.sock], [], [], within_s)[0]):
        return False
    if not client.owes_pong or (frame := outcome(client.recv_frame)) == "closed":
        return True
    if not frame.startswith(i32(-2)):
        client.pending = buffer(frame) + client.pending
        return True
    client.owes_pong = False
    return is_readable(client, within_s)


def outcome(request, *args):
    """Returns the result of the request, or "closed" if the server closes the connection."""
    try:
        return request(*args)
    except Closed:
        return "closed"


def starts(server):
    """Starts the server and returns True once it serves clients, or False once it has exited."""
    server.start()
    eventually(f"{server} serves or exits", lambda: not server.alive() or server.mode(servers.STARTUP_PROBE_S), 60)
    return server.alive()


def log_of(server):
    return pathlib.Path(server.log).read_text(errors="replace")


def wait_for_log(server, text):
    eventually(f"{server} logs {text!r}", lambda: text in log_of(server))


def files(server, pattern):
    """Returns the matching files of the server's database, ordered by the zxid in their names."""
    found = pathlib.Path(server.data, "version-2").glob(pattern)
    return sorted(found, key=lambda path: (len(path.suffix), path.suffix))


def write_file(server, name, content):
    """Writes a file into the database of a server that is not running."""
    path = pathlib.Path(server.data, "version-2", name)
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content)


def write_epochs(server, epoch):
    for name in ("acceptedEpoch", "currentEpoch"):
        write_file(server, name, b"%d" % epoch)


def write_snapshot(server, zxid, version=0, cversion=0):
    """Gives the server a snapshot with one znode, /old, which has these counters."""
    data = b"ZKSN" + i32(2) + i64(-1) + i32(0) + i32(0)
    counters = {"": (0, 2), "/old": (version, cversion)}
    for path in ("", "/zookeeper", "/zookeeper/quota", "/zookeeper/config", "/old"):
        stat = struct.pack("!4q3i2q", 1, 1, 0, 0, *counters.get(path, (0, 0)), 0, 0, 1)
        data += ustring(path) + ustring("") + i64(-1) + stat
    data += ustring("/")
    write_file(server, f"snapshot.{zxid:x}", data + i64(zlib.adler32(data)) + ustring("/"))


def znodes(server):
    """Returns the top-level znodes that clients have created."""
    with connect(server) as c:
        c.sync()
        return [name for name in c.children("/") if name != "zookeeper"]


def accepts(host, port):
    with socket.socket() as s:
        return s.connect_ex((host, port)) == 0


def as_peer(server, peer_sid, peer_host):
    """Connects to the server's election port as another server."""
    eventually("the election port is open", lambda: accepts(server.host, ELECTION_PORT), 60)
    peer = Raw(server.host, port=ELECTION_PORT, handshake=False, source=peer_host)
    peer.sock.sendall(i64(-65536) + i64(peer_sid) + ustring(f"{peer_host}:{ELECTION_PORT}"))
    return peer


def reconfig_body(joining=None, leaving=None):
    return ustring(joining) + ustring(leaving) + ustring(None) + i64(-1)


@contextlib.contextmanager
def paused(*stopped):
    for server in stopped:
        server.pause()
    try:
        yield
    finally:
        for server in stopped:
            server.resume()


@test("differences-page")
def test_the_page_and_the_tests_agree(t):
    page, registered = PAGE.read_text(), harness.registered()
    compared, zkd_only = map(tests_of_rows, page.split("## Differences that are tested on zkd only"))
    same("tests on the page that do not exist", compared - {name for _, name in registered}, set())
    two_sided = {name for group, name in registered if re.fullmatch(r"differences-\w+-apache", group)}
    # These assert the same result on both servers, so the page must not list them.
    alike = {"test_large_list_between_two_writes", "test_responses_between_two_writes_outgrow_their_share"}
    same("tests that are missing from the page", two_sided - compared, alike)
    sources = "".join(path.read_text() for path in (ROOT / "zkd").rglob("*.rs"))
    rust_tests = set(re.findall(r"#\[(?:tokio::)?test\b.*\]\s*(?:async )?fn (\w+)", sources))
    same("Rust tests on the page that do not exist", zkd_only - rust_tests, set())


def tests_of_rows(text):
    """Returns the tests that the rows of the tables in `text` name. Every row must name one."""
    tables = re.findall(r"^\|[-|]+\n((?:\|.*\n)+)", text, re.MULTILINE)
    assert tables, f"a part of {PAGE} has no table"
    rows = {row: re.search(r"<!-- (\w+) --> \|$", row) for table in tables for row in table.splitlines()}
    same("rows without a test", [row for row, match in rows.items() if not match], [])
    return {match[1] for match in rows.values()}
