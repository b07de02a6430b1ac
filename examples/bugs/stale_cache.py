"""A cache misses a change that is made while its client is disconnected.

kazoo discards all watches when a connection is lost, and the cache does not read the znode again
after reconnecting. Modelled on Pulsar issue 20405 and kazoo issue 151.
"""

import threading
import time
from typing import Any

from common import choose, connect, create_if_missing, eventually, require
from kazoo.client import KazooState
from kazoo.protocol.states import EventType


class BuggyCache:
    def __init__(self, zk: Any) -> None:
        self.zk = zk
        self.lock = threading.Lock()

    def refresh(self) -> None:
        with self.lock:
            self.value, _ = self.zk.retry(self.zk.get, "/flag", watch=self.on_event)

    def on_event(self, event: Any) -> None:
        if event.type == EventType.CHANGED:
            self.refresh()


class FixedCache(BuggyCache):
    """Also refreshes after every reconnect."""

    def __init__(self, zk: Any) -> None:
        super().__init__(zk)
        zk.add_listener(self.on_state)

    def on_state(self, state: str) -> None:
        if state == KazooState.CONNECTED:
            self.zk.handler.spawn(self.refresh)


def main() -> None:
    writer = connect()
    create_if_missing(writer, "/flag", b"off")
    cache = choose(BuggyCache, FixedCache)(connect())
    cache.refresh()
    time.sleep(0.1)
    writer.retry(writer.set, "/flag", b"on")

    require(eventually(lambda: cache.value == b"on"), "the cache still has the old value")


main()
