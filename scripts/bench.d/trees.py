"""Measures what a large tree costs a standalone server, for scripts/bench.

For each size: the write throughput relative to an empty tree, the snapshot bytes for each byte of
transaction log, the time of a restart after SIGKILL, and the resident memory after deleting 90 % of
the znodes at random, beside that of a server that has only created the rest.

Usage: trees.py ZKLAB SERVER...   where a server is what `zklab up --server` accepts
TREE_ZNODES and TREE_SECONDS replace the sizes and the duration of each measurement.
"""

import contextlib
import json
import os
import pathlib
import random
import re
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator

SCRIPTS = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(SCRIPTS / "interop.d"), str(SCRIPTS / "large-tree.d")]
import wire
from processes import commit, create, delete

SIZES = [int(size) for size in os.environ.get("TREE_ZNODES", "500000 5000000").split()]
# Long enough for several snapshots of the largest tree.
SECONDS = float(os.environ.get("TREE_SECONDS", "30"))
CHILDREN = 1000


class Node:
    """The only node of a lab."""

    def __init__(self, lab: list[str]) -> None:
        self.lab, self.zklab = lab, lab[0]
        self.address = self.status("addr")
        self.host, port = self.address.split(":")
        self.port = int(port)
        conf = wire.four_letter(self.host, "conf", self.port)
        self.dirs = {pathlib.Path(d) for d in re.findall(r"data(?:Log)?Dir=(.*)", conf)}

    def status(self, field: str) -> str:
        report = subprocess.check_output([*self.lab, "--json", "status"])
        return str(json.loads(report)["nodes"][0][field])

    def measure_restart(self) -> float:
        """Returns the seconds from SIGKILL until the server accepts a session again."""
        began = time.monotonic()
        # This command's own wait can be too short for a large tree.
        subprocess.run([*self.lab, "-q", "restart", "--hard", "n1"], check=False)
        subprocess.run([*self.lab, "-q", "wait", "--for", "10m"], check=True)
        return time.monotonic() - began

    def write(self, operations: Iterable[tuple[int, bytes]]) -> None:
        with wire.Raw(self.host, 40_000, port=self.port) as client:
            batch = []
            for operation in operations:
                batch.append(operation)
                if len(batch) == 1000:
                    assert commit(client, batch) == 0
                    batch.clear()
            assert commit(client, batch) == 0

    def fill(self, znodes: int, numbers: Iterable[int]) -> None:
        self.write(create(f"/p{parent}", 0) for parent in range(znodes // CHILDREN))
        self.write(create(path_of(number), 50) for number in numbers)

    def disk_bytes(self, prefix: str) -> int:
        """Returns the size of the files without their sparse preallocation."""
        files = (file for directory in self.dirs for file in directory.glob(prefix + "*"))
        return sum(file.stat().st_blocks * 512 for file in files)

    def measure_writes(self) -> tuple[float, float]:
        """Returns the writes per second, and the snapshot bytes for each byte of log."""
        snapshots, logs = self.disk_bytes("snapshot."), self.disk_bytes("log.")
        load = ["--clients", "32", "--depth", "16", "--for", f"{SECONDS}s"]
        load += ["--warm-up", f"{SECONDS / 2}s", "--servers", self.address]
        command = [self.zklab, "--json", "bench", "write", *load]
        report = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout
        rate = float(re.findall(r'"rate":([0-9.]+)', report)[0])
        return rate, (self.disk_bytes("snapshot.") - snapshots) / (self.disk_bytes("log.") - logs)

    def settled_mib(self) -> float:
        time.sleep(SECONDS / 3)
        status = pathlib.Path(f"/proc/{self.status('pid')}/status").read_text()
        return int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) / 1024


def path_of(number: int) -> str:
    return f"/p{number // CHILDREN}/part-{number:020}"


@contextlib.contextmanager
def standalone(zklab: str, server: str) -> Iterator[Node]:
    lab = [zklab, "-L", f"trees-{os.getpid()}"]
    options = ["--nodes", "1", "--net", "loopback", "--data", "disk", "--server", server]
    subprocess.run([*lab, "-q", "up", *options], check=True)
    try:
        yield Node(lab)
    finally:
        subprocess.run([*lab, "-q", "down"], check=False)


def measure(zklab: str, server: str) -> None:
    name = "Apache" if server.startswith("apache") else "zkd"
    with standalone(zklab, server) as node:
        node.measure_writes()  # Warms the server up.
        empty_rate, _ = node.measure_writes()
    print(f"{0:>9,} znodes {name:<7} {empty_rate:>9,.0f} writes/s", flush=True)
    for znodes in SIZES:
        numbers = list(range(znodes))
        random.Random(1).shuffle(numbers)
        with standalone(zklab, server) as node:
            node.fill(znodes, range(znodes))
            rate, amplification = node.measure_writes()
            restart_s = node.measure_restart()
            node.write(delete(path_of(number)) for number in numbers[znodes // 10 :])
            churned = node.settled_mib()
        with standalone(zklab, server) as node:
            node.fill(znodes, numbers[: znodes // 10])
            fresh = node.settled_mib()
        print(
            f"{znodes:>9,} znodes {name:<7} {rate:>9,.0f} writes/s ({rate / empty_rate:.0%}), "
            f"{amplification:.2f} snapshot bytes per log byte, restart in {restart_s:.1f} s, "
            f"{churned:.0f} MiB after deleting 90 % ({churned / fresh:.2f} times {fresh:.0f} MiB)",
            flush=True,
        )


if __name__ == "__main__":
    for each in sys.argv[2:]:
        measure(sys.argv[1], each)
