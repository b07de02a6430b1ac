#!/usr/bin/env python3
"""Measures operations in round trips between three voters and an observer that are 200 ms apart.

  scripts/bench.d/round_trips.py [OPTIONS OF `zklab up`]

Each figure is the median of 7 measurements. The clients' links have no delay. Uses $ZKLAB, or the
zklab on the PATH.
"""

import json
import os
import pathlib
import statistics
import subprocess
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "interop.d"))
import wire

ZKLAB = [os.environ.get("ZKLAB", "zklab"), "-L", f"round-trips-{os.getpid()}"]
ROUND_TRIP_MS = 200
SAMPLES = 7
SESSION_TIMEOUT_MS = 40_000
ROLES = ("leader", "follower", "observer")


def connect(address: str, previous: wire.Raw | None = None) -> wire.Raw:
    """Opens a new session, or resumes that of `previous`."""
    host, port = address.rsplit(":", 1)
    session = (previous.session, previous.passwd) if previous else (0, bytes(16))
    return wire.Raw(host, SESSION_TIMEOUT_MS, *session, port=int(port))


def measure(operation: str, address: str, old_address: str) -> float:
    """Returns the round trips of one operation. A session moves from `old_address`."""
    client = connect(old_address if operation.startswith("move") else address)
    begin = time.monotonic()

    if operation == "write":
        client.set("/", b"")
    elif operation == "sync":
        client.sync("/")
    else:
        if operation == "move, closed":
            client.sock.close()
        connect(address, client).get("/")
    return (time.monotonic() - begin) * 1000 / ROUND_TRIP_MS


def main() -> None:
    up = [*ZKLAB, "--json", "up", "--nodes", "3", "--observers", "1", "--owner", str(os.getpid())]
    nodes = json.loads(subprocess.check_output([*up, *sys.argv[1:]]))["nodes"]
    delay = ["--delay", f"{ROUND_TRIP_MS // 2}ms"]
    subprocess.run([*ZKLAB, "-q", "link", "set", "n1", "n2", "n3", *delay], check=True)
    addresses = {role: [node["addr"] for node in nodes if node["role"] == role] for role in ROLES}

    # The servers' TCP connections must first adapt to the new delay.
    for role in ROLES * SAMPLES:
        measure("write", addresses[role][0], addresses[role][0])

    print(" " * 14 + "".join(f"{role:>10}" for role in ROLES))
    for operation in ("write", "sync", "move, closed", "move, open"):
        row = f"{operation:<14}"
        for role in ROLES:
            samples = [measure(operation, addresses[role][0], addresses["follower"][1]) for _ in range(SAMPLES)]
            row += f"{statistics.median(samples):>10.1f}"
        print(row, flush=True)


if __name__ == "__main__":
    main()
