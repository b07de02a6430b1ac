"""A worker writes after it has lost its lock.

If the session expires during the critical section, the other worker gets the lock. The first
worker's retry then succeeds in a new session and overwrites the other's update. Modelled on
KAFKA-6082 and Curator's tech note 10.
"""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from common import choose, connect, create_if_missing, require
from kazoo.exceptions import BadVersionError, NodeExistsError


def save_buggy(zk: Any, data: bytes, _version: int) -> None:
    zk.retry(zk.set, "/members", data)


def save_fixed(zk: Any, data: bytes, version: int) -> None:
    """Uses the version as a fencing token: the write fails if another holder has written."""
    zk.retry(zk.set, "/members", data, version)


def try_lock(zk: Any, name: bytes) -> bool:
    with contextlib.suppress(NodeExistsError):
        zk.create("/lock", name, ephemeral=True)
        return True
    stat, session = zk.exists("/lock"), zk.client_id
    return bool(stat and session and stat.ephemeralOwner == session[0])


def join(name: bytes) -> None:
    save = choose(save_buggy, save_fixed)
    zk = connect()
    while True:
        while not zk.retry(try_lock, zk, name):
            time.sleep(0.05)
        members, stat = zk.retry(zk.get, "/members")
        time.sleep(0.3)  # The critical section.
        with contextlib.suppress(BadVersionError):
            if name not in members.split():
                save(zk, members + b" " + name, stat.version)
            break
    # Closing the session releases the lock. If the request is lost, the session expires instead.
    zk.stop()


def main() -> None:
    zk = connect()
    create_if_missing(zk, "/members")
    with ThreadPoolExecutor() as pool:
        list(pool.map(join, [b"a", b"b"]))

    zk.retry(zk.sync, "/members")
    members = zk.retry(zk.get, "/members")[0].split()
    require(sorted(members) == [b"a", b"b"], f"2 workers joined, but the members are {members}")


main()
