"""A service never registers again, because its recovery fails too.

After a session expiry, the service creates its ephemeral znode again, but only tries once. The bug
needs two faults: the expiry, and a connection loss right after it. Modelled on Pulsar issue 23015.
"""

import contextlib
import logging
import time
from typing import Any

from common import choose, connect, eventually, require
from kazoo.client import KazooState
from kazoo.exceptions import KazooException, NodeExistsError


def register(zk: Any) -> None:
    with contextlib.suppress(NodeExistsError):
        zk.create("/service", ephemeral=True)


def recover_buggy(zk: Any) -> None:
    try:
        register(zk)
    except KazooException as error:
        logging.getLogger("service").warning("failed to register: %r", error)


def recover_fixed(zk: Any) -> None:
    zk.retry(register, zk)


def main() -> None:
    recover = choose(recover_buggy, recover_fixed)
    zk = connect()
    previous = KazooState.CONNECTED

    def on_state(state: str) -> None:
        nonlocal previous
        if (previous, state) == (KazooState.LOST, KazooState.CONNECTED):
            zk.handler.spawn(recover, zk)
        previous = state

    zk.add_listener(on_state)
    zk.retry(register, zk)
    time.sleep(0.3)  # The service runs.

    require(eventually(lambda: zk.retry(zk.exists, "/service")), "the service is not registered")


main()
