"""A job discards a checkpoint to which ZooKeeper still points.

If the response to the create is lost, the retry fails with NodeExists. The job concludes that
another job won, and deletes its own state. Modelled on FLINK-22494.
"""

import uuid
from typing import Any

from common import choose, connect, require
from kazoo.exceptions import NodeExistsError


def publish_buggy(zk: Any, handle: bytes) -> bool:
    try:
        zk.retry(zk.create, "/checkpoint", handle)
    except NodeExistsError:
        return False
    return True


def publish_fixed(zk: Any, handle: bytes) -> bool:
    """Checks whether the existing znode is the result of an earlier attempt."""
    try:
        zk.retry(zk.create, "/checkpoint", handle)
    except NodeExistsError:
        return zk.retry(zk.get, "/checkpoint")[0] == handle
    return True


def main() -> None:
    publish = choose(publish_buggy, publish_fixed)
    zk = connect()
    handle = uuid.uuid4().hex.encode()
    storage = {handle: "the job's state"}
    if not publish(zk, handle):
        del storage[handle]

    latest, _ = zk.retry(zk.get, "/checkpoint")
    require(latest in storage, "the latest checkpoint has been discarded")


main()
