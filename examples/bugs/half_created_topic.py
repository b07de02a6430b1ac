"""An operation of two requests is left half done.

If the connection is lost between the two creates, the retry finds the first znode and concludes
that the topic is complete. Modelled on ClickHouse pull request 108234.
"""

import contextlib
from typing import Any

from common import choose, connect, require
from kazoo.exceptions import NodeExistsError


def create_topic_buggy(zk: Any) -> None:
    with contextlib.suppress(NodeExistsError):
        zk.create("/topic")
        zk.create("/topic/partitions", b"8")


def create_topic_fixed(zk: Any) -> None:
    """Creates both znodes atomically. `commit` returns NodeExists instead of raising it."""
    transaction = zk.transaction()
    transaction.create("/topic")
    transaction.create("/topic/partitions", b"8")
    transaction.commit()


def main() -> None:
    create_topic = choose(create_topic_buggy, create_topic_fixed)
    zk = connect()
    zk.retry(create_topic, zk)

    require(zk.retry(zk.exists, "/topic/partitions"), "the topic has no partitions")


main()
