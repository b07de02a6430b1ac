"""Measures the memory and disk space that znodes, sessions and watches take.

Each row is the growth of a new standalone server's anonymous resident memory, divided by the number
of items. Names have 20 bytes and paths 32, and each parent has 1,000 children.
"""

import argparse
import contextlib
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator

import wire
from processes import MIB, Server, commit, create, resize

CHILDREN = 1000
EPHEMERAL = 1
SESSIONS = 5000
SESSION_TIMEOUT_MS = 3_600_000
SETTINGS = f"forceSync=no\nmaxSessionTimeout={SESSION_TIMEOUT_MS}\n"
# Time for the server to return freed memory to the system.
SETTLE_S = 3


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--count", type=int, default=250_000, help="znodes or watches for each row")


def connect(server: Server) -> wire.Raw:
    return wire.Raw(server.host, timeout_ms=SESSION_TIMEOUT_MS)


def families(count: int) -> Iterator[tuple[str, list[str]]]:
    """Yields the path of each parent with the paths of its children."""
    for number in range(count // CHILDREN):
        yield f"/{number:010}", [f"/{number:010}/{child:020}" for child in range(CHILDREN)]


@contextlib.contextmanager
def new_server(home: pathlib.Path) -> Iterator[Server]:
    server = Server(home, 1, 1, SETTINGS)
    server.restart()
    yield server
    server.stop(signal.SIGKILL)
    shutil.rmtree(server.home)


@contextlib.contextmanager
def print_growth(server: Server, item: str, count: int) -> Iterator[None]:
    before = server.memory_mib()
    yield
    time.sleep(SETTLE_S)
    print(f"{item}: {(server.memory_mib() - before) * MIB / count:.0f} bytes of memory", flush=True)


def measure_znodes(server: Server, count: int, size: int, flags: int) -> None:
    client = connect(server)
    with print_growth(server, f"{'ephemeral ' if flags else ''}znode with {size} bytes", count):
        for parent, paths in families(count):
            client.made(parent)
            # Two multis, so that each stays below jute.maxbuffer.
            for half in (paths[::2], paths[1::2]):
                error = commit(client, [create(path, size, flags) for path in half])
                assert not error, f"a create failed with error {error}"
    backup = [os.environ["ZKD"], "backup", str(server.home / "zoo.cfg"), str(server.home / "copy")]
    subprocess.run(backup, check=True, stdout=subprocess.DEVNULL)
    (snapshot,) = server.home.glob("copy/version-2/snapshot.*")
    print(f"  {snapshot.stat().st_size / count:.0f} bytes in a snapshot")


def measure_sessions(server: Server) -> None:
    with print_growth(server, "connected session", SESSIONS):
        clients = [connect(server) for _ in range(SESSIONS)]
        for client in clients:
            client.get("/")


def set_watches(client: wire.Raw, count: int) -> None:
    header = wire.i32(1) + wire.i32(wire.EXISTS)
    for _, paths in families(count):
        requests = (wire.buffer(header + wire.ustring(path) + b"\1") for path in paths)
        client.sock.sendall(b"".join(requests))
        # The response NoNode has only a length and a header.
        client.recv_exact(len(paths) * (4 + 16))


def measure_watches(server: Server, count: int) -> None:
    first, *others = (connect(server) for _ in range(5))
    with print_growth(server, "first watch on a path", count):
        set_watches(first, count)
    with print_growth(server, "further watch on that path", count * len(others)):
        for client in others:
            set_watches(client, count)
    assert int(server.metric("watch_count")) == count * (1 + len(others)), "watches are missing"


def measure_log(server: Server) -> None:
    client, path, writes = connect(server), "/" + "x" * 31, 1000
    client.made(path)
    for _ in range(writes):
        client.call(*resize(path, 100))
    # The file is preallocated with zeros.
    (log,) = server.files.glob("log.*")
    size = len(log.read_bytes().rstrip(b"\0"))
    print(f"setData with 100 bytes: {size / writes:.0f} bytes in the transaction log")


def run(options: argparse.Namespace, home: pathlib.Path) -> list[str]:
    count = max(options.count // CHILDREN, 1) * CHILDREN
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for size, flags in ((0, 0), (100, 0), (1000, 0), (100, EPHEMERAL)):
        with new_server(home) as server:
            measure_znodes(server, count, size, flags)
    with new_server(home) as server:
        measure_sessions(server)
    with new_server(home) as server:
        measure_watches(server, count)
    with new_server(home) as server:
        measure_log(server)
    return []
