#!/usr/bin/env python3
"""Runs every command of the README in order, in one shell, and prints each with its output.

    ZKD=target/release/zkd ZKLAB=target/release/zklab scripts/test.d/readme.py

The `console` blocks of the `MANUAL_SECTIONS` follow, and are checked in the same way.

The shell runs in a copy of the tracked files, where `cargo build --release` copies $ZKD and $ZKLAB,
and `scripts/test` does nothing. It has its own network, so its downloads are made beforehand.

A command must exit with 0, or with 7 if the README shows that it fails. Its output must have the
`OUTCOMES` that the README shows for it. No lab or server may be left at the end.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import downloads
from prerequisites import IS_CI, ROOT, SEARCH_PATH
from restricted_hosts import EXIT_INCONCLUSIVE

MANUAL_SECTIONS = [
    ("docs/lab/ci.md", "Accept known bugs"),
    ("docs/lab/testing-your-application.md", "Verifying each case"),
    ("docs/lab/application-failover.md", "Follow your application's leader"),
    ("docs/operate/server.md", "Starting a server"),
]
# The point of each example. Times, counts and the winners of elections differ between runs.
OUTCOMES = [
    "5 leaders killed",
    "every acknowledged write is there",
    "read on n1 n2 n3 n4 n5",
    "8 of 20 one-way links affected",
    "5/5 voters serving",
    "clients waited up to",
    "1 passed, 0 failed, 0 skipped",
    "an acknowledged write was lost",
    "accepted: resembles ZOOKEEPER-3911",
    "FAIL fails when the response to `setData /account` (versioned) is lost",
    "the balance is 40",
    "took over",
]
STUBS = {
    "stubs/cargo": """case $* in
        'build --release') install -D -t target/release "$ZKD" "$ZKLAB" ;;
        -V | --version) PATH=${PATH#*/stubs:} exec cargo "$@" ;;
        *) echo "the test does not run cargo $*" && exit 1 ;;
    esac""",
    "scripts/test": "",
}
EXIT_PROGRAM_FAILED = 7
TIMEOUT_S = 600
INCONCLUSIVE_ATTEMPTS = 3
WHEELS = downloads.VENV / "wheels"
STATUS_MARKER = "\0"


@dataclass(frozen=True)
class Example:
    """A command of the README, and the output that the README shows for it."""

    command: str
    shown: str = ""

    def problem(self, status: int, output: str) -> str | None:
        expected = EXIT_PROGRAM_FAILED if re.search("^FAIL ", self.shown, re.MULTILINE) else 0
        if status != expected:
            return f"exited with {status} instead of {expected}"
        lacking = [one for one in OUTCOMES if one in self.shown and one not in output]
        return f"did not print {lacking}" if lacking else None


def read_examples(text: str) -> Iterator[Example]:
    """Yields the commands of indented and `console` blocks, and checks the copies of scenarios."""
    for kind, block, indented in re.findall(r"(?ms)^```(\w*)\n(.*?)^```|^    ([^\n]+)", text):
        if indented:
            yield Example(indented)
        elif kind == "console":
            for exchange in re.split(r"(?m)^\$ ", block)[1:]:
                yield Example(*re.split(r"(?<!\\)\n", exchange, maxsplit=1))
        elif kind != "text" and block not in map(Path.read_text, ROOT.glob(f"examples/*.{kind}")):
            sys.exit(f"README.md: a `{kind}` block is not a copy of a file in examples/")


def read_section(page: str, heading: str) -> list[Example]:
    """Returns the commands of the `console` blocks between a heading and the next one."""
    _, _, rest = (ROOT / page).read_text().partition(f"# {heading}\n")
    section, _, _ = rest.partition("\n##")
    blocks = re.findall(r"(?ms)^```console\n.*?^```\n", section)
    if not blocks:
        sys.exit(f"{page} has no example under `{heading}`; update MANUAL_SECTIONS in {__file__}")
    return list(read_examples("".join(blocks)))


def download(examples: list[Example]) -> bool:
    """Caches kazoo and the releases of Apache ZooKeeper. Returns false if a download fails."""
    servers = re.findall(r"--server (apache:\S+)", " ".join(one.command for one in examples))
    commands = [[os.environ["ZKLAB"], "run", "clean", "--dry-run", "--server", one] for one in servers]
    if not any(WHEELS.glob("kazoo-*")):
        commands.append([f"{downloads.VENV}/bin/pip", "download", f"-c{downloads.REQUIREMENTS}", f"-d{WHEELS}", "kazoo"])
    return not any(subprocess.call(one, stdout=subprocess.DEVNULL) for one in commands)


def make_clone(clone: Path) -> None:
    for name in subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, clone / name)
    (clone / "stubs").mkdir()
    for name, body in STUBS.items():
        (clone / name).write_text(f"#!/bin/sh\n{body}\n")
        (clone / name).chmod(0o755)


def run(shell: subprocess.Popen[str], command: str) -> tuple[int, str]:
    """Runs a command in the shell, and returns its exit status and its output."""
    assert shell.stdin and shell.stdout
    print(f"$ {command}", flush=True)
    signal.alarm(TIMEOUT_S)
    print(f"{{ {command}\n}} </dev/null; printf '\\0%s\\n' $?", file=shell.stdin, flush=True)
    output = ""
    for line in shell.stdout:
        text, _, status = line.partition(STATUS_MARKER)
        print(text, end="", flush=True)
        output += text
        if status:
            return int(status), output
    sys.exit(f"`{command}` ended the shell")


def check_examples(shell: subprocess.Popen[str], examples: list[Example]) -> None:
    for example in examples:
        for _ in range(INCONCLUSIVE_ATTEMPTS):
            status, output = run(shell, example.command)
            if status != EXIT_INCONCLUSIVE:
                break
        if problem := example.problem(status, output):
            sys.exit(f"`{example.command}` {problem}")
    run(shell, "wait")
    if run(shell, "ss --no-header --listening --tcp") != (0, ""):
        sys.exit("a lab or a server is still running")


def check_in_clone(clone: Path, examples: list[Example]) -> None:
    make_clone(clone)
    os.environ.pop("ZKLAB_LAB", None)
    os.environ.update(
        PATH=f"{clone}/stubs:{SEARCH_PATH}",
        ZKLAB_RUNTIME_DIR=f"{clone}/labs",
        PIP_NO_INDEX="1",
        PIP_FIND_LINKS=str(WHEELS),
    )
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"the last command timed out after {TIMEOUT_S} s"))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    pipe = subprocess.PIPE
    with subprocess.Popen(
        ["bash"], cwd=clone, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True, start_new_session=True
    ) as shell:
        try:
            check_examples(shell, examples)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGTERM)
            subprocess.call([os.environ["ZKLAB"], "down", "--all"], stdout=subprocess.DEVNULL)


def main() -> int:
    if sys.argv[1:] not in ([], ["private"]) or not {"ZKD", "ZKLAB"} <= set(os.environ):
        sys.exit(__doc__)
    os.environ.update({name: os.path.abspath(os.environ[name]) for name in ("ZKD", "ZKLAB")})
    examples = list(read_examples((ROOT / "README.md").read_text()))
    for page, heading in MANUAL_SECTIONS:
        examples += read_section(page, heading)
    if unused := [one for one in OUTCOMES if not any(one in example.shown for example in examples)]:
        sys.exit(f"no example shows {unused}; update OUTCOMES in {__file__}")
    if sys.argv[1:]:
        with tempfile.TemporaryDirectory() as clone:
            check_in_clone(Path(clone), examples)
        return 0
    if not download(examples):
        print("skipped: the README needs kazoo from PyPI, and Apache ZooKeeper from Maven Central")
        return int(IS_CI)
    for options in ("-n", "-rn"):
        if subprocess.call(["unshare", options, "true"], stderr=subprocess.DEVNULL) == 0:
            os.execvp("unshare", ["unshare", options, sys.executable, __file__, "private"])
    print("skipped: the README needs network namespaces")
    return 0


if __name__ == "__main__":
    sys.exit(main())
