"""Starts zkd servers, reads their figures, and sends them batches of writes."""

import os
import pathlib
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

import wire
from wire import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT

MIB = 1 << 20
TIMEOUT_S = 600
CONFIG = """\
tickTime=2000
initLimit=300
syncLimit=15
maxClientCnxns=0
4lw.commands.whitelist=*
"""
# Every server that was created, so that all can be stopped at the end.
ALL: list[Server] = []


class Server:
    """One zkd process with its directory. With `size` 1 it runs standalone."""

    def __init__(self, home: pathlib.Path, number: int, size: int, settings: str = "") -> None:
        self.number, self.host, self.home = number, f"127.0.50.{number}", home / str(number)
        self.files = self.home / "data/version-2"
        self.process: subprocess.Popen[bytes] | None = None
        self.prefix: list[str] = []
        self.options: list[str] = []
        self.files.mkdir(parents=True)
        (self.home / "data/myid").write_text(f"{number}\n")
        config = CONFIG + settings
        config += f"dataDir={self.home}/data\nclientPortAddress={self.host}\nclientPort={CLIENT_PORT}\n"
        if size > 1:
            config += "".join(f"server.{n}=127.0.50.{n}:{QUORUM_PORT}:{ELECTION_PORT}\n" for n in range(1, size + 1))
        (self.home / "zoo.cfg").write_text(config)
        ALL.append(self)

    def start(self) -> None:
        command = [*self.prefix, os.environ["ZKD"], "serve", str(self.home / "zoo.cfg")]
        with (self.home / "log").open("a") as log:
            self.process = subprocess.Popen(command + self.options, stderr=log)

    def stop(self, number: int = signal.SIGTERM) -> None:
        if self.process:
            self.process.send_signal(number)
            self.process.wait()
            self.process = None

    def await_serving(self) -> None:
        wait_for(f"server {self.number} to serve", lambda: self.metric("server_state"))

    def restart(self, number: int = signal.SIGTERM) -> float:
        """Returns the seconds from the start of the new process until it serves."""
        self.stop(number)
        begin = time.monotonic()
        self.start()
        self.await_serving()
        return time.monotonic() - begin

    def metric(self, name: str) -> str:
        """Returns a value of `mntr`, or an empty string if the server does not serve."""
        found = re.search(rf"^zk_{name}\s+(\S+)", wire.four_letter(self.host, "mntr"), re.MULTILINE)
        return found.group(1) if found else ""

    def memory_mib(self) -> float:
        """Returns the resident memory without mapped files."""
        check_alive()
        assert self.process
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) / 1024


def check_alive() -> None:
    for server in ALL:
        if server.process and server.process.poll() is not None:
            log = (server.home / "log").read_text()[-3000:]
            sys.exit(f"server {server.number} exited with {server.process.returncode}:\n{log}")


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        check_alive()
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.02)


def create(path: str, size: int, flags: int = 0) -> tuple[int, bytes]:
    return wire.CREATE, wire.create_body(path, bytes(size), flags)


def resize(path: str, size: int) -> tuple[int, bytes]:
    return wire.SET_DATA, wire.ustring(path) + wire.buffer(bytes(size)) + wire.i32(-1)


def delete(path: str) -> tuple[int, bytes]:
    return wire.DELETE, wire.ustring(path) + wire.i32(-1)


def commit(client: Any, operations: Sequence[tuple[int, bytes]]) -> int:
    """Sends the operations as one multi, and returns its first error code or 0."""
    body = b"".join(wire.i32(kind) + b"\0\xff\xff\xff\xff" + rest for kind, rest in operations)
    reply = client.call(wire.MULTI, body + b"\xff\xff\xff\xff\1\xff\xff\xff\xff")
    client.log.clear()
    if reply.err or not operations or not reply.body.startswith(wire.i32(-1)):
        return int(reply.err)
    return int(next(code for _, _, code in wire.multi_results(reply.body) if code))
