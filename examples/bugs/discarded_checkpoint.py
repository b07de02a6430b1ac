"""A job discards a checkpoint to which ZooKeeper still points.

If the response to the create is lost, the retry fails with NodeExists. The job concludes that
another job won, and deletes its own state. Modelled on FLINK-22494.
"""

import uuid
from typing import Any

from common import choose, connect, require
from kazoo.exceptions import NodeExistsError


def publish_buggy(zk: Any, path: str, handle: bytes) -> bool:
    try:
        zk.retry(zk.create, path, handle)
    except NodeExistsError:
        return False
    return True


def publish_fixed(zk: Any, path: str, handle: bytes) -> bool:
    """Checks whether the existing znode is the result of an earlier attempt."""
    try:
        zk.retry(zk.create, path, handle)
    except NodeExistsError:
        return zk.retry(zk.get, path)[0] == handle
    return True


def main() -> None:
    publish = choose(publish_buggy, publish_fixed)
    zk = connect()
    storage = {}
    for number in range(20):
        path, handle = f"/checkpoint-{number}", uuid.uuid4().hex.encode()
        storage[handle] = "the job's state"
        if not publish(zk, path, handle):
            del storage[handle]

        published, _ = zk.retry(zk.get, path)
        require(published in storage, f"{path} points to state that has been discarded")


main()
