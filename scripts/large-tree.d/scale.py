"""Reports memory, restart time, and the time for an empty follower to join under writes.

The tree is written as a snapshot file, which costs far less than creating its znodes. Paths have
about 50 bytes and values 50. The run needs about 650 bytes of memory and of disk for each znode.
With --replay, it also times the restart after the longest log that the default schedule allows.
"""

import argparse
import os
import pathlib
import random
import signal
import struct
import threading
import time
import zlib

import wire
from processes import MIB, Server, resize

CHILDREN = 1000
VALUE_BYTES = 50
SNAPSHOT = "snapshot.100000001"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--znodes", type=int, default=20_000_000)
    parser.add_argument("--rate", type=int, default=2000, help="writes per second during the join")
    parser.add_argument("--replay", action="store_true", help="also time the slowest restart")


def random_path(znodes: int) -> str:
    parent, child = divmod(random.randrange(znodes), CHILDREN)
    return f"/table-{parent:010}/part-{child:027}"


def write_snapshot(path: pathlib.Path, znodes: int) -> None:
    stat = struct.pack(">qqqqqiiiqq", -1, 1, 1, 1000, 1000, 0, 0, 0, 0, 1)

    def record(name: str, size: int = 0) -> bytes:
        return bytes(wire.ustring(name) + wire.buffer(bytes(size)) + stat)

    header = b"ZKSN" + struct.pack(">iqii", 2, -1, 0, 0)
    header += b"".join(map(record, ("", "/zookeeper", "/zookeeper/config", "/zookeeper/quota")))
    marker = "#" * 10
    subtree = record(f"/table-{marker}") + b"".join(
        record(f"/table-{marker}/part-{child:027}", VALUE_BYTES) for child in range(CHILDREN)
    )
    with path.open("wb") as file:
        file.write(header)
        checksum = zlib.adler32(header)
        for parent in range(znodes // CHILDREN):
            block = subtree.replace(marker.encode(), b"%010d" % parent)
            file.write(block)
            checksum = zlib.adler32(block, checksum)
        end = wire.ustring("/")
        file.write(end + wire.i64(zlib.adler32(end, checksum)) + end)


def write_steadily(server: Server, znodes: int, rate: int, stop: threading.Event) -> None:
    with wire.Raw(server.host, timeout_ms=40_000) as client:
        due = time.monotonic()
        while not stop.wait(max(0, due - time.monotonic())):
            write_pipelined(client, znodes, 20)
            due += 20 / rate


def write_pipelined(client: wire.Raw, znodes: int, count: int) -> None:
    """Overwrites random znodes, each in a transaction of its own."""
    frames = []
    for _ in range(count):
        client.xid += 1
        kind, body = resize(random_path(znodes), VALUE_BYTES)
        frames.append(wire.buffer(wire.i32(client.xid) + wire.i32(kind) + body))
    client.sock.sendall(b"".join(frames))
    # A response has a length, a header and a Stat.
    responses = client.recv_exact(count * (4 + 16 + 68))
    assert responses[-72:-68] == wire.i32(0), "a write failed"


def time_slowest_restart(server: Server, znodes: int, snapshot_bytes: int) -> None:
    """Logs 60 % of the snapshot's size, at which the next snapshot is due at the latest.

    Each time is the best of 3 restarts.
    """
    loading = min(server.restart() for _ in range(3))
    txn_bytes = 13 + 32 + len(resize(random_path(znodes), VALUE_BYTES)[1]) + 12
    batches = snapshot_bytes * 6 // 10 // txn_bytes // 500
    with wire.Raw(server.host, timeout_ms=40_000) as client:
        for _ in range(batches):
            write_pipelined(client, znodes, 500)
    replaying = min(server.restart(signal.SIGKILL) for _ in range(3))
    print(f"standalone restart: {loading:.2f} s from the snapshot alone, {replaying:.2f} s with")
    print(f"{batches * 500} transactions after it ({replaying / loading:.1f} times as long)")


def run(options: argparse.Namespace, home: pathlib.Path) -> list[str]:
    znodes = options.znodes // CHILDREN * CHILDREN
    write_snapshot(home / SNAPSHOT, znodes)
    size = (home / SNAPSHOT).stat().st_size
    print(f"{znodes} znodes, snapshot of {size / MIB:.0f} MiB", flush=True)
    if options.replay:
        alone = Server(home, 9, 1, "forceSync=no\nsnapCount=2000000000\nsnapSizeLimitInKb=0\n")
        os.link(home / SNAPSHOT, alone.files / SNAPSHOT)
        time_slowest_restart(alone, znodes, size)
        alone.stop()
    empty, follower, leader = (Server(home, number, 3) for number in (1, 2, 3))
    for server in (follower, leader):
        os.link(home / SNAPSHOT, server.files / SNAPSHOT)
        for name in ("acceptedEpoch", "currentEpoch"):
            (server.files / name).write_text("1")
        server.start()
    for server in (follower, leader):
        server.await_serving()
    if leader.metric("server_state") != "leader":
        follower, leader = leader, follower
    memory = leader.memory_mib()
    print(f"memory: {memory:.0f} MiB, {memory * MIB / znodes:.0f} bytes per znode", flush=True)
    stop = threading.Event()
    arguments = (leader, znodes, options.rate, stop)
    writer = threading.Thread(target=write_steadily, args=arguments, daemon=True)
    writer.start()
    print(f"an empty follower joins under {options.rate} writes/s: {empty.restart():.1f} s")
    print(f"a follower restarts after SIGKILL: {follower.restart(signal.SIGKILL):.1f} s")
    failures = [] if writer.is_alive() else ["the writer was interrupted"]
    stop.set()
    writer.join()
    digests = set()
    for server in (empty, follower, leader):
        with wire.Raw(server.host) as client:
            client.sync()
            digests.add(server.metric("tree_digest"))
    print("memory at the end:", *(f"{s.memory_mib():.0f} MiB" for s in (empty, follower, leader)))
    return failures + ([] if len(digests) == 1 else ["the trees differ"])
