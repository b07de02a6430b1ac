"""Runs a seeded random history of growing, shrinking and deleting on a server with limited memory.

The server must survive, accept writes again after each round of deletes, and settle within 1.5
times the memory of a second server that loads a copy of its files. The limit is a memory cgroup,
which needs root, or with --rlimit a limit on the data segment.
"""

import argparse
import atexit
import contextlib
import os
import pathlib
import random
import shutil
import time
from typing import Any

import wire
from processes import MIB, Server, commit, create, delete, resize

QUOTA_EXCEEDED = -125
RATIO_MAX = 1.5
SETTLE_TIMEOUT_S = 15
# Upper bounds of the value sizes, of which each phase picks one.
SIZES = (16, 200, 1000, 6000, 50_000, 400_000)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=6, help="how often the tree is filled")
    parser.add_argument("--limit-mib", type=int, default=256, help="memory of the server")
    parser.add_argument("--rlimit", action="store_true", help="use prlimit instead of a cgroup")


def cgroup_prefix(limit: int) -> list[str]:
    """Creates a child of this process's memory cgroup, and returns a command that enters it."""
    lines = pathlib.Path("/proc/self/cgroup").read_text().splitlines()
    own = {line.split(":", 2)[1]: line.split(":", 2)[2] for line in lines}
    is_v1 = "memory" in own
    parent = "/sys/fs/cgroup" + ("/memory" + own["memory"] if is_v1 else own[""])
    group = pathlib.Path(parent, f"zkd-churn-{os.getpid()}")
    group.mkdir()
    atexit.register(group.rmdir)
    (group / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(limit))
    with contextlib.suppress(OSError):  # The kernel may have no swap accounting.
        (group / ("memory.swappiness" if is_v1 else "memory.swap.max")).write_text("0")
    return ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group)]


class History:
    """The client, and the znodes that it has created."""

    def __init__(self, seed: int) -> None:
        self.client: Any = None
        self.random = random.Random(seed)
        self.paths: list[str] = []
        self.created = 0

    def is_accepted(self, operations: list[tuple[int, bytes]]) -> bool:
        error = commit(self.client, operations)
        assert error in (0, QUOTA_EXCEEDED), f"a write failed with {error}"
        return error == 0

    def pick_sizes(self) -> tuple[int, int]:
        """Returns the largest value size of a phase, and the number of writes in one multi."""
        size = self.random.choice(SIZES)
        return size, min(500, 800_000 // size)

    def fill(self) -> bool:
        """Creates znodes until the server rejects them. Returns whether it accepted any."""
        (size, count), before = self.pick_sizes(), self.created
        while True:
            paths = [f"/n{self.created + k}" for k in range(count)]
            if not self.is_accepted([create(p, self.random.randrange(size)) for p in paths]):
                return self.created > before
            self.paths += paths
            self.created += count

    def resize_all(self) -> None:
        """Gives the znodes new sizes, until the server rejects that."""
        size, count = self.pick_sizes()
        for at in range(0, len(self.paths), count):
            paths = self.paths[at : at + count]
            if not self.is_accepted([resize(p, self.random.randrange(size)) for p in paths]):
                return

    def delete_most(self) -> None:
        self.random.shuffle(self.paths)
        kept = int(len(self.paths) * self.random.choice((0.1, 0.3, 0.5)))
        for at in range(kept, len(self.paths), 500):
            assert self.is_accepted([delete(path) for path in self.paths[at : at + 500]])
        del self.paths[kept:]


def fresh_memory_mib(server: Server, copy: Server) -> float:
    """Starts `copy` from a snapshot of the data of `server`, and returns its memory."""
    while True:
        shutil.rmtree(copy.home / "data")
        with contextlib.suppress(shutil.Error):  # A purge has removed a file.
            shutil.copytree(server.files, copy.files, ignore=shutil.ignore_patterns("identity"))
            break
    config = copy.home / "zoo.cfg"
    config.write_text(config.read_text() + "snapCount=2\n")
    copy.restart()
    before = (copy.home / "log").read_text().count("Snapshot taken")
    with wire.Raw(copy.host) as client:
        while (copy.home / "log").read_text().count("Snapshot taken") == before:
            client.set("/", b"")
            time.sleep(0.2)
    copy.restart()
    memory = copy.memory_mib()
    copy.stop()
    return memory


def run(options: argparse.Namespace, home: pathlib.Path) -> list[str]:
    limit, failures = options.limit_mib * MIB, []
    server = Server(home, 1, 1, "forceSync=no\nautopurge.purgeInterval=5s\n")
    copy = Server(home, 2, 1, "forceSync=no\n")
    server.prefix = ["prlimit", f"--data={limit}"] if options.rlimit else cgroup_prefix(limit)
    server.restart()
    history = History(options.seed)
    print("round  znodes: full    kept   MiB: full  settled  fresh  ratio")
    for number in range(1, options.rounds + 1):
        history.client = wire.Raw(server.host, timeout_ms=40_000)
        if not history.fill():
            failures.append(f"round {number}: deleting made no room")
        full_znodes, full = len(history.paths), server.memory_mib()
        history.resize_all()
        history.delete_most()
        history.client.close()
        fresh = fresh_memory_mib(server, copy)
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        while server.memory_mib() > fresh * RATIO_MAX and time.monotonic() < deadline:
            time.sleep(0.5)
        settled = server.memory_mib()
        print(
            f"{number:5}{full_znodes:14}{len(history.paths):8}{full:12.0f}{settled:9.1f}"
            f"{fresh:7.1f}{settled / fresh:7.2f}",
            flush=True,
        )
        if settled > fresh * RATIO_MAX:
            failures.append(f"round {number}: {settled / fresh:.2f} times a fresh start")
    return failures
