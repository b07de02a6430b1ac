#!/usr/bin/env python3
"""Runs one group of the test executables that cargo has built, two at a time.

`cargo test` runs one executable at a time, which leaves the CPUs idle while tests wait for servers.
Every test belongs to exactly one group. The output of failed executables is printed last.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

GROUPS = ("simulation", "fuzz", "scenario", "lab", "other", "tools")
# The group `tools`: the unit tests that run git or curl, by executable.
TOOL_TESTS = {
    "proto/lib": "planted::tests::every_bug_that_a_test_detects_has_a_patch_that_applies",
    "ensemble/lib": "node::maven::",
}
CONCURRENT_EXECUTABLES = 2
# These start first, so that the group does not end with one long executable running alone.
SLOWEST = ("zklab/netns", "zklab/lab", "replication/lib", "zkd/process", "check/lib")


@dataclass(frozen=True)
class Executable:
    """A test program. `target` is `lib` or `bin` for unit tests, else the integration test."""

    crate: Path
    target: str
    path: str

    @property
    def name(self) -> str:
        return f"{self.crate.name}/{self.target}"

    @property
    def group(self) -> str:
        if self.name in ("zkd/simulation", "zkd/fuzz", "zklab/scenario"):
            return self.target
        starts_labs = self.crate.name == "zklab" and self.target not in ("lib", "bin")
        return "lab" if starts_labs else "other"

    def filter_for(self, group: str) -> list[str] | None:
        """Returns the arguments that select the tests of `group`, or None if there are none."""
        tool_test = TOOL_TESTS.get(self.name)
        if group == "tools":
            return [tool_test] if tool_test else None
        if group != self.group:
            return None
        return ["--skip", tool_test] if tool_test else []


def read_executables(messages: Path) -> list[Executable]:
    found = []
    for message in map(json.loads, messages.read_text().splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            kind, name = message["target"]["kind"][0], message["target"]["name"]
            target = kind if kind in ("lib", "bin") else name
            found.append(
                Executable(Path(message["manifest_path"]).parent, target, message["executable"])
            )
    return found


def run(executable: Executable, group: str) -> str | None:
    """Runs the executable as cargo would. Returns its output if it fails."""
    started = time.monotonic()
    # A file, because a pipe would stay open as long as any server that a failed test has left.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        code = subprocess.call(
            [executable.path, "--quiet", *(executable.filter_for(group) or [])],
            cwd=executable.crate,
            env=os.environ | {"CARGO_MANIFEST_DIR": str(executable.crate)},
            stdout=log,
            stderr=log,
        )
        log.seek(0)
        output = log.read().strip()
    skipped = [line for line in output.splitlines() if line.startswith("skipped: ")]
    summary = "\n".join([output.rpartition("\n")[2], *skipped])
    print(f"{executable.name} ({time.monotonic() - started:.0f} s): {summary}", flush=True)
    return f"\n{output}\n{executable.name} failed with exit code {code}" if code else None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("messages", type=Path, help="the JSON output of `cargo test --no-run`")
    parser.add_argument("group", choices=GROUPS)
    args = parser.parse_args()
    built = read_executables(args.messages)
    chosen = [found for found in built if found.filter_for(args.group) is not None]
    if not chosen:
        sys.exit(f"{args.messages} lists no test executable of the group {args.group}")
    chosen.sort(key=lambda found: [*SLOWEST, found.name].index(found.name))
    with ThreadPoolExecutor(CONCURRENT_EXECUTABLES) as pool:
        failures = [output for output in pool.map(lambda one: run(one, args.group), chosen) if output]
    print(*failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
