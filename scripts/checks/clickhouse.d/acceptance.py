"""Runs ClickHouse against an ensemble of four zkd servers and one Apache ZooKeeper server."""

import contextlib
import functools
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

from engine import ClickHouse, QueryError
from harness import same
from recorder import PROXY_PORT, Proxy, Recording
from servers import Ensemble, Net, Server
from tree import converged
from wire import Raw, eventually, four_letter

ROWS = 1000
REQUESTS_MAX = 3
# Reading this many rows takes a request above jute.maxbuffer, but inserting one batch does not.
MANY_ROWS, BATCH_ROWS = 60000, 5000
# Apache ZooKeeper's `hash` command reports the digest at every zxid that is a multiple of this.
DIGEST_INTERVAL = 128
TIMEOUTS = {"maxSessionTimeout": 30000, "leaderGapMaxMs": 6000}
# Statements that use further extensions.
OTHER_STATEMENTS = [
    "CREATE TABLE local (k UInt64) ENGINE = MergeTree ORDER BY k",
    "BEGIN TRANSACTION",
    "INSERT INTO local VALUES (1)",
    "COMMIT",
    "CREATE TABLE large (k UInt64, v String) ENGINE = KeeperMap('/large') PRIMARY KEY k",
    "CREATE TABLE replicated (k UInt64) ENGINE = ReplicatedMergeTree('/tables/r', 'a') ORDER BY k",
    "DETACH TABLE replicated",
    "SYSTEM DROP REPLICA 'a' FROM ZKPATH '/tables/r'",
]


class Trial:
    """One ClickHouse that reaches `servers`, in this order, through recording proxies."""

    def __init__(self, ensemble: Ensemble, servers: list[Server]) -> None:
        self.recording, self.table_count = Recording(), 0
        for server in servers:
            Proxy(server.host, self.recording)
        self.clickhouse = ClickHouse(Path(ensemble.dir) / "clickhouse", [s.host for s in servers], PROXY_PORT)

    def create_table(self) -> str:
        self.table_count += 1
        table = f"map{self.table_count}"
        self.clickhouse.query(f"CREATE TABLE {table} (k UInt64, v String) ENGINE = KeeperMap('/{table}') PRIMARY KEY k")
        return table

    def count_requests(self, sql: str, expected: str) -> int:
        self.recording.opcodes.clear()
        same(sql, self.clickhouse.query(sql), expected)
        return len(self.recording.opcodes)

    def measure(self, title: str, table: str) -> tuple[int, int]:
        """Inserts and reads the rows, and prints and returns the number of requests of each."""
        insert = self.count_requests(f"INSERT INTO {table} SELECT number, toString(number) FROM numbers({ROWS})", "")
        read = self.count_requests(f"SELECT count(), sum(toUInt64(v)) FROM {table}", f"{ROWS},{sum(range(ROWS))}")
        print(f"{title:<46} {insert:>6} {read:>6}", flush=True)
        return insert, read

    def expect_few_requests(self, title: str, table: str) -> None:
        assert max(self.measure(title, table)) <= REQUESTS_MAX, f"more than {REQUESTS_MAX} requests"

    def reconnect(self) -> None:
        """Waits until ClickHouse has replaced a lost connection."""

        def is_connected() -> bool:
            with contextlib.suppress(QueryError):
                return bool(self.clickhouse.query("SELECT count() FROM map1"))
            return False

        eventually("ClickHouse has reconnected", is_connected, 60, 0.2)


@contextlib.contextmanager
def killing(leader: Server) -> Iterator[None]:
    """Stops the leader, so that it cannot commit what is sent meanwhile, and then kills it."""
    leader.pause()
    yield
    leader.kill()


def compare_digests(ensemble: Ensemble, apache: Server) -> str:
    """Checks that all servers have the same znodes and digest, and returns the zxid and digest."""
    converged(ensemble)
    with Raw(ensemble.leader().host) as client:
        client.create("/padding")
        while client.zxid % DIGEST_INTERVAL:
            client.set("/padding", b"")
        digest = str(four_letter(ensemble.leader().host, "hash")).strip()
        for server in ensemble.live():
            eventually(f"{server} has {digest}", lambda s=server: digest in four_letter(s.host, "hash").splitlines())
    same("Apache's role", apache.mode(), "follower")
    assert "zk_digest_mismatches_count\t0\n" in four_letter(apache.host, "mntr"), "Apache saw a digest mismatch"
    return digest


def use_other_extensions(directory: Path, server: Server) -> None:
    """Uses a ClickHouse of its own, because transactions cause requests in the background."""
    with contextlib.closing(ClickHouse(directory, [server.host], PROXY_PORT)) as clickhouse:
        for sql in OTHER_STATEMENTS:
            clickhouse.query(sql)
        try:
            clickhouse.query("INSERT INTO large SELECT number, repeat('x', 600000) FROM numbers(2)")
        except QueryError as error:
            assert "Bad arguments" in str(error) and "KEEPER_EXCEPTION" in str(error), f"unexpected error: {error}"
        else:
            raise AssertionError("an insert above jute.maxbuffer succeeded")


def with_extensions(ensemble: Ensemble) -> None:
    first, second, apache, fourth, fifth = ensemble.servers
    for server in (fifth, fourth, second, first):
        server.start()
    ensemble.ready()
    ensemble.take_in([apache])
    trial = Trial(ensemble, [first, second])
    try:
        trial.expect_few_requests("on", trial.create_table())
        use_other_extensions(Path(ensemble.dir) / "clickhouse-other", first)
        # With equal histories, the highest id wins an election, so servers 4 and 5 take turns.
        for round_number in (1, 2):
            table, leader = trial.create_table(), ensemble.leader()
            ensemble.await_logs()
            trial.recording.around_next_multi = functools.partial(killing, leader)
            trial.expect_few_requests(f"on, leader killed during the insert ({round_number})", table)
            assert not leader.alive(), "ClickHouse sent no multi"
            ensemble.take_in([leader])
        first.kill()
        trial.reconnect()
        trial.expect_few_requests("on, after ClickHouse's server was killed", trial.create_table())
        ensemble.take_in([first])
        digest = compare_digests(ensemble, apache)
        ensemble.await_logs()
        for server in sorted((fourth, fifth), key=lambda server: server.mode() == "leader"):
            server.kill()
        ensemble.ready()
        same("leader", ensemble.leader(), apache)
        trial.reconnect()
        trial.expect_few_requests("on, Apache leads", trial.create_table())
        trial.clickhouse.query("CREATE TABLE second (k UInt64) ENGINE = ReplicatedMergeTree('/tables/s', 'a') ORDER BY k")
        converged(ensemble)
    finally:
        trial.clickhouse.close()
    print(f"Apache {apache.version()} as a follower had the same digest: {digest}")
    print("extensions that ClickHouse sent:", *sorted(c for c in trial.recording.distinct_opcodes if c >= 500 or c == 22))


def without_extensions(ensemble: Ensemble) -> None:
    trial = Trial(ensemble.start(), ensemble.servers)
    try:
        print(f"ClickHouse {trial.clickhouse.query('SELECT version()').strip(chr(34))}, {ROWS} KeeperMap rows")
        print(f"{'clickhouseKeeperExtensions':<46} {'insert':>6} {'read':>6}")
        same("requests", trial.measure("off", trial.create_table()), (ROWS + 1, ROWS + 1))
    finally:
        trial.clickhouse.close()


def with_many_rows(ensemble: Ensemble) -> None:
    """Uses a server of its own, because comparing so many znodes between servers is slow."""
    host = ensemble.start().servers[0].host
    with contextlib.closing(ClickHouse(Path(ensemble.dir) / "clickhouse", [host], 2181)) as clickhouse:
        clickhouse.query("CREATE TABLE many (k UInt64, v String) ENGINE = KeeperMap('/many') PRIMARY KEY k")
        for first in range(0, MANY_ROWS, BATCH_ROWS):
            clickhouse.query(f"INSERT INTO many SELECT number, 'x' FROM numbers({first}, {BATCH_ROWS})")
        same("rows", clickhouse.query("SELECT sum(length(v)) FROM many SETTINGS max_threads = 1"), str(MANY_ROWS))


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    run = SimpleNamespace(dir=tempfile.mkdtemp(prefix="zkd-clickhouse-"), net=Net(), zkd=str(Path(sys.argv[1]).resolve()))
    kinds, keys = ["zkd", "zkd", "apache", "zkd", "zkd"], TIMEOUTS | {"clickhouseKeeperExtensions": "true"}
    for check, ensemble in (
        (without_extensions, Ensemble(run, "off", ["zkd"], keys=TIMEOUTS, standalone=True)),
        (with_many_rows, Ensemble(run, "many", ["zkd"], keys=keys, standalone=True)),
        (with_extensions, Ensemble(run, "on", kinds, keys=keys)),
    ):
        try:
            check(ensemble)
        except (AssertionError, QueryError) as error:
            sys.exit(f"FAIL: {error}\nlogs and data are kept in {run.dir}")
        finally:
            ensemble.stop()
    shutil.rmtree(run.dir)


if __name__ == "__main__":
    main()
