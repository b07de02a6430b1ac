"""Data directories change hands: what one kind of server wrote, the other opens, continues and gives back."""

import os
import signal

import wire
from harness import Case, same, test
from servers import NEWEST_RELEASE, Ensemble
from test_failover import Load
from test_sync import make_lead, test_diff, test_snap, test_trunc
from tree import compare, converged, dump
from wire import OPEN, Raw, create_body, digest_id, i32, ustring

KEYS = {"tickTime": 2000, "snapCount": 60}


def fill(host, path):
    """Something of everything, and enough of it for several snapshots; leaves a session with an ephemeral."""
    c = Raw(host, timeout_ms=40000)
    c.auth("digest", b"joe:secret")
    c.made(path, b"root of it")
    for n in range(120):
        c.made(f"{path}/n{n:03d}", b"%d" % n * n)
    for n in range(0, 120, 3):
        c.set(f"{path}/n{n:03d}", b"set")
    for n in range(1, 120, 10):
        c.delete(f"{path}/n{n:03d}")
    c.made(f"{path}/null", None)
    c.made(f"{path}/empty", b"")
    c.made(f"{path}/\u00fcml\u00e4ut \u65e5\u672c", "\u65e5".encode())
    c.made(f"{path}/large", bytes(range(256)) * 2000)
    c.made(f"{path}/container", op=wire.CREATE_CONTAINER, flags=4)
    c.made(f"{path}/container/child")
    c.made(f"{path}/ttl", op=wire.CREATE_TTL, flags=5, ttl=(1 << 40) - 1)
    for n in range(5):
        c.made(f"{path}/s-", flags=2)
    acls = [[(31, "auth", "")], [(1, "world", "anyone"), (31, "digest", digest_id("ann:pw"))], [(31, "ip", "127.0.0.0/8")], OPEN]
    for n, acl in enumerate(acls):
        c.made(f"{path}/acl{n}", acl=acl)
    c.set_acl(f"{path}/n000", [(1, "world", "anyone")])
    c.multi([(wire.CREATE, create_body(f"{path}/multi")), (wire.CREATE, create_body(f"{path}/multi/x", b"m")),
             (wire.SET_DATA, ustring(path) + wire.buffer(b"by multi") + i32(-1)), (wire.DELETE, ustring(f"{path}/n002") + i32(-1))])
    c.multi([(wire.CREATE, create_body(f"{path}/undone")), (wire.CHECK, ustring(path) + i32(99))])
    c.made(f"/zookeeper/quota{path}")
    c.made(f"/zookeeper/quota{path}/zookeeper_limits", b"count=1000,bytes=-1")
    c.made(f"/zookeeper/quota{path}/zookeeper_stats", b"count=0,bytes=0")
    c.made(f"{path}/counted", b"12345")
    c.made(f"{path}/ephemeral", b"e", 1)
    c.abandon()
    return c


def take_up(host, session, path):
    """The session of the previous server goes on at this one, and ends here with its ephemeral."""
    with Raw(host, timeout_ms=40000, session=session.session, passwd=session.passwd) as c:
        same("the session is known", c.session, session.session)
        same("its ephemeral", c.exists(f"{path}/ephemeral").ephemeral_owner, session.session)
        stat = c.exists(path)  # its cversion counts creates and deletes, the numbers count creates
        same("numbers go on", c.made(f"{path}/s-", flags=2)[-10:], f"{(stat.cversion + stat.num_children) // 2:010d}")
    with Raw(host) as c:
        same("the ephemeral ends with it", c.exists(f"{path}/ephemeral"), wire.NO_NODE)


@test("directories")
def test_standalone_directory_goes_back_and_forth(t, release="apache"):
    ensemble = Ensemble(t.run, f"standalone-directory-{release}", ["apache"], keys=KEYS, standalone=True, release=release)
    server = ensemble[1]
    steps = [("apache", "stop", ""), ("zkd", "stop", ""), ("apache", "kill", "gz"), ("zkd", "kill", ""), ("apache", "stop", "snappy"),
             ("zkd", "stop", ""), ("apache", "stop", "")]
    before, session, previous = None, None, None
    try:
        for number, (kind, end, compression) in enumerate(steps):
            server.kind = kind if t.run.mode == "zkd" else "apache"
            ensemble.keys = KEYS | {"snapshot.compression.method": compression}
            ensemble.start()
            if before is not None:
                compare(f"step {number}, opened by {server.kind}", dump(server.host), before)
                take_up(server.host, session, previous)
            previous = f"/step{number}"
            session = fill(server.host, previous)
            before = dump(server.host)
            getattr(server, end)()
        files = os.listdir(os.path.join(server.data, "version-2"))
        for suffix in (".gz", ".snappy"):
            assert any(f.endswith(suffix) for f in files), f"no {suffix} snapshot among {files}"
    finally:
        ensemble.stop()


@test("newest")
def test_directory_of_the_newest_release_goes_back_and_forth(t):
    test_standalone_directory_goes_back_and_forth(t, NEWEST_RELEASE)


@test("directories")
def test_ensemble_directories_go_back_and_forth(t):
    ensemble = Ensemble(t.run, "ensemble-directories", ["apache"] * 3, keys=KEYS)
    kinds = ["apache", "zkd", "apache"] if t.run.mode == "zkd" else ["apache", "apache"]
    before, session, epoch = None, None, 0
    try:
        for number, kind in enumerate(kinds):
            for server in ensemble.servers:
                server.kind = kind
            ensemble.start()
            tree = converged(ensemble)
            if before is not None:
                compare(f"step {number}, opened by {kind}", tree, before)
                take_up(ensemble[1].host, session, f"/step{number - 1}")
            session = fill(ensemble[1 + number % 3].host, f"/step{number}")
            now = session.zxid >> 32
            assert now > epoch, f"the epoch rises: {now} after {epoch}"
            epoch, before = now, converged(ensemble)
            ensemble.stop()
            for server in ensemble.servers:
                for name in ("acceptedEpoch", "currentEpoch"):
                    with open(os.path.join(server.data, "version-2", name)) as f:
                        same(f"{name} of {server}", f.read(), str(epoch))
    finally:
        ensemble.stop()


@test("directories")
def test_rolling_migration_and_back(t, release="apache"):
    """A live Apache ensemble becomes one of zkd server by server, on the same directories, and Apache's again."""
    ensemble = Ensemble(t.run, f"migration-{release}", ["apache"] * 3, keys={"snapCount": 100}, release=release)
    kinds = ["zkd", "apache"] if t.run.mode == "zkd" else ["apache"]
    try:
        ensemble.start()
        fill(ensemble[1].host, "/before")
        load = Load(ensemble, t.path)
        try:
            load.progress()
            for kind in kinds:
                for server in ensemble.servers:
                    ensemble.take_out([server], signal.SIGTERM)
                    server.kind = kind
                    ensemble.take_in([server])
                    load.progress(30)
        finally:
            load.end()
        load.verify(ensemble)
        same("what was there before", dump(ensemble[3].host)["/before/n000"][0], b"set")
    finally:
        ensemble.stop()


@test("newest")
def test_rolling_migration_from_the_newest_release_and_back(t):
    test_rolling_migration_and_back(t, NEWEST_RELEASE)


def mixed(t, kinds, kills, **keys):
    """Followers of both kinds come back in each way there is; then leaders of both kinds die in turn, under load."""
    kinds = kinds if t.run.mode == "zkd" else ["apache"] * len(kinds)
    name = f"{kinds.count('apache')}-apache-{kinds.count('zkd')}-zkd"
    ensemble = Ensemble(t.run, name, kinds, keys={"snapshotSizeFactor": -1, "snapCount": 400, "maxSessionTimeout": 120000, **keys})
    case = Case(t.run, ensemble, None, name)
    try:
        ensemble.start()
        for way in (test_diff, test_trunc, test_snap):
            case.path = f"/{name}-{way.__name__}"
            way(case)
        # The load comes last, because every comparison of the trees reads all its znodes.
        case.path = f"/{name}-load"
        load = Load(ensemble, case.path)
        try:
            for turn in range(kills):
                of_a_kind = [s for s in ensemble.servers if s.kind == sorted(set(kinds))[turn % len(set(kinds))]]
                make_lead(ensemble, of_a_kind[turn // 2 % len(of_a_kind)], f"{case.path}-{turn}")
                load.progress(30)
        finally:
            load.end()
        load.verify(ensemble)
    except AssertionError as e:
        raise AssertionError(f"{name}: {e}") from e
    finally:
        ensemble.stop()


@test("directories")
def test_mixed_ensembles(t):
    """With MIXED_KILLS=20 so many leaders die in each of four ensembles, with and without reconfigEnabled: half an hour."""
    kills = int(os.environ.get("MIXED_KILLS") or 2)
    mixed(t, ["apache", "zkd", "zkd"], kills)
    mixed(t, ["zkd", "apache", "apache"], kills, reconfigEnabled="true")
    if kills > 2:
        mixed(t, ["zkd", "apache", "zkd", "apache", "apache"], kills)
        mixed(t, ["apache", "zkd", "apache", "zkd", "zkd"], kills, reconfigEnabled="true")
