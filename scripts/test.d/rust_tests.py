#!/usr/bin/env python3
"""Builds the Rust tests, or runs one group of them.

  rust_tests.py build BUILD CARGO_ARGUMENT...     builds tests, and lists them in $LOGS/BUILD.*
  rust_tests.py run BUILD GROUP [--skip NAME]...  runs those that belong to the group
  rust_tests.py doc CARGO_ARGUMENT...             runs the documentation tests

Every test belongs to exactly one group. nextest runs them if it is installed, with the time limits
of .config/nextest.toml. Otherwise the executables run as under `cargo test`, and the limit applies
to each executable. Running does not call cargo, which would replace the server under test.
"""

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

import prerequisites
import repetition
from counts import Counts
from scheduler import CPUS

ROOT = Path(__file__).resolve().parents[2]
NEXTEST_VERSION = "0.9.132"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
NEXTEST_PREFIX = CACHE / f"zkd-nextest-{NEXTEST_VERSION}"
EXECUTABLE_LIMIT_S = 2400

# The group of an executable is that of the first pattern that matches its name.
GROUPS = {
    "zkd::simulation": "simulation",
    "zkd::fuzz": "fuzz",
    "zkd::damage": "damage",
    "zkd::(cli|process)": "process",
    "zklab::broken": "broken",
    "zklab::scenario": "scenario",
    r"zklab::\w+": "lab",
    ".*": "other",
}
# The group `tools`: for each executable, the program that some of its tests run, and those tests.
TOOL_TESTS = {
    "zkd-proto": ("git", ["planted::tests::every_bug_that_a_test_detects_has_a_patch_that_applies"]),
    "zklab-ensemble": ("curl", ["node::maven::curl::", "node::maven::tests::only_a_verified_jar"]),
}
# The group `repeats`: tests that their executable also runs on another kind of network.
REPEATED_TESTS = {"zklab::netns": ["tun::common::"]}
ALL_GROUPS = {*GROUPS.values(), "tools", "repeats"}
# The groups whose tests use real processes and the real clock. Only these are repeated.
REAL_TIME = {"process", "damage", "broken", "scenario", "lab", "repeats"}


@dataclass(frozen=True)
class Executable:
    """A test program, under the name that nextest gives it."""

    name: str
    crate: Path
    path: str

    def separate_tests(self) -> tuple[str, list[str]]:
        """Returns the group and the names of the tests that are not in the executable's group."""
        if self.name in TOOL_TESTS:
            return "tools", TOOL_TESTS[self.name][1]
        return "repeats", REPEATED_TESTS.get(self.name, [])

    def filter_for(self, group: str) -> list[str] | None:
        """Returns the arguments that select the tests of `group`, or None if there are none."""
        other_group, other_tests = self.separate_tests()
        if group == other_group:
            return other_tests or None
        if group != next(GROUPS[one] for one in GROUPS if re.fullmatch(one, self.name)):
            return None
        return [word for test in other_tests for word in ("--skip", test)]

    def filterset_for(self, group: str) -> str:
        """Returns the same selection for nextest."""
        other_group, other_tests = self.separate_tests()
        if not other_tests:
            return f"binary_id(={self.name})"
        tests = " | ".join(f"test(~{test})" for test in other_tests)
        return f"(binary_id(={self.name}) {'&' if group == other_group else '-'} ({tests}))"

    def list_tests(self, group: str, options: list[str]) -> list[str]:
        command = [self.path, "--list", *(self.filter_for(group) or []), *options]
        listing = subprocess.check_output(command, cwd=self.crate, text=True)
        return re.findall(r"^(.*): test$", listing, re.MULTILINE)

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


def threads_for(group: str) -> int:
    # These tests mostly wait for their processes.
    return 2 * CPUS if group in ("lab", "process", "damage", "repeats") else CPUS


def skip_lines(output: str) -> list[str]:
    """Returns the lines with which tests report that this host cannot run them."""
    return re.findall(r"^skipped: .*", output, re.MULTILINE)


def count_results(output: str) -> Counts:
    """Adds up the result lines in the output of `cargo test`."""
    pattern = r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored"
    found = re.findall(pattern, output, re.MULTILINE)
    return sum((Counts(*map(int, numbers)) for numbers in found), Counts())


def run_nextest(
    nextest: str, prefix: str, chosen: list[Executable], group: str, skips: list[str]
) -> tuple[Counts, list[Failure]]:
    with tempfile.TemporaryDirectory() as store:
        config = Path(store, "nextest.toml")
        config.write_text(
            (ROOT / ".config/nextest.toml").read_text()
            + f"[store]\ndir = {json.dumps(store)}\n"
            + '[profile.default.junit]\npath = "junit.xml"\nstore-success-output = true\n'
        )
        options = {
            "config-file": config,
            "binaries-metadata": f"{prefix}.binaries.json",
            "cargo-metadata": f"{prefix}.metadata.json",
            "filterset": " | ".join(one.filterset_for(group) for one in chosen),
            "test-threads": threads_for(group),
            "failure-output": "final",
        }
        command = [nextest, "nextest", "run", *(f"--{key}={one}" for key, one in options.items())]
        code = subprocess.call([*command, "--", *skips])
        report = Path(store, "default/junit.xml")
        cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
    output = "\n".join(text for case in cases for text in case.itertext())
    for line in dict.fromkeys(skip_lines(output)):
        print(line)
    by_name = {one.name: one for one in chosen}
    failures = [
        Failure(by_name[case.attrib["classname"]], case.attrib["name"])
        for case in cases
        if case.find("failure") is not None or case.find("error") is not None
    ]
    returned_early = sum(bool(skip_lines(case.findtext("system-err", ""))) for case in cases)
    ignored = sum(len(one.list_tests(group, ["--ignored", *skips])) for one in chosen)
    passed = len(cases) - len(failures) - returned_early
    failures = failures or [Failure(chosen[0], "")] * (code != 0)
    return Counts(passed, len(failures), returned_early + ignored), failures


def run_executable(executable: Executable, arguments: list[str]) -> tuple[str, Counts, list[Failure]]:
    """Returns the output of the executable, the numbers of its tests, and its failures."""
    command = executable.command(["--show-output", *arguments], EXECUTABLE_LIMIT_S)
    # A file, because a pipe would stay open as long as any server that a failed test has left.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        code = subprocess.call(command, shell=True, stdout=log, stderr=log)
        log.seek(0)
        output = log.read()
    returned_early = []
    if passes := re.search(r"(?ms)^successes:$.*^successes:$.*?\n\n", output):
        returned_early = skip_lines(passes[0])
        output = output.replace(passes[0], "".join(f"{line}\n" for line in returned_early))
    counts = count_results(output) + Counts(-len(returned_early), 0, len(returned_early))
    if code == 0:
        return output, counts, []
    # After a crash or a hang, there is no result line, and some tests have not run.
    if not counts.failed:
        return output, counts + Counts(failed=1), [Failure(executable, "")]
    names = re.findall(r"^ {4}(\S+)$", output.rpartition("\nfailures:\n")[2], re.MULTILINE)
    return output, counts, [Failure(executable, name) for name in names or [""]]


def run_executables(
    chosen: list[Executable], group: str, skips: list[str]
) -> tuple[Counts, list[Failure]]:
    total, failures, failed_outputs = Counts(), [], []
    for one in chosen:
        print(f"== {one.name}", flush=True)
        arguments = [f"--test-threads={threads_for(group)}", *(one.filter_for(group) or []), *skips]
        output, counts, failed = run_executable(one, arguments)
        total += counts
        failures += failed
        if failed:
            failed_outputs.append(f"== {one.name} failed\n{output}")
        else:
            print(output)
    # Failures come last, because scripts/test shows the end of the log.
    print(*failed_outputs, sep="\n")
    return total, failures


def run(prefix: str, group: str, skips: list[str]) -> int:
    built = read_executables(Path(f"{prefix}.json"))
    chosen = [one for one in built if one.filter_for(group) is not None]
    if not chosen:
        sys.exit(f"{prefix}.json lists no test executable of the group {group}")
    lacking = Counts()
    for one in list(chosen) if group == "tools" else []:
        for tool in prerequisites.missing([TOOL_TESTS[one.name][0]]):
            chosen.remove(one)
            for test in one.list_tests(group, skips):
                print(f"{'FAIL' if prerequisites.IS_CI else 'skipped:'} {test} needs {tool}", flush=True)
                lacking += Counts(failed=1) if prerequisites.IS_CI else Counts(skipped=1)
    if chosen and (nextest := find_nextest()):
        counts, failures = run_nextest(nextest, prefix, chosen, group, skips)
    else:
        counts, failures = run_executables(chosen, group, skips)
    if group in REAL_TIME and all(failure.test for failure in failures):
        for failure in failures:
            command = failure.executable.command(["--exact", failure.test], repetition.TEST_LIMIT_S)
            repetition.offer(f"{failure.executable.name} {failure.test}", command)
    print(counts + lacking)
    return 1 if failures or lacking.failed else 0


def run_doctests(arguments: list[str]) -> int:
    command = ["cargo", "test", "--doc", "--no-fail-fast", *arguments]
    done = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True)
    print(done.stdout, count_results(done.stdout), sep="\n")
    return done.returncode


def main() -> int:
    if sys.argv[1:2] == ["doc"]:
        return run_doctests(sys.argv[2:])
    if len(sys.argv) < 4 or sys.argv[1] not in ("build", "run"):
        sys.exit(__doc__)
    prefix = f"{os.environ['LOGS']}/{sys.argv[2]}"
    if sys.argv[1] == "build":
        return build(prefix, sys.argv[3:])
    return run(prefix, sys.argv[3], sys.argv[4:])


if __name__ == "__main__":
    sys.exit(main())
