"""The faults that scripts/accounts injects, each with what must follow from it."""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from observers import Address, Observers


@dataclass
class Action:
    """One command, which took effect between `begin` and `end`."""

    line: str
    begin: float
    end: float
    ends_quorum: bool = False
    # The servers that have to catch up afterwards.
    returning: list[str] = field(default_factory=list)


class Lab:
    def __init__(self, program: str, directory: str) -> None:
        self.command = [program, "-L", f"accounts-{os.getpid()}", "--json"]
        self.directory = directory
        self.actions: list[Action] = []

    def run(self, line: str) -> Any:
        done = subprocess.run([*self.command, *line.split()], cwd=self.directory, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"error: zklab {line}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout.splitlines()[-1])

    def act(self, line: str, ends_quorum: bool = False, returning: list[str] | None = None) -> None:
        begin = time.monotonic()
        self.run(line)
        self.actions.append(Action(line, begin, time.monotonic(), ends_quorum, returning or []))

    def addresses(self) -> dict[str, Address]:
        parts = {node["id"]: node["addr"].rsplit(":", 1) for node in self.run("status")["nodes"]}
        return {node: (host, int(port)) for node, (host, port) in parts.items()}

    def start_time(self) -> float:
        """Returns when the lab started. Each estimate is late by the time that the command takes to exit."""
        estimates = []
        for _ in range(5):
            uptime = self.run("status")["up_ms"] / 1000
            estimates.append(time.monotonic() - uptime)
        return float(min(estimates))


def roles(observers: Observers, rng: random.Random) -> tuple[str, list[str]]:
    """Returns the leader, and the followers in a random order."""
    leader = observers.leader()
    assert leader
    followers = [node for node in observers.addresses if node != leader]
    rng.shuffle(followers)
    return leader, followers


def hold(rng: random.Random) -> None:
    """Keeps a fault for much less or much more than the servers' timeouts."""
    time.sleep(rng.choice([0.2, 4]))


def kill_leader(lab: Lab, observers: Observers, rng: random.Random) -> None:
    leader, _ = roles(observers, rng)
    lab.act(f"{rng.choice(['kill', 'stop'])} {leader}", ends_quorum=True)
    observers.wait_for_writes(5)
    lab.act(f"start {leader}", returning=[leader])


def kill_follower(lab: Lab, observers: Observers, rng: random.Random) -> None:
    node = roles(observers, rng)[1][0]
    lab.act(f"kill {node}")
    observers.wait_for_writes(10)
    lab.act(f"start {node}", returning=[node])


def kill_all(lab: Lab, observers: Observers, rng: random.Random) -> None:
    lab.act("kill all", ends_quorum=True)
    lab.act("start all")


def pause_leader(lab: Lab, observers: Observers, rng: random.Random) -> None:
    leader, _ = roles(observers, rng)
    lab.act(f"pause {leader}", ends_quorum=True)
    observers.wait_for_writes(5)
    lab.act(f"resume {leader}", returning=[leader])


def pause_followers(lab: Lab, observers: Observers, rng: random.Random) -> None:
    followers = " ".join(roles(observers, rng)[1])
    lab.act(f"pause {followers}", ends_quorum=True)
    hold(rng)
    lab.act(f"resume {followers}")


def isolate_leader(lab: Lab, observers: Observers, rng: random.Random) -> None:
    leader, _ = roles(observers, rng)
    lab.act(f"isolate {leader}", ends_quorum=True)
    observers.wait_for_writes(5)
    lab.act("heal", returning=[leader])


def isolate_follower(lab: Lab, observers: Observers, rng: random.Random) -> None:
    node = roles(observers, rng)[1][0]
    lab.act(f"isolate {node}")
    hold(rng)
    lab.act("heal", returning=[node])


def split_all(lab: Lab, observers: Observers, rng: random.Random) -> None:
    lab.act("partition " + " ".join(observers.addresses), ends_quorum=True)
    hold(rng)
    lab.act("heal")


def lag_behind_a_slow_link(lab: Lab, observers: Observers, rng: random.Random) -> None:
    node = roles(observers, rng)[1][0]
    lab.act(f"throttle {node} 4mbit")
    lab.act(f"pause {node}")
    observers.value = rng.randbytes(50_000)
    observers.wait_for_writes(8)
    observers.value = b"small"
    lab.act(f"resume {node}", returning=[node])
    lab.run(f"wait {node}")


Episode = Callable[[Lab, Observers, random.Random], None]
EPISODES: list[Episode] = [kill_leader, kill_follower, kill_all, pause_leader, pause_followers]
NETWORK_EPISODES: list[Episode] = [isolate_leader, isolate_follower, split_all, lag_behind_a_slow_link]
