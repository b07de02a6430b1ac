"""Runs the steps of scripts/test concurrently, and repeats failed real-time tests once."""

import contextlib
import os
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import prerequisites
import repetition
from counts import Counts, read_counts, summarize_skips
from prerequisites import IS_CI

FAILURE_LINES = 150
# A step that takes this long hangs. The steps with many tests also limit each one.
STEP_LIMIT_S = 3600
# After this long without output, the running steps are listed.
PROGRESS_INTERVAL_S = 60
POLL_INTERVAL_S = 0.05
# The CPUs to plan for. A container can see many more than its quota lets it use, and concurrent labs
# also share the disk.
CPUS = min(len(os.sched_getaffinity(0)), 4)
# More steps at a time would leave each server too little CPU time for its timeouts.
CONCURRENT_STEPS = CPUS + 1

# Nice values. Steps that mostly wait for servers have timeouts, so they get the CPU first. Steps
# that only compute get less, but must still finish beside busy programs: 6 gives them a fifth of a
# CPU there, and 19 only 1.5 %.
INTERACTIVE, BATCH, BACKGROUND = 0, 2, 6


@dataclass(frozen=True)
class Step:
    """A shell command, and the conditions for starting it."""

    name: str
    command: str
    # Steps that must have passed.
    needs: tuple[str, ...] = ()
    # Steps that must have ended, if they run at all.
    after: tuple[str, ...] = ()
    # Names from prerequisites.py, separated by spaces.
    requires: str = ""
    # Prerequisites of only some tests. The step itself skips those tests.
    wants: str = ""
    nice: int = INTERACTIVE
    # True if the step waits until all steps without this flag have ended.
    is_exclusive: bool = False
    # True if the step is one test with real processes, and is repeated as a whole if it fails.
    is_real_time: bool = False


def minutes(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def with_descendants(pids: list[int]) -> list[int]:
    for pid in pids:
        with contextlib.suppress(OSError):
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                pids.extend(map(int, children.read_text().split()))
    return pids


class Scheduler:
    """Starts the steps whose conditions hold in the order given, and reports each when it ends."""

    def __init__(self, steps: list[Step], root: Path, logs: Path) -> None:
        self.root, self.logs = root, logs
        self.waiting = list(steps)
        self.running: dict[int, tuple[Step, subprocess.Popen[bytes], float]] = {}
        self.results: dict[str, str] = {}
        # The names of the steps that each missing prerequisite has kept from running.
        self.lacking: dict[str, list[str]] = {}
        # For each failed step, the command of each test that may be repeated.
        self.repeatable: dict[str, dict[str, str]] = {}
        # The first log of each test that passed only when it was repeated.
        self.flaky: dict[str, Path] = {}
        # The tests of each step that counts them.
        self.counts: dict[str, Counts] = {}
        # The steps that have printed a `skipped:` line.
        self.incomplete: list[str] = []
        self.started = time.monotonic()

    def run(self) -> list[str]:
        """Runs all steps, and returns the names of those that failed."""
        print(f"{'step':<18}{'result':<8}{'took':>6}{'CPU':>7}{'ended at':>10}  tests", flush=True)
        while self.waiting or self.running:
            step = next(filter(self.is_ready, self.waiting), None)
            if step is None:
                self.wait_for_one()
                continue
            self.waiting.remove(step)
            if any(self.results[name] != "ok" for name in step.needs):
                self.report(step, "skipped", 0, 0)
            elif missing := prerequisites.missing(step.requires.split()):
                for one in missing:
                    self.lacking.setdefault(str(one), []).append(step.name)
                self.report(step, "FAILED" if IS_CI else "skipped", 0, 0)
            else:
                self.start(step)
        for name, tests in list(self.repeatable.items()):
            self.repeat(name, tests)
        return self.steps_with("FAILED")

    def repeat(self, name: str, tests: dict[str, str]) -> None:
        """Runs each failed test of a step once more. The step passes if all of them do."""
        for number, (test, command) in enumerate(tests.items(), 1):
            print(f"repeating {test}", flush=True)
            again = Step(f"{name}.{number}", command)
            self.start(again)
            while self.running:
                self.wait_for_one()
            self.counts.pop(again.name, None)
            if self.results.pop(again.name) != "ok":
                return
            if self.counts.get(name, Counts()).failed:
                self.counts[name] += Counts(passed=1, failed=-1)
            self.flaky[test] = self.logs / f"{name}.log"
        self.results[name] = "flaky"

    def is_ready(self, step: Step) -> bool:
        running = [other for other, _, _ in self.running.values()]
        if len(running) >= CONCURRENT_STEPS:
            return False
        if step.is_exclusive:
            return not running and all(other.is_exclusive for other in self.waiting)
        earlier = step.needs + step.after
        return not any(other.name in earlier for other in running + self.waiting)

    def start(self, step: Step) -> None:
        # The step stays in this session and process group. Nice values count only within a
        # session, and both Ctrl-C and sudo's password prompt need the terminal's process group.
        offers = self.logs / f"{step.name}.failed"
        offers.unlink(missing_ok=True)
        with open(self.logs / f"{step.name}.log", "wb") as log:
            process = subprocess.Popen(
                ["nice", "-n", str(step.nice), "bash", "-c", step.command],
                cwd=self.root,
                env={**os.environ, repetition.VARIABLE: str(offers)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.running[process.pid] = (step, process, time.monotonic())

    def wait_for_one(self) -> None:
        silent_since = time.monotonic()
        while True:
            pid, status, usage = os.wait4(-1, os.WNOHANG)
            if pid in self.running:
                break
            # As the first process of a container, this one also inherits orphaned processes.
            if pid:
                continue
            now = time.monotonic()
            for other, (_, _, started) in self.running.items():
                if now - started > STEP_LIMIT_S:
                    self.end_hanging(other)
            if now - silent_since > PROGRESS_INTERVAL_S:
                self.print_progress()
                silent_since = now
            time.sleep(POLL_INTERVAL_S)
        step, process, started = self.running.pop(pid)
        process.returncode = os.WEXITSTATUS(status) if os.WIFEXITED(status) else -os.WTERMSIG(status)
        result = "ok" if process.returncode == 0 else "FAILED"
        log = self.logs / f"{step.name}.log"
        output = log.read_text(errors="replace")
        if counts := read_counts(output):
            self.counts[step.name] = counts
        self.report(step, result, time.monotonic() - started, usage.ru_utime + usage.ru_stime)
        if skips := summarize_skips(output):
            self.incomplete.append(step.name)
            print(*(f"  {line}" for line in skips), sep="\n", flush=True)
        if process.returncode != 0:
            print(f"\n$ {step.command}")
            print(*output.splitlines()[-FAILURE_LINES:], sep="\n")
            print(f"exit code {process.returncode}; the full output is in {log}\n", flush=True)
            whole = {step.name: step.command} if step.is_real_time else {}
            tests = repetition.read(log.with_name(f"{step.name}.failed")) or whole
            # A step that was killed has not run all its tests, so a repetition cannot pass it.
            if tests and process.returncode > 0:
                self.repeatable[step.name] = tests

    def print_progress(self) -> None:
        """Prints each running step, with the last line of its log."""
        for step, _, started in self.running.values():
            output = (self.logs / f"{step.name}.log").read_text(errors="replace")
            last = " ".join(output.rstrip().rpartition("\n")[2].split())
            took = minutes(time.monotonic() - started)
            print(f"  {step.name:<16}{'running':<8}{took:>6}  {last}"[:100].rstrip(), flush=True)

    def end_hanging(self, pid: int) -> None:
        """Prints the processes of a step that has reached its time limit, and kills them."""
        print(f"{self.running[pid][0].name} has not ended within {STEP_LIMIT_S} s; it runs:")
        for one in with_descendants([pid]):
            with contextlib.suppress(OSError):
                command = Path(f"/proc/{one}/cmdline").read_text(errors="replace")
                print("  " + command.replace("\0", " ")[:200], flush=True)
                os.kill(one, signal.SIGKILL)

    def report(self, step: Step, result: str, took: float, cpu: float) -> None:
        self.results[step.name] = result
        times = f"{minutes(took):>6}{minutes(cpu):>7}{minutes(self.elapsed()):>10}"
        counts = self.counts.get(step.name, "")
        print(f"{step.name:<18}{result:<8}{times}  {counts}".rstrip(), flush=True)

    def print_summary(self) -> None:
        """Prints what is missing, the flaky tests, and the numbers of tests and steps."""
        print()
        if self.lacking:
            print("Some steps did not run. They need:")
            for what, users in self.lacking.items():
                print(f"  {what}, for {' '.join(users)}")
        for test, log in self.flaky.items():
            print(f"flaky: {test} failed, and passed alone; its first log is {log}")
        if self.counts:
            print(f"tests: {sum(self.counts.values(), Counts())}")
        failed, skipped = self.steps_with("FAILED"), self.steps_with("skipped")
        steps = Counts(len(self.results) - len(failed) - len(skipped), len(failed), len(skipped))
        print(f"steps: {steps}, in {minutes(self.elapsed())}; the logs are in {self.logs}")
        lists = {"with skipped parts": self.incomplete, "skipped": skipped, "FAILED": failed}
        for result, names in lists.items():
            if names:
                print(f"{result}: {' '.join(names)}")

    def steps_with(self, result: str) -> list[str]:
        return [name for name in self.results if self.results[name] == result]

    def elapsed(self) -> float:
        return time.monotonic() - self.started

    def terminate(self) -> None:
        """Sends SIGTERM to the running steps and to their descendants."""
        for pid in with_descendants(list(self.running)):
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGTERM)
