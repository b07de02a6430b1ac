"""Runs groups of tests concurrently, each in a process with its own addresses and directory."""

import re
import shlex
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "test.d"))
import repetition
from counts import Counts

# These groups start first, so that the run does not end with one long group running alone.
SLOWEST = (
    "differences-own-apache",
    "mixed-apache",
    "mixed-zkd",
    "tls",
    "newest",
    "differences-ensemble-apache",
    "quorum-auth",
    "quorum",
    "five",
    "directories",
)


def offer_repetition(title: str) -> None:
    """Offers one test to scripts/test, or the whole group if it failed outside its tests."""
    group = title.split("/")[0]
    only = [] if title in (group, f"{group}/stop") else [f"{title}:"]
    repetition.offer(f"interop {title}", shlex.join(["scripts/interop", "--group", group, *only]))


def run_groups(groups: list[str], jobs: int, arguments: list[str], omitted: int) -> int:
    """Calls run.py with `arguments` for each group, and returns the exit code of the whole run.

    `omitted` is the number of tests that the caller has already skipped.
    """
    processes: list[subprocess.Popen[bytes]] = []

    def run_group(group: str) -> tuple[Counts, list[str]]:
        """Prints the output of the group, and returns its counts and failures."""
        started = time.monotonic()
        command = [sys.executable, sys.argv[0], "--group", group, *arguments]
        # A file, because a pipe would stay open as long as any process that a failed test has left.
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
            processes.append(process)
            process.wait()
            log.seek(0)
            output = log.read()
        print(f"== {group} ({time.monotonic() - started:.0f} s)\n{output}", end="", flush=True)
        failures = re.findall(r"^FAIL .*", output, re.MULTILINE)
        if process.returncode != 0 and not failures:
            failures = [f"FAIL {group}: exit code {process.returncode}"]
        passed = len(re.findall(r"^ok ", output, re.MULTILINE))
        skipped = len(re.findall(r"^skipped: ", output, re.MULTILINE))
        return Counts(passed, len(failures), skipped), failures

    pool = ThreadPoolExecutor(jobs)
    try:
        results = list(pool.map(run_group, sorted(groups, key=lambda g: [*SLOWEST, g].index(g))))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
        for process in processes:
            process.terminate()
    failures = [line for _, lines in results for line in lines]
    for failure in failures:
        offer_repetition(failure.removeprefix("FAIL ").split(": ")[0])
    total = sum((counts for counts, _ in results), Counts(skipped=omitted))
    print("== all groups", *failures, total, sep="\n")
    return 1 if failures or not total.passed else 0
