"""A connection ends before its session does, and nothing of an older connection affects it.

The tests marked `on_both` run the same situation on zkd and on Apache ZooKeeper.
"""

import contextlib
import re
import threading

import wire
from harness import same, test
from relays import RelayedEnsemble
from short_sessions import (
    EPHEMERAL,
    SHORT_MS,
    await_timeout,
    ephemeral_owner,
    until_uninterrupted,
)
from wire import Closed, Raw, create_body, eventually

NO_NODE = -101
# With ticks of 500 ms, a link may be silent for 6 s, three times as long as a short session.
KEYS = {"syncLimit": 12, "maxSessionTimeout": 60000, "leaderGapMaxMs": 60000}
# A follower stays with a leader that has lost its quorum. Otherwise the next leader renews its leases.
NO_FAILOVER = {"syncLimit": 120, "leaderTimeoutMs": 60000}

GROUPS = {
    "leases-zkd": lambda run: RelayedEnsemble(run, "leases-zkd", ["zkd"] * 3, keys=KEYS),
    "leases-apache": lambda run: RelayedEnsemble(run, "leases-apache", ["apache"] * 3, keys=KEYS),
    "leases-six": lambda run: RelayedEnsemble(
        run, "leases-six", ["zkd"] * 6, observers=(6,), keys={**KEYS, **NO_FAILOVER}
    ),
    "leases-masters": lambda run: RelayedEnsemble(
        run, "leases-masters", ["zkd"] * 4, observers=(4,), keys={**KEYS, "observerMasterPort": 2191}
    ),
}


def on_both(function):
    return test("leases-apache")(test("leases-zkd")(function))


@contextlib.contextmanager
def settled(t):
    """Yields the leader and the followers, and heals all links afterwards."""
    t.ensemble.ready().synced()
    try:
        yield t.ensemble.leader(), t.ensemble.followers()
    finally:
        t.ensemble.heal()


def is_zkd(t):
    return t.ensemble.servers[0].kind == "zkd"


def is_connected(client):
    try:
        client.flush()
    except Closed:
        return False
    return True


def holder_on(t, server, timeout_ms=SHORT_MS):
    return ephemeral_owner(server.host, t.path, timeout_ms)


def has_two_holders(t, holder, server):
    """Keeps the holder busy until a rival on `server` has its lock; is it still connected then?"""
    rival_holds, is_still_connected = threading.Event(), []

    def work():
        while not rival_holds.wait(0.05) and is_connected(holder):
            pass
        is_still_connected.append(is_connected(holder))

    def take():
        with contextlib.suppress(Closed), Raw(server.host) as rival:
            return rival.create(t.path, flags=EPHEMERAL)[0] == 0

    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    eventually("the rival has the lock", take, 60)
    rival_holds.set()
    worker.join()
    return is_still_connected[0]


@on_both
def test_a_follower_that_is_cut_off_disconnects_before_the_session_expires(t):
    def cut_off():
        with settled(t) as (leader, followers):
            holder = holder_on(t, followers[0])
            t.ensemble.relay(followers[0], leader).stall()
            return has_two_holders(t, holder, leader)

    if is_zkd(t):
        same("two holders", cut_off(), False)
    else:
        # A stall of the host can disconnect the first holder early.
        eventually("the lock has two holders", cut_off, 60)


@test("leases-zkd")
def test_a_one_way_partition_ends_the_lease(t):
    for to_leader in (True, False):
        with settled(t) as (leader, followers):
            holder = holder_on(t, followers[0])
            t.ensemble.relay(followers[0], leader).stall(to_leader, not to_leader)
            same("two holders", has_two_holders(t, holder, leader), False)


@test("leases-six")
def test_an_observer_that_is_cut_off_ends_the_lease(t):
    with settled(t) as (leader, _):
        holder = holder_on(t, t.ensemble[6])
        t.ensemble.relay(t.ensemble[6], leader).stall()
        same("two holders", has_two_holders(t, holder, leader), False)


@test("leases-masters")
def test_an_observer_behind_a_follower_has_a_lease(t):
    with settled(t) as (leader, _):
        observer = t.ensemble[4]

        def hold():
            holder = holder_on(t, observer)
            await_timeout(holder, t.path, 2 * SHORT_MS)
            return holder

        holder = until_uninterrupted("the lease is renewed for two timeouts", hold)
        # The leader keeps its quorum if only the observer's follower is cut off.
        found = re.search(r"observer_master_id\t(\d+)", wire.four_letter(observer.host, "mntr"))
        master = t.ensemble[int(found.group(1))]
        t.ensemble.relay(master, leader).stall()
        same("two holders", has_two_holders(t, holder, leader), False)


@test("leases-six")
def test_a_leader_without_a_quorum_renews_no_lease(t):
    with settled(t) as (leader, (loyal, *others)):
        clients = [ephemeral_owner(s.host, f"{t.path}-{s.sid}") for s in (leader, loyal)]
        # The other three could elect a new leader, and this one does not know for syncLimit.
        for server in others:
            t.ensemble.relay(server, leader).stall()
        eventually("both are disconnected", lambda: sum(map(is_connected, clients)) == 0)
        same("roles", (leader.mode(), loyal.mode()), ("leader", "follower"))


@on_both
def test_a_frozen_leader_is_replaced(t):
    with settled(t) as (leader, followers):
        holder = holder_on(t, followers[0], timeout_ms=60000)
        # The followers open their heartbeat links shortly after they begin to serve.
        await_timeout(holder, t.path)
        leader.pause()
        try:
            eventually("a follower leads", lambda: "leader" in [s.mode() for s in followers], 60)
        finally:
            leader.resume()
        # Followers that wait for syncLimit close their connections.
        same("connected", is_connected(holder), is_zkd(t))
        leader.wait_mode("follower")


@on_both
def test_no_connection_outlasts_the_sync_limit(t):
    with settled(t) as (leader, followers):
        holder = holder_on(t, followers[0], timeout_ms=60000)
        t.ensemble.relay(followers[0], leader).stall()
        eventually("the follower gives up its leader", lambda: not followers[0].mode())
        t.ensemble.heal()
        followers[0].wait_mode("follower")
        same("connected", is_connected(holder), False)


@on_both
def test_a_session_that_ends_during_a_reconnect_keeps_no_connection(t):
    with settled(t) as (leader, (follower, other)), Raw(leader.host) as witness:
        old = holder_on(t, other)
        old.abandon()
        # An Apache follower can respond to the create before the leader has applied it.
        eventually("the leader has applied the create", lambda: witness.flush().zxid >= old.zxid)
        t.ensemble.relay(follower, leader).stall(to_leader=False)
        new = Raw(follower.host, session=old.session, passwd=old.passwd, handshake=False)
        reconnect = threading.Thread(target=lambda: try_to_connect(new), daemon=True)
        reconnect.start()
        eventually("the session expires", lambda: witness.exists(t.path) == NO_NODE)
        t.ensemble.heal()
        reconnect.join()
        eventually("the client is disconnected", lambda: not is_connected(new))


def try_to_connect(client):
    with contextlib.suppress(Closed):
        client.connect(SHORT_MS)


@test("leases-zkd")
def test_an_error_of_an_older_connection_is_not_a_response(t):
    with settled(t) as (leader, (follower, other)), Raw(leader.host) as witness:
        old = Raw(other.host, timeout_ms=60000)
        new = Raw(follower.host, timeout_ms=60000, session=old.session, passwd=old.passwd)
        new.sync()
        t.ensemble.relay(follower, leader).stall(to_learner=False)
        new.send(wire.CREATE, create_body(t.path), xid=1)
        # Invalid flags are rejected before the session is looked at.
        before = witness.flush().zxid
        old.send(wire.CREATE, create_body(t.path, flags=99), xid=1)
        eventually("the older request has failed", lambda: witness.flush().zxid > before)
        t.ensemble.heal()
        same("error of the newer request", new.reply(1).err, 0)


@test("leases-zkd")
def test_a_write_of_a_newer_connection_is_not_a_response(t):
    with settled(t) as (leader, (follower, other)), Raw(leader.host) as witness:
        old = Raw(other.host, timeout_ms=60000)
        t.ensemble.relay(other, leader).stall(to_leader=False)
        with Raw(follower.host, timeout_ms=60000, session=old.session, passwd=old.passwd) as new:
            new.send(wire.CREATE, create_body(t.path), xid=1)
            same("error of the newer request", new.reply(1).err, 0)
            before = witness.flush().zxid
            old.send(wire.CREATE, create_body(t.path + "-old"), xid=1)
            eventually("the older request has failed", lambda: witness.flush().zxid > before)
            t.ensemble.heal()
            with contextlib.suppress(Closed):
                raise AssertionError(f"the old connection got a response with error {old.reply(1).err}")


@on_both
def test_the_last_granted_timeout_applies_on_the_next_leader(t):
    def extend(server, old):
        new = Raw(server.host, timeout_ms=60000, session=old.session, passwd=old.passwd)
        new.sync()
        return new

    def change_leader():
        with settled(t) as (leader, (follower, _)):
            # The first timeout is two ticks shorter than the one that passes below.
            client = extend(follower, holder_on(t, follower, 2 * SHORT_MS - 1000))
            leader.kill()
            # The followers report their old role until they notice the kill.
            t.ensemble.leader()
            t.ensemble.ready()
            leader.start()
            same("connected", is_connected(client), is_zkd(t))
            # Apache expires the session unless the client reconnects within its first timeout.
            return client if is_zkd(t) else extend(follower, client)

    with until_uninterrupted("the session is extended", change_leader) as client, Raw(client.host) as witness:
        await_timeout(witness, t.path, 2 * SHORT_MS)
        assert witness.exists(t.path) != NO_NODE, "the session expired by its first timeout"
