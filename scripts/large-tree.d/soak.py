"""Runs churn, herds and rolling restarts on 3 servers, and reports their memory and lost sessions.

Every 2 minutes, the tree grows to its full size with values of a new random size, and 90 % of it is
deleted at random. Every 10 s, a large znode changes, and all watchers read it again. The run fails
if a session or its ephemeral is lost, the trees differ, or a server's memory after the deletes is
higher in the last third of the run than in the first, by more than 25 % and 8 MiB.
"""

import argparse
import functools
import pathlib
import random
import statistics
import threading
import time
from collections.abc import Callable
from typing import Any

import wire
from processes import Server, check_alive, commit, create, delete, resize, wait_for

SESSION_MS = 30_000
CYCLE_S = 120
HERD_INTERVAL_S = 10
HERD_BYTES = 500_000
EPHEMERAL = 1


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--restart-minutes", type=float, default=10, help="between rolling restarts")
    parser.add_argument("--znodes", type=int, default=60_000, help="full size of the tree")
    parser.add_argument("--watchers", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)


class Session:
    """A session with an ephemeral, which moves to another server when its connection closes."""

    def __init__(self, servers: list[Server], name: str, lost: list[str]) -> None:
        self.servers, self.path, self.lost = servers, f"/sessions/{name}", lost
        self.open()

    def open(self) -> None:
        self.client = self.connect()
        self.call(lambda client: client.create(self.path, flags=EPHEMERAL))

    def connect(self, **resumed: Any) -> Any:
        while True:
            try:
                return wire.Raw(random.choice(self.servers).host, SESSION_MS, **resumed)
            except (wire.Closed, OSError):
                check_alive()
                time.sleep(0.05)

    def call(self, request: Callable[[Any], Any]) -> Any:
        """Repeats `request` until it gets a response."""
        while True:
            old = self.client
            try:
                old.log.clear()
                return request(old)
            except (wire.Closed, OSError):
                old.abandon()
            self.client = self.connect(session=old.session, passwd=old.passwd, last_zxid=old.zxid)
            if self.client.timeout_ms <= 0:
                self.lost.append(f"session {old.session:#x} has expired")
                self.open()

    def check_ephemeral(self) -> None:
        if self.call(lambda client: client.exists(self.path)) == wire.NO_NODE:
            self.lost.append(f"the ephemeral {self.path} is missing")


class Soak:
    """The servers, the sessions and the znodes that exist."""

    def __init__(self, options: argparse.Namespace, home: pathlib.Path) -> None:
        self.options, self.random = options, random.Random(options.seed)
        self.servers = [Server(home, n, 3, "autopurge.purgeInterval=60s\n") for n in (1, 2, 3)]
        for server in self.servers:
            server.start()
        for server in self.servers:
            server.await_serving()
        with wire.Raw(self.servers[0].host) as client:
            assert not commit(client, [create(path, 0) for path in ("/sessions", "/herd", "/t")])
        self.lost: list[str] = []
        self.writer = Session(self.servers, "writer", self.lost)
        self.watchers = [Session(self.servers, str(n), self.lost) for n in range(options.watchers)]
        self.paths: list[str] = []
        self.created = self.restarts = 0
        self.next_herd = 0.0
        # Held while a server restarts.
        self.restarting = threading.Lock()

    def restart_periodically(self, stop: threading.Event) -> None:
        while not stop.wait(self.options.restart_minutes * 60):
            for server in self.servers:
                with self.restarting:
                    server.restart()
                    for other in self.servers:
                        other.await_serving()
                if stop.wait(3):
                    return
            self.restarts += 1

    def run_herd(self) -> None:
        """Changes the large znode. Every watcher reads it, which also keeps its session alive."""
        size = self.random.randrange(HERD_BYTES)
        self.writer.call(lambda client: commit(client, [resize("/herd", size)]))
        request = wire.ustring("/herd") + wire.boolean(True)
        for watcher in self.watchers:
            watcher.call(lambda client: client.send(wire.GET_DATA, request))
        asked = {watcher.client for watcher in self.watchers}
        for watcher in self.watchers:
            # A new connection must repeat the request.
            reply = watcher.call(lambda c: c.reply() if c in asked else c.call(wire.GET_DATA, request))
            assert reply.err == 0, f"a watcher's read failed with {reply.err}"

    def pause_until(self, due: float) -> None:
        if time.monotonic() >= self.next_herd:
            self.next_herd = time.monotonic() + HERD_INTERVAL_S
            self.run_herd()
        while self.next_herd < due:
            time.sleep(max(0, self.next_herd - time.monotonic()))
            self.next_herd = time.monotonic() + HERD_INTERVAL_S
            self.run_herd()
        time.sleep(max(0, due - time.monotonic()))

    def write(self, operations: list[tuple[int, bytes]], seconds: float) -> None:
        begin = time.monotonic()
        for at in range(0, len(operations), 200):
            batch = operations[at : at + 200]
            error = self.writer.call(functools.partial(commit, operations=batch))
            # A multi that is repeated after a reconnect may have been applied already.
            assert error in (0, wire.NODE_EXISTS, wire.NO_NODE), f"a write failed with {error}"
            self.pause_until(begin + seconds * (at + len(batch)) / len(operations))

    def memory(self) -> list[float]:
        with self.restarting:
            return [server.memory_mib() for server in self.servers]

    def run_cycle(self, seconds: float) -> tuple[list[float], list[float]]:
        """Returns each server's memory with the full tree, and after the deletes."""
        size = self.random.choice((50, 500, 2000))
        new = [f"/t/{self.created + k}" for k in range(self.options.znodes - len(self.paths))]
        self.created += len(new)
        self.paths += new
        self.write([create(path, self.random.randrange(size)) for path in new], seconds * 0.4)
        full = self.memory()
        self.random.shuffle(self.paths)
        kept = len(self.paths) // 10
        self.write([delete(path) for path in self.paths[kept:]], seconds * 0.3)
        del self.paths[kept:]
        self.write([resize(path, self.random.randrange(500)) for path in self.paths], seconds * 0.1)
        self.pause_until(time.monotonic() + seconds * 0.2)
        return full, self.memory()


def find_growth(samples: list[list[float]]) -> list[str]:
    third, failures = max(1, len(samples) // 3), []
    for number, series in enumerate(zip(*samples, strict=True), 1):
        first, last = statistics.median(series[:third]), statistics.median(series[-third:])
        summary = f"server {number}: {first:.1f} MiB in the first third, {last:.1f} MiB in the last"
        print(summary)
        if last > max(first * 1.25, first + 8):
            failures.append(summary)
    return failures


def run(options: argparse.Namespace, home: pathlib.Path) -> list[str]:
    soak, stop, samples = Soak(options, home), threading.Event(), []
    restarter = threading.Thread(target=soak.restart_periodically, args=(stop,), daemon=True)
    restarter.start()
    begin, seconds = time.monotonic(), options.minutes * 60
    print("minute   MiB with the full tree   MiB after deleting 90 %   rolling restarts   lost")
    while time.monotonic() - begin < seconds:
        full, settled = soak.run_cycle(min(CYCLE_S, seconds / 3))
        samples.append(settled)
        figures = "".join(f"{mib:8.1f}" for mib in full + settled)
        minute = (time.monotonic() - begin) / 60
        print(f"{minute:6.1f} {figures}{soak.restarts:21}{len(soak.lost):7}", flush=True)
    failures = [] if restarter.is_alive() else ["a rolling restart failed"]
    stop.set()
    restarter.join()
    for session in (soak.writer, *soak.watchers):
        session.check_ephemeral()
    wait_for("equal trees", lambda: len({s.metric("tree_digest") for s in soak.servers}) == 1)
    print(f"{soak.restarts} rolling restarts, {len(soak.lost)} lost sessions or ephemerals")
    return failures + soak.lost + find_growth(samples)
