"""A broker relies on the ephemeral znode of its previous session.

After a connection loss, the broker starts a new session and finds its id already registered. That
znode disappears when the previous session expires. Modelled on KAFKA-1387.
"""

import contextlib
import time
from typing import Any

from common import choose, connect, require
from kazoo.exceptions import (
    ConnectionLoss,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
)


def register_buggy(zk: Any) -> None:
    with contextlib.suppress(NodeExistsError):
        zk.create("/broker", ephemeral=True)


def register_fixed(zk: Any) -> None:
    """Replaces the znode of a previous session. No other process uses this broker's id."""
    while True:
        with contextlib.suppress(NodeExistsError):
            zk.create("/broker", ephemeral=True)
            return
        with contextlib.suppress(NoNodeError):
            zk.delete("/broker")


def main() -> None:
    register = choose(register_buggy, register_fixed)
    while True:
        # After any failure, the broker starts again with a new session.
        zk = connect()
        with contextlib.suppress(ConnectionLoss, SessionExpiredError):
            register(zk)
            time.sleep(0.2)  # The broker runs.
            stat, session = zk.exists("/broker"), zk.client_id
            if stat and session:
                break

    require(stat.ephemeralOwner == session[0], "the registration belongs to an abandoned session")


main()
