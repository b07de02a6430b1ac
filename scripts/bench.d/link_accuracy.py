#!/usr/bin/env python3
"""Compares the rate and the delay of a lab's links with their settings.

  scripts/bench.d/link_accuracy.py [OPTIONS OF `zklab up`]

A TCP client in n1 measures the payload rate from n2 for 3 s, after 1 s of warm-up, and the median
of 21 round trips. Uses $ZKLAB, or the zklab on the PATH.
"""

import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import time

ZKLAB = [os.environ.get("ZKLAB", "zklab"), "-L", f"accuracy-{os.getpid()}"]
PORT = 5101
RATES_KBIT = (64, 1000, 10_000, 100_000)
DELAYS_MS = (2, 20, 100)


def serve(host: str) -> None:
    """Echoes each `p` of one connection, and responds to anything else with an endless stream."""
    with socket.create_server((host, PORT)) as listener, contextlib.suppress(ConnectionError):
        print(flush=True)
        client = listener.accept()[0]
        while (request := client.recv(1)) == b"p":
            client.sendall(request)
        while request:
            client.sendall(bytes(1 << 16))


def rate_kbit(server: socket.socket) -> float:
    server.sendall(b"s")
    for seconds in (1, 3):
        begin, count = time.monotonic(), 0
        while time.monotonic() < begin + seconds:
            count += len(server.recv(1 << 20))
    return count * 8 / 1000 / (time.monotonic() - begin)


def delay_ms(server: socket.socket) -> float:
    begin = time.monotonic()
    server.sendall(b"p")
    server.recv(1)
    return (time.monotonic() - begin) * 1000 / 2


def measure(host: str, option: str, wanted: int, unit: str) -> None:
    setting = [f"--{option}", f"{wanted}{unit}"]
    subprocess.run([*ZKLAB, "-q", "link", "set", "n1:n2", *setting], check=True)
    script = ["--", sys.executable, __file__]
    command = [*ZKLAB, "exec", "n2", *script, "serve", host]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        assert server.stdout
        server.stdout.readline()
        found = float(subprocess.check_output([*ZKLAB, "exec", "n1", *script, option, host]))
    subprocess.run([*ZKLAB, "-q", "heal"], check=True)
    print(f"{' '.join(setting):<20}{found:>10.2f} {unit:<5}{found / wanted - 1:+.1%}", flush=True)


def main() -> None:
    match sys.argv[1:]:
        case ["serve", host]:
            serve(host)
        case ["rate", host]:
            print(rate_kbit(socket.create_connection((host, PORT))))
        case ["delay", host]:
            server = socket.create_connection((host, PORT))
            print(statistics.median(delay_ms(server) for _ in range(21)))
        case options:
            up = [*ZKLAB, "--json", "up", "--owner", str(os.getpid()), *options]
            host = json.loads(subprocess.check_output(up))["nodes"][1]["addr"].split(":")[0]
            for rate in RATES_KBIT:
                measure(host, "rate", rate, "kbit")
            for delay in DELAYS_MS:
                measure(host, "delay", delay, "ms")


if __name__ == "__main__":
    main()
