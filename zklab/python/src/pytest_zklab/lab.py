"""Controls a lab through the zklab program. This module does not depend on pytest."""

import functools
import importlib.metadata
import itertools
import json
import os
import subprocess
import time
from dataclasses import dataclass
from typing import Any, Self

_lab_numbers = itertools.count(1)
# Tests may change the working directory.
_START_DIR = os.getcwd()


def program() -> str:
    """Returns the zklab program to run."""
    name = os.environ.get("ZKLAB") or _bundled_program() or "zklab"
    return os.path.join(_START_DIR, name) if os.sep in name else name


@functools.cache
def _bundled_program() -> str | None:
    """Returns the program that the wheel installed, whose directory need not be on the PATH."""
    try:
        files = importlib.metadata.files("pytest-zklab") or []
    except importlib.metadata.PackageNotFoundError:
        return None
    paths = (str(file.locate()) for file in files if file.name == "zklab")
    return next(filter(os.path.isfile, paths), None)


class LabError(Exception):
    """A zklab command failed. `status` is its exit status."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


@dataclass
class Fault:
    """A fault that is aimed at clients."""

    lab: Lab
    id: str

    @property
    def fired(self) -> int:
        """The number of times that the fault has fired."""
        return sum(rule["fired"] for rule in self.lab.rules() if rule["id"] == self.id)

    def wait(self, timeout: float = 10) -> None:
        """Waits until the fault has fired, for at most `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while not self.fired:
            if time.monotonic() > deadline:
                raise LabError(f"fault {self.id} did not fire within {timeout} s", 3)
            time.sleep(0.02)

    def cancel(self) -> None:
        """Removes the fault, and no longer requires it to have fired."""
        self.lab._expected.discard(self.id)
        try:
            self.lab.run("heal", self.id)
        except LabError:
            # A fault that is used up no longer exists.
            if not self.fired:
                raise


class Lab:
    """An ensemble that lives until `close`, or until this process exits.

    Each method runs the zklab command of the same name. Keyword arguments become its options:
    `nth=2` is `--nth 2`, `for_="2s"` is `--for 2s`, `wait=True` is `--wait`, and a list repeats the
    option. The constructor takes the options of `zklab up`.
    """

    def __init__(self, *args: str, **options: object) -> None:
        self.name = f"py-{os.getpid()}-{next(_lab_numbers)}"
        self._program = program()
        self._expected: set[str] = set()
        if not any(arg.startswith(("--nodes", "-n")) for arg in args):
            options.setdefault("nodes", 3)
        # zkd would otherwise hide a short election from most clients, which Apache does not.
        self.run("up", "--set=leaderGapMaxMs=0", *args, relay=True, owner=os.getpid(), **options)
        #: The connect string for the code under test.
        self.hosts: str = self.run("env")["ZK_HOSTS"]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Tears the lab down."""
        self.run("down", if_up=True)

    def drop_request(self, op: str = "any", path: str | None = None, **options: object) -> Fault:
        """Closes the connection instead of forwarding the next matching request."""
        return self._inject("drop-request", op, path, **options)

    def drop_response(self, op: str = "any", path: str | None = None, **options: object) -> Fault:
        """Applies the next matching request, discards its response and closes the connection."""
        return self._inject("drop-response", op, path, **options)

    def delay_request(
        self, delay: str, op: str = "any", path: str | None = None, **options: object
    ) -> Fault:
        """Delays the next matching request, for example by "2s"."""
        return self._inject("delay", "request", delay, op, path, **options)

    def delay_response(
        self, delay: str, op: str = "any", path: str | None = None, **options: object
    ) -> Fault:
        """Delays the response to the next matching request."""
        return self._inject("delay", "response", delay, op, path, **options)

    def delay_event(self, delay: str, path: str | None = None, **options: object) -> Fault:
        """Delays the next matching watch event."""
        return self._inject("delay", "event", delay, path, **options)

    def disconnect(
        self, op: str | None = None, path: str | None = None, **options: object
    ) -> Fault:
        """Disconnects clients (default: all): now, or after the next matching request."""
        return self._inject("disconnect", _operation(op, path), path, **options)

    def expire(self, op: str | None = None, path: str | None = None, **options: object) -> Fault:
        """Expires sessions (default: all): now, or after the next matching request."""
        if not (op or path or options.keys() & {"app", "session", "owner"}):
            options["all"] = True
        return self._inject("expire", _operation(op, path), path, **options)

    def pause_client(
        self, op: str | None = None, path: str | None = None, **options: object
    ) -> Fault:
        """Pauses an application that the lab started, until its session has expired."""
        return self._inject("pause-client", _operation(op, path), path, **options)

    def route(self, node: str, **options: object) -> Fault:
        """Sends a client's next connection to `node`, such as "n2" or "leader"."""
        return self._inject("route", node, **options)

    def kill_leader(self, **options: object) -> None:
        """Kills the leader, which disconnects all clients, and waits for a new one."""
        self.run("kill-leader", **options)

    def kill(self, *nodes: str, **options: object) -> None:
        """Kills nodes, given as names or as a role such as "majority"."""
        self.run("kill", *nodes, **options)

    def partition(self, *kind: str, **options: object) -> None:
        """Partitions the network, as in `partition("isolate", "leader")`. Needs `net="auto"`."""
        self.run("partition", *kind, **options)

    def heal(self) -> None:
        """Removes all faults, restarts the nodes that are down, and waits until all serve."""
        self.run("heal", wait=True)

    def sessions(self) -> list[dict[str, Any]]:
        """Returns the sessions, each with `id`, `app`, `server`, `timeout_ms` and `ephemerals`."""
        return self.run("sessions")["sessions"]

    def rules(self) -> list[dict[str, Any]]:
        """Returns the faults aimed at clients, each with `id`, `fault`, `matched` and `fired`."""
        return self.run("rules")["rules"]

    def unfired(self) -> list[str]:
        """Describes the faults that this object injected and that have never fired."""
        rules = self.rules() if self._expected else []
        return [r["fault"] for r in rules if r["id"] in self._expected and not r["fired"]]

    def run(self, *args: object, **options: object) -> Any:
        """Runs any zklab command on this lab, and returns the last JSON object that it prints."""
        lines = self.output("--json", *args, **options).splitlines()
        return json.loads(lines[-1]) if lines else None

    def output(self, *args: object, **options: object) -> str:
        """Runs any zklab command on this lab, and returns its standard output."""
        words = [str(arg) for arg in args if arg is not None] + _flags(options)
        try:
            done = subprocess.run(
                [self._program, "--lab", self.name, *words],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
            )
        except OSError as error:
            hint = "put zklab on the PATH, or set ZKLAB to its path"
            raise LabError(f"failed to run {self._program}: {error.strerror}; {hint}", 5) from None
        if done.returncode != 0:
            message = (done.stderr or done.stdout).strip()
            raise LabError(f"`zklab {' '.join(words)}` failed: {message}", done.returncode)
        return done.stdout

    def _inject(self, *args: object, **options: object) -> Fault:
        fault = Fault(self, self.run(*args, **options)["id"])
        self._expected.add(fault.id)
        return fault


def _operation(op: str | None, path: str | None) -> str | None:
    """Returns the operation, which the command line requires before a path."""
    return op or ("any" if path else None)


def _flags(options: dict[str, object]) -> list[str]:
    flags = []
    for key, values in options.items():
        flag = "--" + key.rstrip("_").replace("_", "-")
        for value in values if isinstance(values, (list, tuple)) else [values]:
            if value is None:
                # Omitting a selector such as `session` would widen the fault to other clients.
                raise ValueError(f"the option {key} is None")
            if value is not False:
                flags.append(flag if value is True else f"{flag}={value}")
    return flags
