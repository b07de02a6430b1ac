#!/usr/bin/env python3
"""Builds the Rust tests, or runs one group of them.

  rust_tests.py build BUILD CARGO_ARGUMENT...     builds tests, and lists them in $LOGS/BUILD.*
  rust_tests.py run BUILD GROUP [--skip NAME]...  runs those that belong to the group

Every test belongs to exactly one group. nextest runs them if it is installed, with the time limits
of .config/nextest.toml. Otherwise the executables run as under `cargo test`, and the limit applies
to each executable. Running does not call cargo, which would replace the server under test.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import repetition

ROOT = Path(__file__).resolve().parents[2]
NEXTEST_VERSION = "0.9.132"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
NEXTEST_PREFIX = CACHE / f"zkd-nextest-{NEXTEST_VERSION}"
EXECUTABLE_LIMIT_S = 2400

# The group of each executable. The rest is in the group `other`.
GROUPS = {
    "zkd::simulation": "simulation",
    "zkd::fuzz": "fuzz",
    "zkd::process": "process",
    "zklab::scenario": "scenario",
    "zklab::lab": "lab",
    "zklab::netns": "lab",
}
# The group `tools`: the unit tests that run git or curl, by executable.
TOOL_TESTS = {
    "zkd-proto": "planted::tests::every_bug_that_a_test_detects_has_a_patch_that_applies",
    "zklab-ensemble": "node::maven::",
}
# The executables whose tests use real processes and the real clock. Only these are repeated.
REAL_TIME = {"zkd::cli", "zkd::process", "zklab::scenario", "zklab::lab", "zklab::netns"}


@dataclass(frozen=True)
class Executable:
    """A test program, under the name that nextest gives it."""

    name: str
    crate: Path
    path: str

    def filter_for(self, group: str) -> list[str] | None:
        """Returns the arguments that select the tests of `group`, or None if there are none."""
        tool_test = TOOL_TESTS.get(self.name)
        if group == "tools":
            return [tool_test] if tool_test else None
        if group != GROUPS.get(self.name, "other"):
            return None
        return ["--skip", tool_test] if tool_test else []

    def filterset_for(self, group: str) -> str:
        """Returns the same selection for nextest."""
        arguments = self.filter_for(group)
        operator = "&" if group == "tools" else "-"
        tests = f" {operator} test(~{arguments[-1]})" if arguments else ""
        return f"(binary_id(={self.name}){tests})"

    def command(self, arguments: list[str], limit_s: int) -> str:
        """Returns a shell command that runs the executable as cargo would."""
        program = ["timeout", "--verbose", "--foreground", str(limit_s), self.path, *arguments]
        return f"cd {shlex.quote(str(self.crate))} && CARGO_MANIFEST_DIR=$PWD {shlex.join(program)}"


@dataclass(frozen=True)
class Failure:
    """A failed test. `test` is empty if the executable failed without naming one."""

    executable: Executable
    test: str


def find_nextest() -> str | None:
    return shutil.which("cargo-nextest", path=f"{NEXTEST_PREFIX}/bin:{os.environ['PATH']}")


def install_nextest() -> None:
    """Installs conda-forge's build. Compiling nextest would take longer than it saves."""
    if not find_nextest() and shutil.which("micromamba"):
        options = ["--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
        package = f"cargo-nextest={NEXTEST_VERSION}"
        subprocess.call(["micromamba", "create", *options, "--prefix", NEXTEST_PREFIX, package])


def build(prefix: str, arguments: list[str]) -> int:
    install_nextest()
    cargo = ["cargo", "test", "--no-run", "--message-format", "json-render-diagnostics"]
    commands = {"json": [*cargo, *arguments]}
    if nextest := find_nextest():
        options = ["--cargo-profile" if one == "--profile" else one for one in arguments]
        listing = ["nextest", "list", "--list-type", "binaries-only", "--message-format", "json"]
        commands["binaries.json"] = [nextest, *listing, *options]
        commands["metadata.json"] = ["cargo", "metadata", "--format-version", "1", "--all-features"]
    for suffix, command in commands.items():
        with open(f"{prefix}.{suffix}", "w") as output:
            if code := subprocess.call(command, stdout=output):
                return code
    return 0


def read_executables(messages: Path) -> list[Executable]:
    found = []
    for message in map(json.loads, messages.read_text().splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            crate = Path(message["manifest_path"]).parent
            package = "-".join(crate.relative_to(ROOT).parts)
            kind, target = message["target"]["kind"][0], message["target"]["name"]
            suffix = {"lib": "", "test": f"::{target}"}.get(kind, f"::{kind}/{target}")
            found.append(Executable(package + suffix, crate, message["executable"]))
    return found


def run_nextest(
    nextest: str, prefix: str, chosen: list[Executable], group: str, skips: list[str]
) -> list[Failure]:
    with tempfile.TemporaryDirectory() as store:
        config = Path(store, "nextest.toml")
        config.write_text(
            (ROOT / ".config/nextest.toml").read_text()
            + f"[store]\ndir = {json.dumps(store)}\n"
            + '[profile.default.junit]\npath = "junit.xml"\nstore-success-output = true\n'
        )
        # Tests with real processes mostly wait.
        threads = 4 if group in ("lab", "process") else 2
        options = {
            "config-file": config,
            "binaries-metadata": f"{prefix}.binaries.json",
            "cargo-metadata": f"{prefix}.metadata.json",
            "filterset": " | ".join(one.filterset_for(group) for one in chosen),
            "test-threads": threads,
            "failure-output": "final",
        }
        command = [nextest, "nextest", "run", *(f"--{key}={one}" for key, one in options.items())]
        code = subprocess.call([*command, "--", *skips])
        report = Path(store, "default/junit.xml")
        cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
    output = "\n".join(text for case in cases for text in case.itertext())
    for line in dict.fromkeys(re.findall(r"^skipped: .*", output, re.MULTILINE)):
        print(line)
    by_name = {one.name: one for one in chosen}
    failures = [
        Failure(by_name[case.attrib["classname"]], case.attrib["name"])
        for case in cases
        if case.find("failure") is not None or case.find("error") is not None
    ]
    return failures or [Failure(chosen[0], "")] * (code != 0)


def run_executable(executable: Executable, group: str, skips: list[str]) -> list[Failure]:
    command = executable.command((executable.filter_for(group) or []) + skips, EXECUTABLE_LIMIT_S)
    # A file, because a pipe would stay open as long as any server that a failed test has left.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        code = subprocess.call(command, shell=True, stdout=log, stderr=log)
        log.seek(0)
        output = log.read()
    print(f"== {executable.name}\n{output}", flush=True)
    if code == 0:
        return []
    # After a crash or a hang, there is no result line, and some tests have not run.
    has_ended = "\ntest result: FAILED" in output
    names = re.findall(r"^test (\S+) +\.\.\. FAILED", output, re.MULTILINE) if has_ended else []
    return [Failure(executable, name) for name in names or [""]]


def run(prefix: str, group: str, skips: list[str]) -> int:
    built = read_executables(Path(f"{prefix}.json"))
    chosen = [one for one in built if one.filter_for(group) is not None]
    if not chosen:
        sys.exit(f"{prefix}.json lists no test executable of the group {group}")
    if nextest := find_nextest():
        failures = run_nextest(nextest, prefix, chosen, group, skips)
    else:
        failures = [failure for one in chosen for failure in run_executable(one, group, skips)]
    if all(one.test and one.executable.name in REAL_TIME for one in failures):
        for one in failures:
            command = one.executable.command(["--exact", one.test], repetition.TEST_LIMIT_S)
            repetition.offer(f"{one.executable.name} {one.test}", command)
    return 1 if failures else 0


def main() -> int:
    if len(sys.argv) < 4 or sys.argv[1] not in ("build", "run"):
        sys.exit(__doc__)
    prefix = f"{os.environ['LOGS']}/{sys.argv[2]}"
    if sys.argv[1] == "build":
        return build(prefix, sys.argv[3:])
    return run(prefix, sys.argv[3], sys.argv[4:])


if __name__ == "__main__":
    sys.exit(main())
