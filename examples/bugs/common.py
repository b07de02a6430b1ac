"""Helpers that the kazoo programs in this directory share."""

import contextlib
import os
import sys
import time
from collections.abc import Callable
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError

# Time in seconds after which a program counts as stuck.
DEADLINE = 5.0


def choose[T](buggy: T, fixed: T) -> T:
    """Returns the implementation that the command line names."""
    if sys.argv[1:] not in (["buggy"], ["fixed"]):
        sys.exit(f"usage: {sys.argv[0]} buggy|fixed")
    return buggy if sys.argv[1] == "buggy" else fixed


def connect() -> Any:
    """Returns a client whose `retry` method retries after connection loss and session expiry."""
    retry = {"max_tries": -1, "delay": 0.05, "max_delay": 0.2}
    hosts = os.environ["ZK_HOSTS"]
    zk = KazooClient(hosts, timeout=6, connection_retry=retry, command_retry=retry)
    # `start` would fail if the connection is lost right after the handshake.
    if not zk.start_async().wait(30):
        raise TimeoutError(f"failed to connect to {hosts}")
    return zk


def create_if_missing(zk: Any, path: str, data: bytes = b"") -> None:
    with contextlib.suppress(NodeExistsError):
        zk.retry(zk.create, path, data)


def require(condition: object, message: str) -> None:
    """Exits with status 1 if the program's invariant does not hold."""
    if not condition:
        sys.exit(f"invariant violated: {message}")


def eventually(condition: Callable[[], object]) -> bool:
    """Returns whether `condition` becomes true before the deadline."""
    deadline = time.monotonic() + DEADLINE
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True
