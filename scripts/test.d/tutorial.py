#!/usr/bin/env python3
"""Types the commands of the tutorial into terminals, and checks the output that it shows.

Runs as an ordinary user, on the default network and on the proxy. Tests $ZKD and $ZKLAB.

In the expected output, `…` stands for any text, and lines may be wrapped or have others between
them. Every command must end, unless `# no response yet` follows it; then it must not.
"""

import itertools
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from restricted_hosts import ROOT, USER, install_filter

PAGE = ROOT / "docs/start/tutorial.md"
TIMEOUT_S = 120
# How long a command that must not end is watched. A slow host cannot fail that check.
QUIET_S = 1
SHELL_PROMPT = "tutorial> "
PROMPT = rf"{SHELL_PROMPT}|\[zk: [^]]*\] "
KEYS = {"^Z": b"\x1a", "^C": b"\x03"}
CONTROL = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]|\r")
SPINNER = re.compile(r"[\u2800-\u28ff].*? \d+[sm]\b *")


@dataclass
class Exchange:
    """What the reader types into a terminal, if anything, and the output that follows."""

    line_number: int
    terminal: int
    typed: str | None
    output: list[str] = field(default_factory=list)
    must_block: bool = False


def read_exchanges(text: str) -> Iterator[Exchange]:
    for block in re.finditer(r"^```console\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        first = text.count("\n", 0, block.start(1)) + 1
        exchanges, terminal = [], 1
        for number, line in enumerate(block[1].splitlines(), first):
            if named := re.fullmatch(r"# terminal (\d)", line):
                terminal = int(named[1])
            elif command := re.fullmatch(r"(?:\$|\[zk: …\]) (.*)", line):
                exchanges.append(Exchange(number, terminal, command[1]))
            elif line in KEYS:
                exchanges.append(Exchange(number, terminal, line))
            elif line == "# no response yet":
                exchanges[-1].must_block = True
            elif exchanges:
                exchanges[-1].output.append(line)
            else:
                exchanges.append(Exchange(number, terminal, None, [line]))
        yield from exchanges


def read_lessons(text: str) -> list[list[Exchange]]:
    """Returns the exchanges of each lesson, which must start and stop its own lab."""
    exchanges = list(read_exchanges(text))
    headings = [number for number, line in enumerate(text.splitlines(), 1) if line.startswith("## ")]
    lessons = [[one for one in exchanges if start < one.line_number < end] for start, end in itertools.pairwise(headings)]
    for first, *_, last in lessons:
        if not (first.typed or "").startswith("zklab up") or last.typed != "zklab down":
            sys.exit(f"{PAGE}:{first.line_number}: a lesson must start with `zklab up` and end with `zklab down`")
    return lessons


def with_other_clients(lesson: list[Exchange]) -> Iterator[Exchange]:
    """Adds what a curious reader does: an open `zklab watch`, and an extra `ls` after a `drop`."""
    for one in lesson:
        yield one
        if one is lesson[0]:
            yield Exchange(one.line_number, 3, "zklab watch", must_block=True)
        elif (one.typed or "").startswith("zklab drop"):
            yield Exchange(one.line_number, 1, "zklab cli ls /", ["error: …"])


class Terminal:
    """An interactive shell on a pseudo-terminal."""

    def __init__(self, environment: dict[str, str]) -> None:
        self.pid, self.fd = os.forkpty()
        if self.pid == 0:
            # A shell's background job ignores SIGINT, and so would every program in this terminal.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            termios.tcsetwinsize(0, (50, 120))
            os.execvpe("bash", ["bash", "--norc", "--noediting"], environment)
        # The output since the last typed line, with that line's echo.
        self.received = b""
        self.expect(PROMPT, TIMEOUT_S)

    def text(self) -> str:
        """Returns the output after the echo of the typed line."""
        text = SPINNER.sub("", CONTROL.sub("", self.received.decode(errors="replace")))
        return text.partition("\n")[2]

    def expect(self, pattern: str, timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while not re.search(pattern, self.text(), re.DOTALL):
            if not select.select([self.fd], [], [], max(0, deadline - time.monotonic()))[0]:
                return False
            self.received += os.read(self.fd, 65536)
        return True

    def type(self, line: str) -> None:
        # Output that has already arrived belongs to the previous line.
        while select.select([self.fd], [], [], 0)[0]:
            os.read(self.fd, 65536)
        self.received = b"\n" if line in KEYS else b""
        os.write(self.fd, KEYS.get(line, f"{line}\r".encode()))

    def close(self) -> None:
        os.kill(self.pid, signal.SIGHUP)
        os.close(self.fd)
        os.waitpid(self.pid, 0)


def pattern_of(lines: list[str]) -> str:
    parts = filter(None, (part.split() for line in lines for part in line.split("…")))
    return ".*?".join(r"\s+".join(map(re.escape, words)) for words in parts)


def problem_of(exchange: Exchange, terminal: Terminal) -> str | None:
    if exchange.typed is not None:
        terminal.type(exchange.typed)
    if exchange.must_block:
        return "the command has ended" if terminal.expect(PROMPT, QUIET_S) else None
    if not terminal.expect(PROMPT, TIMEOUT_S):
        return "the command has not ended"
    # A client shell can print events after its prompt.
    is_complete = terminal.text().endswith(SHELL_PROMPT)
    if not terminal.expect(pattern_of(exchange.output), 0 if is_complete else TIMEOUT_S):
        return "the output differs"
    is_error_shown = any(line.startswith("error: ") for line in exchange.output)
    if re.search(r"^error: ", terminal.text(), re.MULTILINE) and not is_error_shown:
        return "the command has failed"
    return None


def take_lessons(host: str, exchanges: list[Exchange], home: str) -> int:
    if host != "default":
        install_filter(host)
    os.chdir(home)
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(USER)
        os.setuid(USER)
    environment = {
        "PATH": f"{home}:/usr/bin:/bin",
        "HOME": home,
        "TERM": "xterm",
        "PS1": f"\\n{SHELL_PROMPT}",
        # The caller may have a lab with the default name.
        "ZKLAB_LAB": f"tutorial-{os.getpid()}",
        "ZKLAB_SEED": "1",
    }
    terminals = {number: Terminal(environment) for number in (1, 2, 3)}
    try:
        for exchange in exchanges:
            terminal = terminals[exchange.terminal]
            deadline = time.monotonic() + TIMEOUT_S
            # A reader is slower than this script, and finds the events that the page shows.
            is_poll = (exchange.typed or "").startswith("zklab events")
            while problem := problem_of(exchange, terminal):
                if not is_poll or time.monotonic() > deadline:
                    break
            print(f"{exchange.terminal}> {exchange.typed or ''}\n{terminal.text()}", flush=True)
            if problem:
                print(f"{PAGE}:{exchange.line_number}: on the {host} host, {problem}; expected:")
                print(*exchange.output, sep="\n")
                return 1
        return 0
    finally:
        for terminal in terminals.values():
            terminal.close()
        subprocess.call(["zklab", "down", "--if-up"], env=environment)


def main() -> int:
    text = PAGE.read_text()
    if len(sys.argv) > 1:
        lessons = read_lessons(text)
        repeated = with_other_clients(lessons[3]) if sys.argv[1] == "default" else []
        return take_lessons(sys.argv[1], list(itertools.chain(*lessons, repeated)), sys.argv[2])
    with tempfile.TemporaryDirectory() as home:
        for program in ("ZKD", "ZKLAB"):
            shutil.copy(os.environ[program], home)
        if os.geteuid() == 0:
            os.chown(home, USER, USER)
        hosts = ("default", "container")
        return max(abs(subprocess.call([sys.executable, __file__, one, home])) for one in hosts)


if __name__ == "__main__":
    sys.exit(main())
