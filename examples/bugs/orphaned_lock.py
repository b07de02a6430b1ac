"""A lock waits forever behind a znode of its own.

If the response to the sequential create is lost, the retry creates a second znode. The first one
belongs to the same live session, so it is never deleted. Modelled on CURATOR-45.
"""

import contextlib
import time
import uuid
from typing import Any

from common import choose, connect, create_if_missing, eventually, require
from kazoo.exceptions import NoNodeError


def enqueue_buggy(zk: Any) -> str:
    return zk.retry(zk.create, "/locks/lock-", ephemeral=True, sequence=True)


def enqueue_fixed(zk: Any) -> str:
    """Puts a unique prefix into the name, and looks for it before every attempt."""
    prefix = f"{uuid.uuid4()}-lock-"

    def attempt() -> str:
        zk.sync("/locks")
        for name in zk.get_children("/locks"):
            if name.startswith(prefix):
                return f"/locks/{name}"
        return zk.create(f"/locks/{prefix}", ephemeral=True, sequence=True)

    return zk.retry(attempt)


def main() -> None:
    enqueue = choose(enqueue_buggy, enqueue_fixed)
    zk = connect()
    create_if_missing(zk, "/locks")
    own = enqueue(zk)

    def is_first() -> bool:
        nonlocal own
        names = sorted(zk.retry(zk.get_children, "/locks"), key=lambda name: name[-10:])
        queue = [f"/locks/{name}" for name in names]
        if own not in queue:  # The session has expired.
            own = enqueue(zk)
        return queue[:1] == [own]

    require(eventually(is_first), "the only contender did not get the lock")
    time.sleep(0.2)  # The critical section.
    with contextlib.suppress(NoNodeError):
        zk.retry(zk.delete, own)


main()
