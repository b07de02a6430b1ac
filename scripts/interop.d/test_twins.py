"""The same random requests to Apache and to zkd: every answer, every event and every zxid must be alike.

Times and session ids are of the day and are left out; what changed between Apache 3.8.0 and 3.9.5 is
either not asked or forgiven by name below. A failure prints seed and step; `TWINS_SEED=n` repeats it.
"""

import os
import random
import re

import wire
from harness import same, test
from servers import Ensemble
from test_sync import everywhere_three, make_lead
from tree import converged
from wire import Closed, Event, Raw, Reader, boolean, buffer, create_body, i32, i64, ustring, vector

STEPS = 1500
KEYS = {"tickTime": 2000, "znode.container.checkIntervalMs": 600_000, "enforceQuota": "true"}

ACLS = [[(31, "world", "anyone")]] * 6 + [
    [(1, "world", "anyone")], [(21, "world", "anyone")], [(31, "digest", wire.digest_id("ann:a"))],
    [(31, "auth", "")], [(7, "auth", None), (1, "world", "anyone")], [(31, "ip", "127.0.0.0/8")], [(31, "ip", "10.1.1.1")],
    [], None, [(31, "nosuch", "x")], [(31, "digest", "bad")], [(1, "world", "anyone"), (1, "world", "anyone"), (2, "world", "anyone")],
]
DATA = [None, b"", b"x", b"some data", bytes(300)]
FLAGS = [0] * 6 + [1, 1, 2, 2, 3, 4, 5, 6, 7, -1]
NAMES = ["a", "b", "c", "d"]
ODD = ["", "/", "//", "/a/", "/a//b", "/a/.", "/a/..", "relative", "/a\0b", "/a\x01", "/\u00e9", "/zookeeper", "/zookeeper/quota",
       "/zookeeper/config", "/a b"]


class Twin:
    """One server with its two sessions, seen through the same requests as the other."""

    def __init__(self, server):
        self.server = server
        self.clients = [self.connect() for _ in range(2)]
        self.sessions = {c.session: f"session {n}" for n, c in enumerate(self.clients)}

    def connect(self):
        return Raw(self.server.host, timeout_ms=40000)

    def ask(self, who, op, body, xid=None):
        """The answer with what is of the day left out, and what every client was told besides."""
        c, ended = self.clients[who], False
        try:
            reply = c.call(op, body, xid)
            answer = (reply.xid, reply.zxid, reply.err, self.readable(op, reply))
            if op == wire.CLOSE_SESSION or reply.err in (wire.UNIMPLEMENTED, wire.AUTH_FAILED) and op != wire.CREATE_TTL:
                c.expect_closed()
                raise Closed
        except Closed:
            answer = locals().get("answer", "closed")
            self.reconnect(who)
            ended = True
        events = []
        for client in self.clients:
            client.flush()
            events.append([(e.type, e.state, e.path) for e in client.log if isinstance(e, Event)])
            client.log.clear()
            if ended:  # ephemerals go in no fixed order
                events[-1].sort()
        return answer, events

    def reconnect(self, who):
        self.clients[who].abandon()
        old = self.clients[who]
        self.clients[who] = self.connect()
        # the lost session is ended at once, so that both servers hold the same ephemerals
        try:
            Raw(self.server.host, session=old.session, passwd=old.passwd).close()
        except Closed:
            pass
        self.sessions[self.clients[who].session] = f"session {who} again"

    def stat(self, stat):
        owner = self.sessions.get(stat.ephemeral_owner, stat.ephemeral_owner)
        return stat._replace(ctime=0, mtime=0, ephemeral_owner=owner)

    def readable(self, op, reply):
        if reply.err:
            return None  # there should be no body; Apache leaves half of one behind a failed multiRead
        r = Reader(reply.body)
        if op == wire.CREATE:
            out = r.ustring()
        elif op in (wire.CREATE2, wire.CREATE_CONTAINER, wire.CREATE_TTL):
            out = (r.ustring(), self.stat(r.stat()))
        elif op in (wire.EXISTS, wire.SET_DATA, wire.SET_ACL):
            out = self.stat(r.stat())
        elif op == wire.GET_DATA:
            out = (r.buffer(), self.stat(r.stat()))
        elif op == wire.GET_ACL:
            out = (sorted(r.acl(), key=repr), self.stat(r.stat()))  # `auth` is expanded in any order
        elif op in (wire.GET_CHILDREN, wire.GET_EPHEMERALS):
            out = sorted(r.strings())
        elif op == wire.GET_CHILDREN2:
            out = (sorted(r.strings()), self.stat(r.stat()))
        elif op in (wire.MULTI, wire.MULTI_READ):
            return [self.result(*result) for result in wire.multi_results(reply.body)]
        elif op == wire.WHO_AM_I:
            out = sorted((r.ustring(), r.ustring()) for _ in range(r.i32()))
        else:
            return reply.body
        r.end()
        return out

    def result(self, kind, err, value):
        if kind == wire.CREATE2:  # Apache 3.8.0 answers creates in a multi without Stat
            return (wire.CREATE, err, value[0])
        if kind == wire.SET_DATA:
            value = self.stat(value)
        if kind == wire.GET_DATA:
            value = (value[0], self.stat(value[1]))
        return (kind, err, value)


class Chance:
    """Draws requests."""

    def __init__(self, seed, create2_in_multi=True):
        self.r = random.Random(seed)
        self.create2_in_multi = create2_in_multi
        self.zxid = 0

    def path(self):
        if self.r.random() < 0.04:
            return self.r.choice(ODD)
        depth = self.r.choice((1, 1, 2, 2, 2, 3))
        path = "/" + "/".join(self.r.choice(NAMES) for _ in range(depth))
        if self.r.random() < 0.1:
            path += f"/s-{self.r.randrange(4):010d}"
        return path

    @staticmethod
    def watchable(path):
        """One-shot watches go to /c and /d, persistent ones to /a, recursive ones to /b: before 3.9 a
        connection had one kind of watch on a path, and removing one kind could remove another."""
        return (path or "")[:2] in ("/c", "/d")

    def version(self):
        return self.r.choice((-1, -1, -1, 0, 0, 1, 2))

    def create(self, flags=None, in_multi=False):
        path, flags = self.path(), self.r.choice(FLAGS) if flags is None else flags
        if flags in (2, 3, 6) and path and self.r.random() < 0.5:
            path = path.rstrip("/") + "/s-"
        acl = self.acl(path)
        if acl is None and in_multi:
            acl = []  # null spoils the whole multi in later versions, only its operation in 3.8.0
        return create_body(path, self.r.choice(DATA), flags, acl)

    def acl(self, path):
        """Where persistent watches are, everyone may read: 3.8.0 forgets some whose event it may not send."""
        acl = self.r.choice(ACLS)
        return acl if not acl or self.watchable(path) or (1, "world", "anyone") in acl else ACLS[0]

    def sub_op(self):
        op = self.r.choice((wire.CREATE, wire.CREATE, wire.CREATE2, wire.DELETE, wire.SET_DATA, wire.CHECK, wire.CREATE_CONTAINER))
        if op == wire.CREATE2 and not self.create2_in_multi:
            op = wire.CREATE
        return op, self.write(op, self.r.choice((0, 0, 0, 1, 2, 3)), in_multi=True)

    def write(self, op, flags=None, in_multi=False):
        if op in (wire.CREATE, wire.CREATE2):
            return self.create(flags, in_multi)
        if op == wire.CREATE_CONTAINER:
            return self.create(4, in_multi)
        if op == wire.CREATE_TTL:
            return self.create(self.r.choice((5, 5, 6, 0))) + i64(self.r.choice((1 << 39, 1 << 39, 0, 1 << 41)))
        if op in (wire.DELETE, wire.CHECK):
            return ustring(self.path()) + i32(self.version())
        if op == wire.SET_DATA:
            return ustring(self.path()) + buffer(self.r.choice(DATA)) + i32(self.version())
        path = self.path()
        path = "/c" if path in ("", "/") else path  # the root stays open, or not much would happen any more
        return ustring(path) + wire.acl_vector(self.acl(path)) + i32(self.version())

    def request(self):
        """(opcode, body, xid)"""
        kind = self.r.random()
        if kind < 0.45:
            op = self.r.choice((wire.CREATE, wire.CREATE, wire.CREATE2, wire.CREATE2, wire.DELETE, wire.DELETE, wire.SET_DATA, wire.SET_DATA,
                                wire.SET_ACL, wire.CREATE_CONTAINER, wire.CREATE_TTL))
            return op, self.write(op), None
        if kind < 0.7:
            op = self.r.choice((wire.EXISTS, wire.GET_DATA, wire.GET_CHILDREN, wire.GET_CHILDREN2))
            path = self.path()
            watch = self.watchable(path) and self.r.random() < 0.5
            return op, ustring(path) + boolean(watch), None
        if kind < 0.76:
            op = self.r.choice((wire.GET_ACL, wire.GET_ALL_CHILDREN_NUMBER, wire.GET_EPHEMERALS, wire.SYNC))
            path = self.path()
            if op == wire.GET_ALL_CHILDREN_NUMBER:
                path = path or "/"  # for the empty path Apache counts the root twice
            return op, ustring(path), None
        if kind < 0.86:
            ops = [self.sub_op() for _ in range(self.r.randrange(5))]
            if self.r.random() < 0.2:
                op, ops = wire.MULTI_READ, [(self.r.choice((4, 8)), ustring(self.path()) + boolean(True)) for _ in range(3)]
            else:
                op = wire.MULTI
            body = b"".join(i32(t) + b"\0" + i32(-1) + b for t, b in ops) + i32(-1) + b"\1" + i32(-1)
            return op, body, None
        if kind < 0.90:
            path, mode = self.r.choice((("/a", 0), ("/a/a", 0), ("/a/b", 0), ("/b", 1), ("/b/a", 1), ("/b/a/a", 1), ("/b", 2)))
            return wire.ADD_WATCH, ustring(path) + i32(mode), None
        if kind < 0.94:
            path, type_ = f"/{self.r.choice('cd')}", self.r.choice((1, 2, 3, 9))
            return wire.REMOVE_WATCHES, ustring(path) + i32(type_), None  # 3.8.0's checkWatches sees others' watches
        if kind < 0.96:
            lists = [vector([p for p in (self.path() for _ in range(6)) if self.watchable(p)], ustring) for _ in range(3)]
            return wire.SET_WATCHES, i64(max(0, self.zxid - self.r.randrange(30))) + b"".join(lists), -8
        if kind < 0.98:
            if self.r.random() < 0.5:
                return wire.WHO_AM_I, b"", None
            scheme, data = self.r.choice((("digest", b"ann:a"), ("digest", b"bob:b"), ("digest", b"nocolon"), ("ip", b"x"), ("nosuch", b"x")))
            return wire.AUTH, i32(0) + ustring(scheme) + buffer(data), -4
        if kind < 0.985:
            return wire.CLOSE_SESSION, b"", None
        if kind < 0.99:
            return self.r.choice((10, 23, 99, 500, -7)), ustring(self.path()), None
        # a request cut short; only reads, because how a write is refused that cannot be read has changed
        return self.r.choice((wire.EXISTS, wire.GET_DATA, wire.GET_CHILDREN, wire.GET_ACL)), i32(50) + b"/a", None


def differs_by_unreadable_events(twins: list[Twin], who: int, one: tuple, two: tuple) -> bool:
    """Before 3.9.6, Apache's setWatches also sends events for znodes that the client may not read."""
    def is_readable(path: str) -> bool:
        answers = [twin.ask(who, wire.GET_DATA, ustring(path) + boolean(False)) for twin in twins]
        return answers[0][0][2] != wire.NO_AUTH

    events = list(one[1])
    events[who] = [event for event in events[who] if is_readable(event[2])]
    return (one[0], events) == two


def forgive(twins, who, op, body, one, two):
    """Apache 3.8.0 lets `exists` look at nodes that may not be read; the watch it may have set is removed."""
    if op == wire.SET_WATCHES:
        return differs_by_unreadable_events(twins, who, one, two)
    if not (op == wire.EXISTS and two[0][2] == wire.NO_AUTH and one[0][2] == 0 and one[0][:2] == two[0][:2] and one[1] == two[1]):
        return False
    for twin in twins:
        twin.ask(who, wire.REMOVE_WATCHES, body[:-1] + i32(2))
    return True


def digest_mismatches(server):
    """How often the server found that its tree is not what the leader said it is."""
    if server.kind == "apache":
        with open(server.log, errors="replace") as f:
            return f.read().count("Digests are not matching")
    found = re.search(r"^zk_digest_mismatches_count\t(\d+)", wire.four_letter(server.host, "mntr"), re.M)
    return int(found.group(1))


@everywhere_three
def test_random_requests_converge(t):
    """Random requests through every server while each leads; then one tree, and a zkd leader's digests are right."""
    seed = int(os.environ.get("TWINS_SEED", 1))
    chance = Chance(seed, create2_in_multi=all(s.kind == "zkd" for s in t.ensemble.servers))
    for n, leader in enumerate(t.ensemble.servers):
        make_lead(t.ensemble, leader, f"{t.path}-{n}")
        before = [digest_mismatches(s) for s in t.ensemble.servers]
        clients = [Raw(s.host, timeout_ms=10000) for s in t.ensemble.servers]
        for _ in range(600):
            who, (op, body, xid) = chance.r.randrange(3), chance.request()
            try:
                clients[who].call(op, body, xid)
                if op == wire.CLOSE_SESSION:
                    raise Closed
            except Closed:
                clients[who].abandon()
                t.ensemble.ready()  # after a wrong digest from Apache 3.8.0, zkd copies the leader's tree
                clients[who] = Raw(t.ensemble.servers[who].host, timeout_ms=10000)
        try:
            converged(t.ensemble)
            after = [digest_mismatches(s) for s in t.ensemble.servers]
            if leader.kind == "zkd":  # Apache 3.8.0's leader now and then foretells a wrong one
                same("digests that differ", [b - a for a, b in zip(before, after)], [0, 0, 0])
        except AssertionError as e:
            raise AssertionError(f"TWINS_SEED={seed}, {leader} leading: {e}") from None
        for c in clients:
            c.close()


@test("twins")
def test_random_requests(t):
    seed = int(os.environ.get("TWINS_SEED", 1))
    apache = Ensemble(t.run, "twin-apache", ["apache"], keys=KEYS, standalone=True)
    other = Ensemble(t.run, "twin-zkd", ["zkd" if t.run.mode == "zkd" else "apache"], keys=KEYS, standalone=True)
    other[1].host = t.run.net.prefix + ".8"
    try:
        for ensemble in (apache, other):
            ensemble.servers[0].start()
        apache.ready()
        other.ready()
        trace = open(os.path.join(t.run.dir, "twins.log"), "w")
        twins, chance = [Twin(apache[1]), Twin(other[1])], Chance(seed)
        for step in range(STEPS):
            who, (op, body, xid) = chance.r.randrange(2), chance.request()
            try:
                answers = [twin.ask(who, op, body, xid) for twin in twins]
            except Exception as e:
                raise AssertionError(f"TWINS_SEED={seed} step {step}: op {op} {body[:200]!r}: {type(e).__name__} {e}") from e
            trace.write(f"{step} session {who} op {op} {body!r}\n    {answers[0]}\n    {answers[1]}\n")
            if isinstance(answers[0][0], tuple):
                chance.zxid = max(chance.zxid, answers[0][0][1])
            if answers[0] != answers[1] and not forgive(twins, who, op, body, *answers):
                raise AssertionError(f"TWINS_SEED={seed} step {step}: op {op} {body[:200]!r} by session {who}: Apache {answers[0]}, zkd {answers[1]}")
    finally:
        for ensemble in (apache, other):
            ensemble.stop()
