"""Elections, failover and request ordering in an ensemble of zkd and in one of Apache ZooKeeper."""

import json
import pathlib
import re
import socket

import wire
from harness import same
from servers import Ensemble
from test_differences import (
    QUIET_S,
    SESSION_MS,
    connect,
    is_readable,
    log_of,
    on_both,
    outcome,
    paused,
    starts,
)
from test_modes import figure
from test_sync import has_logged
from wire import QUORUM_PORT, Reader, buffer, create_body, eventually, i32, i64, ustring

OBSERVER_MASTER_KEYS = {"observerMasterPort": 2191, "maxSessionTimeout": SESSION_MS}
# No timeout ends a stall of the followers, or a session that waits for them.
STALL_KEYS = {"syncLimit": 600, "leaderTimeoutMs": 0, "minSessionTimeout": 300_000, "maxSessionTimeout": 300_000}


@on_both("ensemble")
def test_sync_on_a_leader_without_a_quorum(t):
    with connect(t.ensemble.leader()) as c:
        with paused(*t.ensemble.followers()):
            c.send(wire.SYNC, ustring("/"))
            reply = t.expect_response("sync", c, zkd=False, apache=True)
        same("error", (reply or c.reply()).err, 0)


def admitted(server, client):
    """Returns the number of the client's requests that the server is processing."""
    line = rf"queued=(\d+),.*sid={client.session:#x},"
    return int(eventually("cons responds", lambda: re.search(line, wire.four_letter(server.host, "cons")))[1])


@on_both("own")
def test_admission_while_commits_are_stalled(t):
    # With 2 voters, Apache's leader has the whole default limit of 1,000.
    ensemble = t.servers(2, keys=STALL_KEYS).start()
    leader = ensemble.leader()
    first, second = connect(leader), connect(leader)
    write = i32(wire.SET_DATA) + ustring("/") + buffer(b"") + i32(-1)
    counts = {first: 3000, second: 600}
    # Apache checks its two queues separately, so it can admit up to twice the limit.
    ranges = t.expected(zkd=[(1001, 1001), (500, 500)], apache=[(1001, 2100), (1, 2)])
    with paused(*ensemble.followers()):
        for (c, count), (least, most) in zip(counts.items(), ranges, strict=True):
            c.sock.sendall(b"".join(buffer(i32(n + 1) + write) for n in range(count)))
            eventually(f"{least} writes are admitted", lambda c=c, least=least: admitted(leader, c) >= least)
            eventually("the limit is exceeded", lambda: (figure(leader, "outstanding_requests") or 0) > 1000)
            assert not is_readable(c, QUIET_S), "the leader responded or disconnected"
            got = admitted(leader, c)
            assert got <= most, f"{got} of {count} writes were admitted, expected at most {most}"
    for c, count in counts.items():
        c.timeout_ms = 1000  # wakes an Apache 3.8.0 soon, see `wire.OVERSLEEPING`
        same("errors after the stall", {c.reply(n + 1).err for n in range(count)}, {0})


@on_both("own")
def test_large_list_between_two_writes(t):
    ensemble = t.servers(2, keys=STALL_KEYS).start()
    leader = ensemble.leader()
    c = connect(leader)
    c.multi([(wire.CREATE, wire.create_body(f"/{n}")) for n in range(1100)])
    write = (wire.SET_DATA, ustring("/") + buffer(b"") + i32(-1))
    expected = 3
    with paused(*ensemble.followers()):
        xids = [c.send(*request) for request in (write, (wire.GET_CHILDREN, ustring("/") + b"\0"), write)]
        eventually("the requests are admitted", lambda: admitted(leader, c) >= expected)
        assert not is_readable(c, QUIET_S), "the leader responded or disconnected"
        same("admitted requests", admitted(leader, c), expected)
    c.timeout_ms = 1000  # wakes an Apache 3.8.0 soon, see `wire.OVERSLEEPING`
    same("errors after the stall", {c.reply(xid).err for xid in xids}, {0})


@on_both("own")
def test_responses_between_two_writes_outgrow_their_share(t):
    keys = {**STALL_KEYS, "clientMemoryMaxBytes": 16 << 20}
    ensemble = t.servers(2, keys=keys).start()
    leader = ensemble.leader()
    reads = (i32(wire.GET_DATA) + b"\0" + i32(-1) + ustring("/") + b"\0") * 7 + i32(-1) + b"\1" + i32(-1)

    def errors(size):
        """Queues 2,800 reads of an empty znode behind a write that gives it this size."""
        c = connect(leader)
        grow, clear = [(wire.SET_DATA, ustring("/") + buffer(bytes(n)) + i32(-1)) for n in (size, 0)]
        requests = [grow, *[(wire.MULTI_READ, reads)] * 400, clear]
        with paused(*ensemble.followers()):
            xids = [c.send(*request) for request in requests]
            eventually("the requests are admitted", lambda: admitted(leader, c) == len(requests))
        c.timeout_ms = 1000  # wakes an Apache 3.8.0 soon, see `wire.OVERSLEEPING`
        return outcome(lambda: {c.reply(xid).err for xid in xids})

    same("errors with a shared value", errors(5000), {0})
    same("errors with a copied value", errors(1000), {0})


def unread_bytes(server, port):
    """Returns the longest receive queue among the server's connections on this port."""
    local = f"{socket.inet_aton(server.host)[::-1].hex().upper()}:{port:04X}"
    rows = [row.split() for table in pathlib.Path("/proc/net").glob("tcp*") for row in table.read_text().splitlines()]
    return max(int(row[4].split(":")[1], 16) for row in rows if row[1].endswith(local))


@on_both("ensemble")
def test_reused_xid_after_a_session_moves(t):
    leader, (follower, other) = t.ensemble.leader(), t.ensemble.followers()
    old, first, second = connect(follower), f"{t.path}-first", f"{t.path}-second"
    # The leader proposes the first create, which cannot commit while both followers are paused.
    other.pause()
    with paused(leader):
        old.send(wire.CREATE, create_body(first, bytes(5000)), xid=1)
        eventually("the request is forwarded", lambda: unread_bytes(leader, QUORUM_PORT) > 5000)
        follower.pause()
    eventually("the request is proposed", lambda: has_logged(leader, first))
    new = connect(t.ensemble[4], handshake=False)
    new.send_frame(i32(0) + i64(0) + i32(SESSION_MS) + i64(old.session) + buffer(old.passwd) + b"\0")
    if t.kind == "zkd" and not is_readable(new, QUIET_S):
        other.resume()  # zkd may need a quorum to move the session
    new.recv_frame()
    new.send(wire.CREATE, create_body(second), xid=1)
    if t.kind == "apache":
        eventually("the second request is proposed", lambda: has_logged(leader, second))
    other.resume()
    t.expect("the reply to the second create names", Reader(new.reply(1).body).ustring(), zkd=second, apache=first)


@on_both("ensemble")
def test_invalid_write_after_a_session_moves(t):
    first, second = t.ensemble.followers()
    old = connect(first)
    with connect(second, session=old.session, passwd=old.passwd) as new:
        new.made(t.path)
        # With the same xid, a lagging Apache follower would respond with the result of that create.
        old.xid = new.xid
        t.expect("a create with invalid flags on the old connection", outcome(old.create, "/a", b"", 99),
                 zkd="closed", apache=(wire.BAD_ARGUMENTS, None))


def fail_over(t, end):
    """Ends the leader, and returns what a client of a follower gets for its next write."""
    t.ensemble.synced()
    c = connect(t.ensemble.followers()[0])
    end(t.ensemble.leader())
    result = outcome(c.create, t.path)
    t.ensemble.ready()
    return result


@on_both("ensemble")
def test_leader_is_killed(t):
    t.expect("a follower's client", fail_over(t, lambda leader: leader.kill()), zkd=(0, t.path), apache="closed")
    if t.kind == "zkd":
        feeds = [map(json.loads, pathlib.Path(s.events).read_text().splitlines()) for s in t.ensemble.live() if s.sid != 4]
        elections = [[event for event in feed if event["event"] == "elected"][-1] for feed in feeds]
        assert any(election["early"] for election in elections), f"no vote was final early: {elections}"
    else:
        took_ms = re.findall(r"LEADING - LEADER ELECTION TOOK - (\d+)", log_of(t.ensemble.leader()))[-1]
        assert int(took_ms) >= 200, f"the election took {took_ms} ms"


@on_both("ensemble")
def test_leader_gets_sigterm(t):
    t.expect("a follower's client", fail_over(t, lambda leader: leader.stop()), zkd=(0, t.path), apache="closed")


@on_both("own")
def test_malformed_write(t):
    leader = t.servers(1, keys={"standaloneEnabled": "false"})[1]
    assert starts(leader)
    c = connect(leader)
    c.send(wire.CREATE, ustring("/truncated"))
    c.send(wire.CREATE, create_body(t.path))
    eventually("the next write is proposed", lambda: has_logged(leader, t.path))
    reply = t.expect_response("the malformed write", c, zkd=True, apache=False, apache_38=True)
    if reply:
        same("errors", (reply.err, c.reply().err), (wire.MARSHALLING, 0))


def start_observer_master(ensemble):
    """Starts two voters and two observers, and returns the observers."""
    ensemble[1].start()
    ensemble[2].start()
    (master,), observers = ensemble.ready().followers(), ensemble.servers[2:]
    for observer in observers:
        assert starts(observer)
        same("its master", figure(observer, "observer_master_id"), master.sid)
    return observers


def check_late_write(t, old, reader):
    """Checks the result of `create /old`, which was sent on a connection that the session had left."""
    if t.kind == "zkd":
        same("the old connection", outcome(old.reply), "closed")
        reader.sync()
        same("znodes", reader.children("/"), ["new", "zookeeper"])
    else:
        eventually("the old connection's write takes effect", lambda: "old" in reader.children("/"))


@on_both("own")
def test_session_moves_between_observers_of_one_follower(t):
    ensemble = t.servers(4, observers=(3, 4), keys=OBSERVER_MASTER_KEYS)
    first, second = start_observer_master(ensemble)
    old, reader = connect(first), connect(ensemble.leader())
    with paused(first):
        new = connect(second, session=old.session, passwd=old.passwd)
        old.send(wire.CREATE, create_body("/old"), xid=77)
        new.send(wire.CREATE, create_body("/new"), xid=77)
        same("the new connection's write", new.reply().err, 0)
    check_late_write(t, old, reader)
    # A connection that its session has left stays open until it writes.
    connect(first, session=old.session, passwd=old.passwd).sync()
    new.sync()
    result = outcome(new.create, "/idle")
    t.expect("a write after the session has moved back", result, zkd="closed", apache=(0, "/idle"))


@on_both("own")
def test_session_leaves_an_apache_observer_of_a_follower(t):
    kinds = [t.kind, t.kind, "apache", t.kind]
    ensemble = Ensemble(t.run, f"{t.name}-{t.kind}", kinds, observers=(3, 4), keys=OBSERVER_MASTER_KEYS)
    t.own.append(ensemble)
    first, second = start_observer_master(ensemble)
    old, reader = connect(first), connect(ensemble.leader())
    connect(second, session=old.session, passwd=old.passwd).made("/new")
    old.send(wire.CREATE, create_body("/old"), xid=77)
    check_late_write(t, old, reader)
