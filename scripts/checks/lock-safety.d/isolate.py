"""Isolates the server of lock holders, and counts how often a lock has two holders.

In each isolation, twelve holders are connected to one server: kazoo's Lock and Curator's
LeaderLatch, busy and idle, with sessions of 4, 10 and 30 s. Each has a rival on the other servers.
The server is cut off from its peers, but not from its clients, until every rival has the lock. The
margin is the time from the holder learning that it is disconnected to the rival acquiring the lock.
A deposed leader is first replaced during a short cut, and isolated while or just after it rejoins.
Exits with 1 if a margin is negative.
"""

import argparse
import contextlib
import itertools
import json
import logging
import os
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient, KazooState

FAULTS = ("follower", "to leader", "deposed leader", "from leader", "leader")


@dataclass(frozen=True, order=True)
class Variant:
    library: str
    timeout_s: int
    is_busy: bool


VARIANTS = [Variant(*row) for row in itertools.product(("kazoo", "curator"), (4, 10, 30), (False, True))]


class Contender:
    """A client that wants a lock, with the times at which it first acquired and lost it."""

    def __init__(self) -> None:
        self.times: dict[str, float] = {}
        self.stop: Callable[[], None] = lambda: None


def start_kazoo(hosts: str, variant: Variant, path: str) -> Contender:
    contender = Contender()
    retry = {"max_tries": -1, "max_delay": 0.5}
    client = KazooClient(hosts, timeout=variant.timeout_s, connection_retry=retry)
    stopped = threading.Event()

    def on_state(state: str) -> None:
        if state != KazooState.CONNECTED and "acquired" in contender.times:
            contender.times.setdefault("lost", time.monotonic())

    def run() -> None:
        client.add_listener(on_state)
        client.start(timeout=60)
        while "acquired" not in contender.times and not stopped.is_set():
            # A rival's own session may expire while the ensemble has no leader.
            with contextlib.suppress(Exception):
                if client.Lock(path).acquire():
                    contender.times["acquired"] = time.monotonic()
            stopped.wait(0.05)
        while variant.is_busy and "lost" not in contender.times and not stopped.wait(0.2):
            client.exists_async(path)

    def stop() -> None:
        stopped.set()
        client.stop()
        client.close()

    contender.stop = stop
    threading.Thread(target=run, daemon=True).start()
    return contender


class Curator:
    """One JVM that runs all LeaderLatch contenders."""

    def __init__(self) -> None:
        command = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"]
        command += ["-cp", os.environ["CLASSPATH"], str(Path(__file__).with_name("Latches.java"))]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.contenders: list[Contender] = []
        self.lock = threading.RLock()
        threading.Thread(target=self.read_events, daemon=True).start()

    def start(self, hosts: str, variant: Variant, path: str) -> Contender:
        contender = Contender()
        with self.lock:
            number = len(self.contenders)
            self.contenders.append(contender)
            self.send(f"start {number} {hosts} {variant.timeout_s * 1000} {variant.is_busy} {path}")
        contender.stop = lambda: self.send(f"stop {number}")
        return contender

    def send(self, line: str) -> None:
        with self.lock:
            print(line, file=self.process.stdin, flush=True)

    def read_events(self) -> None:
        for line in self.process.stdout or ():
            number, event, nanos = line.split()
            self.contenders[int(number)].times.setdefault(event, int(nanos) / 1e9)


def wait_for(event: str, contenders: Iterable[Contender]) -> None:
    deadline = time.monotonic() + 120
    for contender in contenders:
        while event not in contender.times:
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out waiting until every contender has {event} its lock")
            time.sleep(0.1)


def zklab(lab: str, *arguments: str) -> Any:
    command = [os.environ["ZKLAB"], "--lab", lab, "--json", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} failed: {done.stdout}{done.stderr}")
    return json.loads(done.stdout.splitlines()[-1])


def server_log(lab: str, node: str) -> str:
    """Returns the end of a server's log, which shows whether the server closed a connection."""
    command = [os.environ["ZKLAB"], "--lab", lab, "logs", node]
    lines = subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()
    return "\n".join(lines[-40:])


def isolate(lab: str, number: int, curator: Curator) -> dict[Variant, float]:
    """Runs one isolation and returns the margin of each variant, in seconds."""
    status, fault = zklab(lab, "status"), FAULTS[number % len(FAULTS)]
    addresses = {node["id"]: node["addr"] for node in status["nodes"]}
    leader = status["leader"]
    victim = leader if fault in ("leader", "deposed leader") else min(addresses.keys() - {leader})

    def contenders(hosts: str) -> list[Contender]:
        starters = {"kazoo": start_kazoo, "curator": curator.start}
        return [starters[v.library](hosts, v, f"/lock-{number}-{n}") for n, v in enumerate(VARIANTS)]

    holders = contenders(addresses.pop(victim))
    wait_for("acquired", holders)
    rivals = contenders(",".join(addresses.values()))
    # Spread the isolations over the phases of the clients' pings.
    time.sleep(2 + number * 0.37 % 10)
    if early := [variant for variant, holder in zip(VARIANTS, holders) if "lost" in holder.times]:
        log = server_log(lab, victim)
        raise RuntimeError(f"{early} lost the connection to the healthy ensemble {lab}:\n{log}")
    if fault == "deposed leader":
        zklab(lab, "partition", "isolate", victim, "--clients", "exclude", "--for", "2s", "--wait")
        time.sleep(number * 0.13 % 1)
    one_way = {"to leader": f"{victim}>{leader}", "from leader": f"{leader}>{victim}"}
    kind = ["one-way", one_way[fault]] if fault in one_way else ["isolate", victim]
    zklab(lab, "partition", *kind, "--clients", "exclude")
    wait_for("acquired", rivals)
    wait_for("lost", holders)
    margins = [r.times["acquired"] - h.times["lost"] for h, r in zip(holders, rivals)]
    if min(margins) < 0:
        print(f"isolation {number} had two holders:\n{server_log(lab, victim)}", flush=True)
    zklab(lab, "heal")
    zklab(lab, "wait", "--all", "--for", "60s")
    for contender in holders + rivals:
        contender.stop()
    print(f"isolation {number} ({fault}): smallest margin {min(margins):.2f} s", flush=True)
    return dict(zip(VARIANTS, margins))


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/checks/lock-safety", description=__doc__)
    parser.add_argument("--isolations", type=int, default=100, help="default: 100")
    parser.add_argument("--labs", type=int, default=10, help="ensembles that run at a time; default: 10")
    parser.add_argument("--server", help="as for `zklab up`: a zkd binary, apache or apache:DIR")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    curator = Curator()
    margins: dict[Variant, list[float]] = defaultdict(list)

    def run_lab(first: int) -> None:
        # Clients that all start at once would stall each other for longer than a short session.
        time.sleep(2 * first)
        lab = f"locks-{os.getpid()}-{first}"
        server = ["--server", options.server] if options.server else []
        zklab(lab, "up", "--nodes", "3", "--net", "auto", "--timeout", "120s", *server)
        try:
            for number in range(first, options.isolations, options.labs):
                for variant, margin in isolate(lab, number, curator).items():
                    margins[variant].append(margin)
        finally:
            zklab(lab, "down")

    with ThreadPoolExecutor(options.labs) as pool:
        labs = [pool.submit(run_lab, first) for first in range(options.labs)]
    print("library  session  client  isolations  two holders  smallest margin")
    for variant, values in sorted(margins.items()):
        print(
            f"{variant.library:7}  {variant.timeout_s:5} s  {'busy' if variant.is_busy else 'idle':6}"
            f"  {len(values):10}  {sum(value < 0 for value in values):11}  {min(values):13.2f} s"
        )
    for lab in labs:
        lab.result()
    return int(any(value < 0 for values in margins.values() for value in values))


if __name__ == "__main__":
    sys.exit(main())
