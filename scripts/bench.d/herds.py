"""Measures herds of watchers and repeated child lists on standalone servers, for scripts/bench.

Usage: herds.py ZKLAB SERVER...   where a server is what `zklab up --server` accepts
"""

import contextlib
import json
import multiprocessing
import os
import pathlib
import re
import resource
import selectors
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "interop.d"))
import wire

VALUE_BYTES = 1_000_000
# The clients send no pings, so their sessions must last for a whole case.
SESSION_TIMEOUT_MS = 600_000
STALL_TIMEOUT_S = 40
WARM_UP_S = 10 * float(os.environ.get("WARM_UP_FACTOR", "1"))


@contextlib.contextmanager
def standalone(zklab: str, server: str) -> Iterator[tuple[str, int]]:
    """Runs a lab of one node, and yields the node's host and process id."""
    lab = [zklab, "-L", f"herds-{os.getpid()}"]
    options = ["--nodes", "1", "--net", "loopback", "--data", "tmpfs", "--set", "maxClientCnxns=0"]
    options += ["--set", f"maxSessionTimeout={SESSION_TIMEOUT_MS}"]
    subprocess.run([*lab, "-q", "up", *options, "--server", server], check=True)
    try:
        node = json.loads(subprocess.check_output([*lab, "--json", "status"]))["nodes"][0]
        yield node["addr"].split(":")[0], node["pid"]
    finally:
        subprocess.run([*lab, "-q", "down"], check=False)


def cpu_s(pid: int) -> float:
    return time.clock_gettime((~pid << 3) | 2)  # the process's CPU clock: clock_getcpuclockid(3)


def memory_mib(pid: int, field: str) -> float:
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(rf"{field}:\s+(\d+)", status)[0]) / 1024


@contextlib.contextmanager
def bystander(host: str) -> Iterator[Any]:
    """Sends small reads from another process, and yields their longest latency in ms as `.value`."""
    context = multiprocessing.get_context("fork")
    longest = context.Value("d", 0, lock=False)
    client = wire.Raw(host, SESSION_TIMEOUT_MS)

    def read() -> None:
        while True:
            began = time.monotonic()
            client.exists("/")
            longest.value = max(longest.value, (time.monotonic() - began) * 1000)
            client.log.clear()
            time.sleep(0.005)

    process = context.Process(target=read, daemon=True)
    process.start()
    try:
        yield longest
    finally:
        process.kill()
        process.join()


def discard_responses(clients: list[Any], size: int) -> int:
    """Receives `size` bytes on each connection, and returns the number of those that got all."""
    scratch, served = bytearray(size), 0
    with selectors.DefaultSelector() as waiting:
        for client in clients:
            waiting.register(client.sock, selectors.EVENT_READ, [client.sock, size])
        while waiting.get_map() and (ready := waiting.select(STALL_TIMEOUT_S)):
            for key, _ in ready:
                count = 0
                with contextlib.suppress(ConnectionError):
                    count = key.data[0].recv_into(scratch, key.data[1], socket.MSG_TRUNC)
                key.data[1] -= count
                served += key.data[1] == 0
                if count == 0 or key.data[1] == 0:
                    waiting.unregister(key.fileobj)
    return served


def watchers(host: str, pid: int, count: int) -> str:
    """Changes a large znode, which every watcher then reads. The first change is the warm-up."""
    writer = wire.Raw(host, SESSION_TIMEOUT_MS)
    writer.made("/state")
    clients = [wire.Raw(host, SESSION_TIMEOUT_MS) for _ in range(count)]
    for client in clients:
        client.get("/state", watch=True)
    idle_mib = memory_mib(pid, "VmRSS")
    pathlib.Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets VmHWM
    for _ in range(2):
        began, began_cpu = time.monotonic(), cpu_s(pid)
        writer.set("/state", os.urandom(VALUE_BYTES))
        for client in clients:
            client.event()
        with bystander(host) as longest:
            for client in clients:
                client.send(wire.GET_DATA, wire.ustring("/state") + wire.boolean(True))
            # The frame's length, its header, the value with its length, and the Stat.
            served = discard_responses(clients, 4 + 16 + 4 + VALUE_BYTES + 68)
        if served < count:
            break
    return (
        f"{served:,} served in {time.monotonic() - began:.1f} s, {cpu_s(pid) - began_cpu:.1f} s of "
        f"CPU, {memory_mib(pid, 'VmHWM') - idle_mib:.0f} MiB of extra memory; "
        f"a small read took up to {longest.value:.0f} ms"
    )


def lists(host: str, pid: int, count: int) -> str:
    """Lists the same children again and again."""
    client = wire.Raw(host, SESSION_TIMEOUT_MS)
    client.made("/queue")
    child = (wire.CREATE, wire.create_body("/queue/item-", bytes(100), flags=2))
    for _ in range(count // 500):
        client.multi([child] * 500)
    request = wire.ustring("/queue") + wire.boolean(False)
    for seconds in (WARM_UP_S, 3):
        end, began_cpu, done = time.monotonic() + seconds, cpu_s(pid), 0
        while time.monotonic() < end:
            assert client.call(wire.GET_CHILDREN2, request).body.startswith(wire.i32(count))
            client.log.clear()
            done += 1
    return f"{(cpu_s(pid) - began_cpu) / done * 1000:.3f} ms of CPU for each list"


def main() -> None:
    zklab, *servers = sys.argv[1:]
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for title, case, counts in (
        ("watchers read 1 MB", watchers, (1_000, 10_000)),
        ("children are listed", lists, (2_000, 20_000)),
    ):
        for count in counts:
            for server in servers:
                with standalone(zklab, server) as (host, pid):
                    try:
                        result = case(host, pid, count)
                    except (wire.Closed, OSError) as error:
                        result = f"failed: {error}"
                name = "Apache" if server.startswith("apache") else "zkd"
                print(f"{count:>6,} {title:<20} {name:<7} {result}", flush=True)


if __name__ == "__main__":
    main()
