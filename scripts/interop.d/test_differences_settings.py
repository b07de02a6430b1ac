"""Settings, limits and monitoring in which zkd and Apache ZooKeeper differ."""

import pathlib
from concurrent.futures import ThreadPoolExecutor, wait

import wire
from harness import same
from test_differences import (
    QUIET_S,
    accepts,
    as_peer,
    connect,
    is_readable,
    log_of,
    on_both,
    outcome,
    starts,
    wait_for_log,
)
from test_quorum_auth import MODULE
from test_sync import has_logged
from wire import (
    ADMIN_PORT,
    ELECTION_PORT,
    buffer,
    eventually,
    four_letter,
    i32,
    i64,
    ustring,
)

NO_NODE, NOT_READ_ONLY, QUOTA_EXCEEDED = -101, -119, -125


@on_both("standalone")
def test_client_memory_limit(t):
    c = connect(t.server)
    results = (outcome(c.exists, f"/{n}{'x' * 100_000}", True) for n in range(200))
    t.expect("20 MB of watches with a limit of 16 MiB disconnect", "closed" in results, zkd=True, apache=False)
    c.close()


@on_both("own")
def test_stalled_reader_while_a_read_waits_for_memory(t):
    server = t.standalone({"clientMemoryMaxBytes": 16 << 20})
    assert starts(server)
    c, value = connect(server), bytes(1_000_000)
    other, *paths = [c.made(f"/{n}", value) for n in range(9)]
    # A response of 8 MB leaves no memory for another 1 MB, and exceeds the socket buffers.
    reads = b"".join(i32(wire.GET_DATA) + b"\0" + i32(-1) + ustring(path) + b"\0" for path in paths)
    stalled = connect(server)
    stalled.send(wire.MULTI_READ, reads + i32(-1) + b"\1" + i32(-1))
    eventually("the response starts to arrive", lambda: is_readable(stalled, 0))
    c.send(wire.GET_DATA, ustring(other) + b"\0")
    reply = next(it for it in iter(c.reply, None) if it.xid != -2)
    same("another client's large read", reply.body[4 : 4 + len(value)], value)
    t.expect("the stalled response", outcome(lambda: stalled.reply().err), zkd="closed", apache=0)
    if t.kind == "zkd":
        wait_for_log(server, "the client is not reading its responses")


@on_both("own")
def test_requests_of_a_client_that_reads_no_responses(t):
    server = t.standalone({"clientMemoryMaxBytes": 16 << 20})
    assert starts(server)
    c, value = connect(server), bytes(1_000_000)
    path = c.made("/large", value)
    # Both the responses and the requests behind them exceed the socket buffers.
    reads = [(wire.GET_DATA, ustring(path) + b"\0")] * 20
    writes = [(wire.SET_DATA, ustring("/missing") + buffer(value) + i32(-1))] * 50
    with ThreadPoolExecutor() as pool:
        sending = pool.submit(lambda: [c.send(*request) for request in reads + writes])
        wait([sending], t.expected(zkd=QUIET_S, apache=None))
        t.expect("all requests are accepted", sending.done(), zkd=False, apache=True)
        errors = [c.reply().err for _ in reads + writes]
    same("errors once the client reads", errors, [0] * len(reads) + [NO_NODE] * len(writes))


@on_both("standalone")
def test_large_request_limit(t):
    c = connect(t.server)
    frame = i32(1) + i32(wire.CREATE) + wire.create_body(t.path, bytes(700_000))
    c.sock.sendall(i32(len(frame)))
    t.expect("closed after the length", is_readable(c, t.expected(zkd=QUIET_S, apache=20)), zkd=False, apache=True)
    if t.kind == "zkd":
        c.sock.sendall(frame)
    same("response", c.expect_closed(), b"")


@on_both("ensemble")
def test_eager_acl_check(t):
    with connect(t.ensemble.followers()[0]) as c:
        before = c.exists(c.made(t.path, acl=[(1, "world", "anyone")])).czxid
        same("a forbidden write", c.set(t.path, b""), wire.NO_AUTH)
        after = c.exists(c.made(f"{t.path}-next")).czxid
        t.expect("zxids that it used", after - before - 1, zkd=1, apache=0)


@on_both("standalone")
def test_version_and_metrics(t):
    t.expect("the version names zkd", "-zkd-" in t.server.version(), zkd=True, apache=False)
    metrics = four_letter(t.host, "mntr")
    assert "zk_znode_count" in metrics
    t.expect("commit processor metrics", "pending_session_queue_size" in metrics, zkd=False, apache=True)


@on_both("own")
def test_soft_memory_limit(t):
    server = t.standalone({"memorySoftLimitBytes": 32 << 20})
    assert starts(server)
    c = connect(server)
    errors = (c.create(f"/n{n}", bytes(500_000))[0] for n in range(80))
    first = next((error for error in errors if error), 0)
    if t.kind == "zkd":
        first = first or eventually("creates are rejected", lambda: c.create("/more", flags=2)[0])
    t.expect("40 MB of creates with a limit of 32 MiB", first, zkd=QUOTA_EXCEEDED, apache=0)
    if t.kind == "zkd":
        # Request buffers may have crossed the limit only briefly. Watches are not rejected, and
        # 8 MB of them keep the process above the limit.
        for n in range(80):
            same("a watch", c.exists(f"/{n}{'x' * 100_000}", True), wire.NO_NODE)
        eventually("creates are rejected", lambda: c.create("/more", flags=2)[0] == QUOTA_EXCEEDED)
    t.expect("growing a znode is rejected", c.set("/n0", bytes(600_000)) == QUOTA_EXCEEDED, zkd=True, apache=False)


@on_both("own")
def test_admin_server_default(t):
    server = t.standalone({"admin.enableServer": None, "admin.serverAddress": "@host", "admin.serverPort": ADMIN_PORT})
    assert starts(server)
    # Without Jetty's jars, Apache logs its attempt to load the admin server.
    is_on = accepts(server.host, ADMIN_PORT) or "JettyAdminServer" in log_of(server)
    t.expect("the admin server is on", is_on, zkd=False, apache=True)


@on_both("own")
def test_jvm_only_keys_in_zoo_cfg(t):
    server = t.standalone({"extendedTypesEnabled": None})
    server.extra_lines = ["jute.maxbuffer=4096", "zookeeper.extendedTypesEnabled=true"]
    assert starts(server)
    c = connect(server)
    t.expect("a TTL znode", c.create2("/ttl", b"", 5, op=wire.CREATE_TTL, ttl=60_000)[0],
             zkd=0, apache=wire.UNIMPLEMENTED)
    t.expect("a 5,000-byte znode", outcome(c.create, "/a", bytes(5000)), zkd="closed", apache=(0, "/a"))


# Settings that ask for protection and would give none, with the reason that zkd prints.
INEFFECTIVE = {
    "authProvider.1=com.example.Missing": "cannot load a custom authentication provider",
    "sessionRequireClientSASLAuth=yes": "expected true or false",
    "metricsProvider.httpsPort=7443": "plain HTTP only",
    "-Dzookeeper.sslQuorum=true": "applies only when it is set in zoo.cfg",
}


def starts_with(server, *settings):
    server.flags = [setting for setting in settings if setting.startswith("-D")]
    server.extra_lines = [setting for setting in settings if setting not in server.flags]
    return starts(server)


@on_both("own")
def test_ineffective_security_settings(t):
    server = t.servers(1, keys={"standaloneEnabled": "false"})[1]
    if t.kind == "apache":
        assert starts_with(server, *INEFFECTIVE)
        connect(server).made("/without-authentication")
        return
    for setting, reason in INEFFECTIVE.items():
        same(f"starts with {setting}", starts_with(server, setting), False)
        assert reason in log_of(server), server.last_lines()


@on_both("own")
def test_jaas_module_that_is_not_installed(t):
    server = t.standalone({"fips-mode": "false"})
    jaas = pathlib.Path(server.dir, "jaas.conf")
    jaas.write_text('Server { com.example.MissingModule required user_ann="secret"; };\n')
    provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
    t.expect("the server starts", starts_with(server, provider, f"-Djava.security.auth.login.config={jaas}"),
             zkd=True, apache=False)


@on_both("own")
def test_all_weights_zero(t):
    server = t.servers(3, keys={"group.1": "1:2:3", "weight.1": 0, "weight.2": 0, "weight.3": 0})[1].start()
    eventually("it runs or exits", lambda: not server.alive() or accepts(server.host, ELECTION_PORT), 60)
    t.expect("the server runs", server.alive(), zkd=False, apache=True)


@on_both("standalone")
def test_audit_of_container_deletion(t):
    with connect(t.server) as c:
        c.made(t.path, op=wire.CREATE_CONTAINER, flags=4)
        c.delete(c.made(f"{t.path}/child"))
        eventually("the container is deleted", lambda: c.exists(t.path) == wire.NO_NODE)
        wait_for_log(t.server, f"znode={c.made(f'{t.path}-later')}")
    t.expect("its deletion is audited", f"operation=delete\tznode={t.path}\t" in log_of(t.server), zkd=True, apache=False)


@on_both("own")
def test_directory_name_beyond_ascii(t):
    server = t.standalone()
    directory = pathlib.Path(server.dir, "donn\u00e9es")
    server.extra_lines = [f"dataLogDir={directory}"]
    assert starts(server)
    t.expect("the directory has the configured name", directory.exists(), zkd=True, apache=False)


@on_both("own")
def test_read_only_mode_without_local_sessions(t):
    server = t.servers(3, keys={"readonlymode.enabled": "true"})[1].start()
    server.wait_mode("read-only")
    if t.kind == "zkd":
        same("a read", connect(server, read_only=True).children("/"), ["zookeeper"])
    else:
        c = connect(server, handshake=False)
        c.send_frame(i32(0) + i64(0) + i32(10_000) + i64(0) + buffer(bytes(16)) + b"\1")
        same("the response to the handshake", c.reply().err, NOT_READ_ONLY)


@on_both("own")
def test_failed_optional_quorum_sasl(t):
    ensemble = t.servers(3, keys={"fips-mode": "false", "quorum.auth.enableSasl": "true"})
    jaas = pathlib.Path(ensemble.dir, "jaas.conf")
    jaas.write_text(f'QuorumServer {{ {MODULE} user_zoo="secret"; }};\n'
                    f'QuorumLearner {{ {MODULE} username="zoo" password="secret"; }};\n')
    ensemble.keys["java.security.auth.login.config"] = jaas
    server = ensemble[1].start()
    # The test plays server 3, and answers the challenge with an invalid token.
    peer = as_peer(server, 3, ensemble[3].host)
    for token in (b"", b"invalid"):
        peer.sock.sendall(i64(0x5F2435013501EDCC) + i32(0) + buffer(token))
        status = wire.Reader(peer.recv_exact(12)).take("!qi")[1]
        peer.recv_frame()
    same("the SASL status is ERROR", status, -1)
    t.expect("a vote follows", outcome(peer.recv_frame) != "closed", zkd=False, apache=True)


@on_both("ensemble")
def test_observer_with_sync_disabled(t):
    observer = t.ensemble[4]
    with connect(observer) as c:
        c.made(t.path)
    if t.kind == "zkd":
        eventually("the observer logs the txn", lambda: has_logged(observer, t.path))
    else:
        same("the observer logs the txn", has_logged(observer, t.path), False)
