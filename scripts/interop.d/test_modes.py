"""Local sessions, reads without a quorum, an oracle for two servers, and observers behind followers."""

import contextlib
import pathlib
import re

import wire
from harness import same, test
from kazoo.exceptions import NotReadOnlyCallError
from servers import Ensemble
from test_failover import Load, finish, kazoo
from wire import Raw, eventually, four_letter

EPHEMERAL_ON_LOCAL = -120


@contextlib.contextmanager
def running(t, kinds, keys, **more):
    ensemble = Ensemble(t.run, f"{t.name}-{'-'.join(kinds)}", kinds, keys=keys, **more)
    try:
        yield ensemble.start()
    finally:
        ensemble.stop()


def figure(server, name):
    found = re.search(rf"^zk_{name}\t(\d+)", four_letter(server.host, "mntr"), re.M)
    return found and int(found[1])


def again(client, server):
    client.abandon()
    server_has_all = lambda: int(re.search(r"Zxid: (\w+)", server.srvr())[1], 16) >= client.zxid
    eventually(f"{server} has caught up", server_has_all)
    return Raw(server.host, session=client.session, passwd=client.passwd)


def upgrade(t, kinds):
    with running(t, kinds, {"localSessionsEnabled": "true", "localSessionsUpgradingEnabled": "true"}) as e:
        for server in e.servers:
            other, path = e[server.sid % 3 + 1], f"/n{server.sid}"
            c = Raw(server.host)
            c.made(path)
            same("sessions", (figure(server, "global_sessions"), figure(server, "local_sessions")), (0, 1))
            same("elsewhere it is unknown", again(c, other).session, 0)
            c = again(c, server)
            c.made(f"{path}/mine", flags=1)
            with again(c, other) as moved:
                same("now it can move", moved.session, c.session)
            with Raw(server.host) as c:
                c.sync()
                same("the ephemeral went with it", c.children(path), [])


@test("modes")
def test_local_sessions_are_upgraded(t):
    upgrade(t, [t.run.mode] * 3)


@test("mixed-modes")
def test_local_sessions(t):
    upgrade(t, ["apache", "zkd", "zkd"])
    upgrade(t, ["zkd", "apache", "apache"])


@test("modes")
def test_local_sessions_have_no_ephemerals_and_expire(t):
    with running(t, [t.run.mode] * 3, {"localSessionsEnabled": "true"}) as e:
        server = e.leader()
        c = Raw(server.host)
        same("create", c.create("/a", flags=1)[0], EPHEMERAL_ON_LOCAL)
        ops = [(wire.CREATE, wire.create_body(f"/{n}", flags=n % 2)) for n in range(3)]
        same("multi", [result[-1] for result in c.multi(ops)[1]], [0, EPHEMERAL_ON_LOCAL, -2])
        c.close()
        c = Raw(server.host, timeout_ms=2000)
        c.abandon()
        eventually("it expires", lambda: figure(server, "local_sessions") == 0)
        same("for good", again(c, server).session, 0)


@test("modes")
def test_a_minority_serves_reads(t):
    keys = {"readonlymode.enabled": "true", "localSessionsEnabled": "true", "4lw.commands.whitelist": "srvr"}
    with running(t, [t.run.mode] * 3, keys) as e:
        with Raw(e[1].host) as c:
            c.made("/a", b"old")
        e[2].kill()
        e[3].kill()
        e[1].wait_mode("read-only")
        same("isro", four_letter(e[1].host, "isro"), "ro")
        with contextlib.suppress(wire.Closed):
            raise AssertionError(f"a client that wants to write got session {Raw(e[1].host).session}")
        client = kazoo([e[1]], read_only=True)
        same("read", (client.client_state, client.get("/a")[0]), ("CONNECTED_RO", b"old"))
        with contextlib.suppress(NotReadOnlyCallError):
            raise AssertionError(f"written without a quorum: {client.set('/a', b'new')}")
        e[2].start()
        eventually("the client may write again", lambda: client.client_state == "CONNECTED")
        same("isro", four_letter(e[1].host, "isro"), "rw")
        client.set("/a", b"new")
        finish(client)


@test("oracle")
def test_one_of_two_goes_on_with_leave(t):
    with running(t, ["zkd"] * 2, {"oraclePath": f"{t.run.dir}/oracle-@host"}) as e:
        say = lambda server, word: pathlib.Path(f"{t.run.dir}/oracle-{server.host}").write_text(word)
        load = Load(e, t.path)
        try:
            for role in ("leader", "follower"):
                e.by_mode(role)[0].kill()
                (left,) = e.live()
                for word, mode in [("0", ""), ("1\n", "leader"), ("0", ""), ("1", "leader")]:
                    say(left, word)
                    eventually(f"{left} is {mode!r} after {word!r}", lambda: left.mode() == mode)
                load.progress()
                e[3 - left.sid].start().wait_mode("follower")
                say(left, "0")
                load.progress()
        finally:
            load.end()
        load.verify(e)


def masters(t, kinds):
    with running(t, kinds, {"observerMasterPort": 2191, "maxSessionTimeout": 120000}, observers=(4, 5)) as e:
        load = Load(e, t.path, rest_s=0.002)
        try:
            for round in range(2):
                e[4].stop()
                load.progress()
                e[4].start().wait_mode("observer")
                master = e[figure(e[4], "observer_master_id")]
                same("its master", master.mode(), "follower")
                c = Raw(e[4].host, timeout_ms=120000)
                c.made(f"/mine{round}", flags=1)
                master.kill()
                load.progress()
                master.start()
                e.ready()
                with again(c, e[5]) as moved:
                    moved.sync()
                    same("the session goes on", moved.delete(f"/mine{round}"), 0)
                e.change_leader(load)
        finally:
            load.end()
        load.verify(e)


@test("modes")
def test_observers_go_to_followers(t):
    masters(t, [t.run.mode] * 5)


@test("mixed-modes")
def test_observer_masters(t):
    masters(t, ["zkd"] * 3 + ["apache"] * 2)
    masters(t, ["apache"] * 3 + ["zkd"] * 2)
