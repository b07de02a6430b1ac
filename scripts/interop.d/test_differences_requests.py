"""Requests that zkd and Apache ZooKeeper handle differently."""


import wire
from harness import same
from test_differences import (
    connect,
    on_both,
    outcome,
    starts,
    wait_for_log,
    write_snapshot,
)
from wire import create_body, ustring

INT_MAX = 2**31 - 1
EPHEMERAL, SEQUENTIAL = 1, 2


@on_both("standalone")
def test_delete_container_from_a_client(t):
    with connect(t.server) as owner:
        owner.auth("digest", b"owner:secret")
        owner.made(t.path, acl=[(31, "auth", "")])
        owner.made(f"{t.path}/protected")
        other = connect(t.server)
        same("an ordinary delete", other.delete(f"{t.path}/protected"), wire.NO_AUTH)
        error = outcome(lambda: other.call(wire.DELETE_CONTAINER, ustring(f"{t.path}/protected")).err)
        t.expect("deleteContainer", error, zkd=wire.UNIMPLEMENTED, apache="closed", apache_38=wire.BAD_ARGUMENTS)
        same("children left", owner.children(t.path), ["protected"])


@on_both("standalone")
def test_identities_per_connection(t):
    c = connect(t.server)
    # The client's IP address is its first identity.
    same("errors up to 1,024", {c.auth("digest", b"user%d:x" % n).err for n in range(1023)}, {0})
    t.expect("one more", c.auth("digest", b"last:x").err, zkd=wire.AUTH_FAILED, apache=0)
    t.expect("the next request", outcome(c.delete, "/absent"), zkd="closed", apache=wire.NO_NODE)


@on_both("own")
def test_create_in_the_quota_root(t):
    server = t.standalone()
    assert starts(server)
    c = connect(server)
    t.expect("the create", outcome(c.create, "/zookeeper/quota/zookeeper_limits", b"count=1"),
             zkd=(wire.BAD_ARGUMENTS, None), apache="closed")
    if t.kind == "zkd":
        c.made("/after")
    else:
        wait_for_log(server, "Severe unrecoverable error")


@on_both("own")
def test_txn_longer_than_the_limit(t):
    server = t.standalone()
    assert starts(server)
    c = connect(server)
    same("addAuth", c.auth("digest", b"u" * 100_000 + b":x").err, 0)
    acl = [(perms, "auth", "") for perms in range(1, 28)]
    t.expect("a create whose ACL expands to 2.7 MB", c.create("/a", acl=acl)[0],
             zkd=wire.MARSHALLING, apache=0)
    server.kill()
    t.expect("the server restarts", starts(server), zkd=True, apache=False)


def txns_to_close(server, paths):
    """Closes a session that owns these ephemerals, and returns how many txns that took."""
    c = connect(server)
    for xid in [c.send(wire.CREATE, create_body(path, flags=EPHEMERAL)) for path in paths]:
        same("create", c.reply(xid).err, 0)
    before = c.zxid
    c.close()
    with connect(server) as other:
        same("znodes left", other.children("/"), ["zookeeper"])
    return c.zxid - before


@on_both("own")
def test_close_session_longer_than_the_limit(t):
    server = t.standalone()
    assert starts(server)
    same("txns for 1,500 short paths", txns_to_close(server, [f"/{n}" for n in range(1500)]), 1)
    long_paths = [f"/{n}{'x' * 100_000}" for n in range(30)]
    t.expect("txns for 3 MB of paths", txns_to_close(server, long_paths), zkd=3, apache=1)
    server.kill()
    t.expect("the server restarts", starts(server), zkd=True, apache=False)


def start_with_counters(t, **counters):
    """Starts a server from a snapshot in which /old has these counters."""
    server = t.standalone()
    write_snapshot(server, 0x500, **counters)
    assert starts(server)
    return server


@on_both("own")
def test_sequence_number_overflow(t):
    server = start_with_counters(t, cversion=INT_MAX)
    c = connect(server)
    t.expect("an ephemeral one", c.create("/old/e", flags=EPHEMERAL | SEQUENTIAL),
             zkd=(wire.BAD_ARGUMENTS, None), apache=(0, f"/old/e{INT_MAX}"))
    same("the last number", c.made("/old/n", flags=SEQUENTIAL), f"/old/n{INT_MAX}")
    t.expect("the same prefix again", c.create("/old/n", flags=SEQUENTIAL),
             zkd=(0, "/old/n-2147483648"), apache=(wire.NODE_EXISTS, None))
    _, results = c.multi([(wire.CREATE, create_body(f"/old/{prefix}", flags=SEQUENTIAL)) for prefix in "ab"])
    t.expect("two other prefixes in one multi", [name for _, _, name in results],
             zkd=["/old/a-2147483647", "/old/b-2147483646"], apache=["/old/a2147483647", "/old/b-2147483648"])
    if t.kind == "zkd":
        wait_for_log(server, "the sequence counter of this znode has overflowed")


@on_both("own")
def test_version_skips_minus_one(t):
    c = connect(start_with_counters(t, version=-2))
    t.expect("the version after -2", c.set("/old", b"", -2).version, zkd=0, apache=-1)


@on_both("own")
def test_ttl_znodes_while_extended_types_are_off(t):
    server = t.standalone()
    assert starts(server)
    with connect(server) as c:
        c.made("/ttl", op=wire.CREATE_TTL, flags=5, ttl=3_600_000)
    server.kill()
    server.ensemble.keys["extendedTypesEnabled"] = "false"
    assert starts(server)
    t.expect("znodes", connect(server).children("/"), zkd=["ttl", "zookeeper"], apache=["zookeeper"])
