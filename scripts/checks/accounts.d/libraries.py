"""Compares a lab's summary with the clock of a real client library, whose session is shorter than an outage.

Each sequence has one client, so the summary is about that client. The client prints a line `written NANOSECONDS SESSION`
for each acknowledged write, on the monotonic clock. Curator also prints `connected NANOSECONDS 0` when it has a session again.
"""

import contextlib
import os
import random
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from episodes import Lab

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "test.d"))
import downloads
import prerequisites

LIBRARIES = ["kazoo", "curator", "java-3.8", "java-3.10"]
SESSION_TIMEOUT_MS = 2000
# A client is suspended in each sequence whose seed is a multiple of this number, so that the lab can only give a lower bound.
SUSPENSION_PERIOD = 7
# The summary has three significant digits.
ROUNDING = 0.05
POLL_INTERVAL = 0.1


@dataclass
class LibraryResult:
    library: str
    problems: list[str] = field(default_factory=list)
    # The difference between the summary and the client's clock, unless the summary is a lower bound.
    difference: float | None = None
    # The time for which the client was connected without repeating its request, as far as the summary leaves it out.
    back_off: float = 0
    lost_session_count: int = 0


class ClientLog:
    """What a client has printed so far. Times are in seconds."""

    def __init__(self, path: Path) -> None:
        lines = [line.split() for line in path.read_text().split("\n")[:-1]]
        self.writes = [int(moment) / 1e9 for what, moment, _ in lines if what == "written"]
        self.connects = [int(moment) / 1e9 for what, moment, _ in lines if what == "connected"]
        self.sessions = list(dict.fromkeys(hex(int(session) % 2**64) for what, _, session in lines if what == "written"))

    def longest_wait(self) -> tuple[float, float]:
        """Returns the longest time between two writes, and its part until the client had a session again."""
        begin, end = max(pairwise(self.writes), key=lambda gap: gap[1] - gap[0])
        connected = max((moment for moment in self.connects if begin < moment < end), default=end)
        return end - begin, connected - begin


def prepare_commands(directory: str) -> dict[str, list[str]]:
    """Compiles the Java client into `directory`, and returns the command of each library."""
    prerequisites.require("python-packages", "jdk", "clients", "apache-3.10")
    options = ["-proc:none", "-nowarn", "-d", directory, "-cp", downloads.class_path("clients")]
    subprocess.run(["javac", *options, HERE / "LibraryClient.java"], check=True)

    def java(jars: str, client: str) -> list[str]:
        flags = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"]
        return ["java", *flags, "-cp", f"{directory}:{downloads.class_path(jars)}", "LibraryClient", client]

    return {
        "kazoo": [str(downloads.VENV / "bin/python"), str(HERE / "kazoo_client.py")],
        "curator": java("clients", "curator"),
        "java-3.8": java("clients", "apache"),
        "java-3.10": java("apache-3.10", "apache"),
    }


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(POLL_INTERVAL)


def wait_for_write(log: Path) -> None:
    begin = time.monotonic()
    wait_until(lambda: any(moment > begin for moment in ClientLog(log).writes[-1:]), "a write")


@contextlib.contextmanager
def host_client(lab: Lab, program: Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([program], env={**os.environ, "ZK_HOSTS": lab.run("env")["ZK_HOSTS"]}) as process:
        try:
            yield process
        finally:
            process.kill()


def draw_faults(rng: random.Random, is_application: bool) -> list[str]:
    """Returns a short fault, and an outage that outlasts the session."""
    short = ["kill leader --restart-after 300ms", "pause leader --for 300ms", "isolate leader --for 500ms"]
    long = ["kill all --restart-after", "kill majority --restart-after", "pause all --for", "partition n1 n2 n3 --for"]
    long.append("isolate app --for" if is_application else "cut clients:all --for")
    return [rng.choice(short), f"{rng.choice(long)} {SESSION_TIMEOUT_MS + rng.randrange(1500, 3500)}ms"]


def suspend_during_outage(lab: Lab, client: subprocess.Popen[bytes], log: Path) -> float:
    """Stops the client for good while it has no quorum. Returns for how long it had waited then."""
    lab.run("kill majority")
    time.sleep(SESSION_TIMEOUT_MS / 1000 + 1)
    client.send_signal(signal.SIGSTOP)

    # The server rejects an attempt that was in flight.
    time.sleep(POLL_INTERVAL)
    waited = time.monotonic() - ClientLog(log).writes[-1]

    lab.run("heal --wait")
    time.sleep(10)
    wait_until(lambda: not lab.run("report")["account"]["pending_waits"], "the lab to stop expecting the client")
    return waited


def read_summary(lab: Lab) -> tuple[str, float]:
    """Returns whether the clients waited "up to" or "at least", and the seconds."""
    text = " ".join(lab.text("report").split())
    found = re.search(r"clients waited (up to|at least) ([\d.]+) ([mµ]?s)", text)
    if not found:
        return "no time", 0
    return found[1], float(found[2]) * {"s": 1, "ms": 1e-3, "µs": 1e-6}[found[3]]


def compare_lower_bound(result: LibraryResult, summary: tuple[str, float], account: dict[str, Any], waited: float) -> None:
    bounds = [(wait["to_us"] - wait["from_us"]) / 1e6 for wait in account["waits"] if wait["is_lower_bound"]]
    if summary[0] != "at least" or not bounds:
        result.problems.append(f"the client never returned, but the summary says {summary}")
    if max(bounds, default=0) > waited or summary[1] > waited + ROUNDING:
        result.problems.append(f"the client waited {waited:.3f} s, but the lower bounds are {bounds}, and the summary says {summary}")


def compare_wait(result: LibraryResult, summary: tuple[str, float], log: ClientLog, tolerance: float) -> None:
    words, seconds = summary
    waited, until_connected = log.longest_wait()
    result.difference = abs(seconds - waited)
    if result.difference > tolerance and abs(seconds - until_connected) <= tolerance:
        result.difference = abs(seconds - until_connected)
        result.back_off = waited - until_connected

    if words != "up to" or result.difference > tolerance:
        result.problems.append(f"the client waited {waited:.3f} s, but the summary says {words} {seconds} s")


def run_library_sequence(seed: int, commands: dict[str, list[str]], new_lab: Callable[[str], Lab], options: str, tolerance: float) -> LibraryResult:
    """Runs the faults of one seed on a new lab, and compares its report with what the client has printed."""
    rng = random.Random(seed)
    result = LibraryResult(LIBRARIES[seed % len(LIBRARIES)])
    is_suspended = seed % SUSPENSION_PERIOD == 0
    is_application = not is_suspended and rng.random() < 0.4
    faults = [] if is_suspended else draw_faults(rng, is_application)
    setup = f"--net {rng.choice(['auto', 'proxy'])}" + rng.choice(["", "", " --relay"]) + " --app app=./client" * is_application

    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        log = Path(directory, "client.log")
        log.touch()
        program = Path(directory, "client")
        program.write_text(f"#!/bin/sh\nexec {shlex.join(commands[result.library])} {SESSION_TIMEOUT_MS} >> {shlex.quote(str(log))} 2> /dev/null\n")
        program.chmod(0o755)

        lab = new_lab(directory)
        lab.run(f"up --nodes 3 {setup} {options}")
        cleanup.callback(lab.run, "down")
        client = None if is_application else cleanup.enter_context(host_client(lab, program))
        wait_for_write(log)

        for fault in faults:
            lab.run(f"{fault} --wait")
            wait_for_write(log)
        waited = suspend_during_outage(lab, client, log) if client and is_suspended else None

        summary = read_summary(lab)
        account = lab.run("report")["account"]
        own = ClientLog(log)

    if waited is None:
        compare_wait(result, summary, own, tolerance)
    else:
        compare_lower_bound(result, summary, account, waited)

    lost = own.sessions if is_suspended else own.sessions[:-1]
    reported = [loss["session"] for loss in account["lost_sessions"]]
    result.lost_session_count = len(lost)
    if sorted(reported) != sorted(lost):
        result.problems.append(f"the client lost the sessions {lost}, but the report has {reported}")

    story = "; ".join(faults) or "suspended"
    lines = [f"seed {seed}: {result.library}, {setup}: {story}: {summary[0]} {summary[1]} s, {len(reported)} lost", *result.problems]
    print("\n  ".join(lines), flush=True)
    return result
