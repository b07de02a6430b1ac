"""The faults that scripts/checks/accounts injects, each with what must follow from it."""

import itertools
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from clients import Address
from observers import Observers

LAB_NUMBERS = itertools.count(1)


@dataclass
class Action:
    """One command, which took effect between `begin` and `end`."""

    line: str
    begin: float
    end: float
    ends_quorum: bool = False
    # The servers that have to catch up afterwards.
    returning: list[str] = field(default_factory=list)
    # Whether the lab can only observe the effect, so that its time is exact to a heartbeat.
    is_observed: bool = False
    # Whether writes stop until the next heal, with or without an outage.
    stops_writes: bool = False
    # Whether the quorum ends only when the servers give up.
    is_indirect: bool = False
    # Whether nothing may be listed under the command.
    is_harmless: bool = False


class Lab:
    def __init__(self, program: str, server_program: str, directory: str) -> None:
        self.server_program = server_program
        self.command = [program, "-L", f"accounts-{os.getpid()}-{next(LAB_NUMBERS)}"]
        self.directory = directory
        self.actions: list[Action] = []
        # A harmless command that follows each fault at once.
        self.distraction: str | None = None
        self.problems: list[str] = []

    def text(self, line: str) -> str:
        done = subprocess.run([*self.command, *line.split()], cwd=self.directory, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"error: zklab {line}: {done.stdout}{done.stderr}")
        return done.stdout

    def run(self, line: str) -> Any:
        return json.loads(self.text(f"--json {line}").splitlines()[-1])

    def act(self, line: str, perform: Callable[[], object] | None = None, **expected: Any) -> None:
        """Runs a command of zklab, or else `perform`. `expected` has the other fields of the action."""
        begin = time.monotonic()
        if perform:
            perform()
        else:
            self.run(line)
        action = Action(line, begin, time.monotonic(), **expected)
        self.actions.append(action)

        if self.distraction and (action.ends_quorum or action.stops_writes):
            self.act(self.distraction, is_harmless=True)

    def pid(self, node: str) -> int:
        return int(next(status["pid"] for status in self.run("status")["nodes"] if status["id"] == node))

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


def cut_off_clients(lab: Lab, observers: Observers, rng: random.Random) -> None:
    node = roles(observers, rng)[1][0]
    lab.act(f"isolate {node} --clients include")
    hold(rng)
    # This script's own poller is cut off too, so it cannot time the catch-up.
    lab.act("heal")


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


def degrade_leader(lab: Lab, observers: Observers, rng: random.Random) -> None:
    """Leaves the leader's links up, but lets hardly anything through in time."""
    leader, _ = roles(observers, rng)
    setting = rng.choice(["--loss 99.9%", "--delay 20s"])
    lab.act(f"link set {leader} {setting}", ends_quorum=True, is_observed=True, is_indirect=True)
    observers.wait_until(lambda: observers.leader() not in (leader, None), "another leader")
    observers.wait_for_writes(5)
    lab.act("heal", returning=[leader])


def narrow_leader(lab: Lab, observers: Observers, rng: random.Random) -> None:
    """Fills the leader's links with one write, behind which the heartbeats wait."""
    leader, _ = roles(observers, rng)
    observers.value = rng.randbytes(50_000)
    observers.wait_for_writes(2)
    lab.act(f"throttle {leader} 8kbit", stops_writes=True, is_observed=True)
    observers.wait_until(lambda: observers.leader() not in (leader, None), "another leader")
    observers.value = b"small"
    observers.wait_for_writes(5)
    lab.act("heal", returning=[leader])


def hang_disks(lab: Lab, observers: Observers, rng: random.Random) -> None:
    followers = " ".join(roles(observers, rng)[1])
    lab.act(f"disk {followers} --slow-fsync 60m", stops_writes=True, is_observed=True)
    time.sleep(1.2)

    account = lab.run("report")["account"]
    if account["has_waits"] and not account["pending_waits"]:
        lab.problems.append("no write has succeeded for a second, but the account has no pending wait")
    lab.act("heal")


def signal_leader(lab: Lab, observers: Observers, rng: random.Random) -> None:
    """Suspends or kills the leader without the lab's help."""
    leader, _ = roles(observers, rng)
    pid = lab.pid(leader)
    number = rng.choice([signal.SIGSTOP, signal.SIGKILL])
    lab.act(f"{number.name} to {leader}", lambda: os.kill(pid, number), ends_quorum=True, is_observed=True)

    if number == signal.SIGKILL:
        observers.wait_for_writes(5)
        lab.act(f"start {leader}", returning=[leader])
    else:
        time.sleep(rng.choice([0.5, 4]))
        lab.act(f"resume {leader} with SIGCONT", lambda: os.kill(pid, signal.SIGCONT), is_observed=True)


def transfer_leadership(lab: Lab, observers: Observers, rng: random.Random) -> None:
    leader, _ = roles(observers, rng)
    command = [lab.server_program, "step-down", str(Path(lab.directory, "data", leader, "zoo.cfg"))]
    lab.act(f"transfer from {leader}", lambda: subprocess.run(command, capture_output=True, check=True), ends_quorum=True)


Episode = Callable[[Lab, Observers, random.Random], None]
EPISODES: list[Episode] = [kill_leader, kill_follower, kill_all, pause_leader, pause_followers, hang_disks, signal_leader]
NETWORK_EPISODES: list[Episode] = [isolate_leader, isolate_follower, cut_off_clients, split_all, lag_behind_a_slow_link, degrade_leader, narrow_leader]
ZKD_EPISODES: list[Episode] = [transfer_leadership]
