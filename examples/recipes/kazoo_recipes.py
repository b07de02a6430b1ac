"""Runs one of kazoo's recipes and checks its result, for `zklab test --sweep`.

    kazoo_recipes.py lock|election|queue|locking-queue|counter

The recipes are used as documented. An exception is not a finding: the operation then counts as
possibly applied, or is repeated where that is safe.
"""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

# Time in seconds after which a recipe counts as stuck.
DEADLINE = 18.0


def connect() -> Any:
    retry = {"max_tries": -1, "delay": 0.05, "max_delay": 0.2}
    hosts = os.environ["ZK_HOSTS"]
    zk = KazooClient(hosts, timeout=6, connection_retry=retry, command_retry=retry)
    zk.start(timeout=30)
    return zk


def require(condition: object, message: str) -> None:
    if not condition:
        sys.exit(f"invariant violated: {message}")


def contend(run_exclusively: Callable[[Any, Callable[[], None]], None]) -> None:
    """Checks that two contenders each get a turn, that their turns do not overlap while both keep
    their connections, and that no contender is left behind."""
    turns: list[tuple[float, float]] = []
    finished: list[Any] = []

    def contender(zk: Any) -> None:
        changes: list[str] = []
        zk.add_listener(changes.append)

        def critical_section() -> None:
            start = time.monotonic()
            before = len(changes)
            time.sleep(0.2)
            end = time.monotonic()
            # A holder can rely on its lock only until its connection is suspended. The round trip
            # reveals a connection that has failed silently.
            with contextlib.suppress(KazooException):
                zk.sync("/")
                if len(changes) == before:
                    turns.append((start, end))

        run_exclusively(zk, critical_section)
        finished.append(zk)

    threads = [threading.Thread(target=contender, args=[connect()], daemon=True) for _ in range(2)]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + DEADLINE
    for thread in threads:
        thread.join(deadline - time.monotonic())
    require(len(finished) == 2, f"{len(finished)} of 2 contenders finished")
    turns.sort()
    require(len(turns) < 2 or turns[0][1] <= turns[1][0], "two holders at the same time")
    zk = finished[0]
    zk.retry(zk.sync, "/")
    left = zk.retry(zk.get_children, "/lock")
    require(not left, f"znodes are left behind: {left}")


def lock() -> None:
    def run_exclusively(zk: Any, action: Callable[[], None]) -> None:
        with zk.Lock("/lock"):
            action()

    contend(run_exclusively)


def election() -> None:
    contend(lambda zk, action: zk.Election("/lock").run(action))


def check_delivery(queue: Any, take: Callable[[], bytes | None]) -> None:
    """Checks that every acknowledged item is delivered, and that none is delivered twice."""
    acknowledged = set()
    for item in b"a", b"b":
        with contextlib.suppress(KazooException):
            queue.put(item)
            acknowledged.add(item)
    delivered, errors = [], 0
    deadline = time.monotonic() + DEADLINE
    while queue.client.retry(len, queue) > 0:
        require(time.monotonic() < deadline, "an item is in the queue, but is never delivered")
        try:
            if (taken := take()) is not None:
                delivered.append(taken)
        except KazooException:
            errors += 1
    require(len(set(delivered)) == len(delivered), f"duplicate delivery: {delivered}")
    lost = acknowledged - set(delivered)
    require(len(lost) <= errors, f"items were lost without an error: {sorted(lost)}")


def queue() -> None:
    queue = connect().Queue("/queue")
    check_delivery(queue, queue.get)


def locking_queue() -> None:
    zk = connect()
    queue = zk.LockingQueue("/queue")

    def take() -> bytes | None:
        nonlocal queue
        try:
            item = queue.get(timeout=0.5)
            time.sleep(0.1)  # The consumer processes the item.
            return item if item is not None and queue.consume() else None
        except KazooException:
            # After a session expiry, consume() raises NoNodeError for good. A new object recovers.
            if queue.processing_element and not zk.retry(zk.get_children, "/queue/taken"):
                queue = zk.LockingQueue("/queue")
            raise

    check_delivery(queue, take)


def counter() -> None:
    zk = connect()
    counter = zk.Counter("/counter")
    acknowledged = 0
    for _ in range(3):
        with contextlib.suppress(KazooException):
            counter += 1
            acknowledged += 1
    value = zk.retry(lambda: counter.value)
    require(acknowledged <= value <= 3, f"3 increments resulted in the value {value}")


RECIPES = {
    "lock": lock,
    "election": election,
    "queue": queue,
    "locking-queue": locking_queue,
    "counter": counter,
}

if len(sys.argv) != 2 or sys.argv[1] not in RECIPES:
    sys.exit(f"usage: {sys.argv[0]} {'|'.join(RECIPES)}")
RECIPES[sys.argv[1]]()
