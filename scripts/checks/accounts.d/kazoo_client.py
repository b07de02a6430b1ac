"""Writes through kazoo, and prints its own times: `kazoo_client.py TIMEOUT_MS`. libraries.py describes the output."""

import contextlib
import os
import sys
import time

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, SessionExpiredError
from kazoo.retry import KazooRetry

REQUEST_INTERVAL = 0.02


def main() -> None:
    retry = KazooRetry(max_tries=-1, max_delay=1)
    client = KazooClient(os.environ["ZK_HOSTS"], timeout=int(sys.argv[1]) / 1000, connection_retry=retry)
    client.start(timeout=60)

    while True:
        with contextlib.suppress(ConnectionLoss, SessionExpiredError):
            client.set("/", b"x")
            if client.client_id:
                print("written", time.monotonic_ns(), client.client_id[0], flush=True)
        time.sleep(REQUEST_INTERVAL)


if __name__ == "__main__":
    main()
