"""Clients that observe an ensemble without the lab's help. All times are those of time.monotonic."""

import contextlib
import itertools
import re
import socket
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from clients import (
    CREATE,
    PROBE_PASSWORD,
    Address,
    PipeliningClient,
    Wait,
    buffer,
    handshake,
    receive,
    set_request,
)

POLL_INTERVAL = 0.015
WRITE_INTERVAL = 0.02


@dataclass
class Poll:
    """One response to `srvr`. A server that does not serve has neither a mode nor a zxid."""

    time: float
    mode: str | None
    zxid: int | None


class Observers:
    """A poller and a pipelining client for each server, and one writer that is a probe."""

    def __init__(self, addresses: dict[str, Address]) -> None:
        self.addresses = addresses
        self.polls: dict[str, list[Poll]] = {node: [] for node in addresses}
        # When each acknowledged write was sent, and when its response arrived.
        self.writes: list[tuple[float, float]] = []
        self.value = b"small"
        self.has_stopped = threading.Event()
        self.threads = [threading.Thread(target=self.poll, args=(node,)) for node in addresses]
        self.threads.append(threading.Thread(target=self.write))

        # The waits of the pipelining clients, on their own clocks.
        self.waits: list[Wait] = []
        clients = [PipeliningClient(addresses, node, 8, self.waits.append) for node in addresses]
        self.threads += [threading.Thread(target=client.run, args=(self.has_stopped,)) for client in clients]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        self.wait_until_all_serve()
        return self

    def __exit__(self, *_: object) -> None:
        self.has_stopped.set()
        for thread in self.threads:
            thread.join()

    def poll(self, node: str) -> None:
        while not self.has_stopped.wait(POLL_INTERVAL):
            text = ""
            with contextlib.suppress(OSError), socket.create_connection(self.addresses[node], 1) as connection:
                connection.sendall(b"srvr")
                text = connection.makefile().read()
            mode, zxid = re.search(r"Mode: (\w+)", text), re.search(r"Zxid: (\w+)", text)
            self.polls[node].append(Poll(time.monotonic(), mode[1] if mode else None, int(zxid[1], 16) if zxid else None))

    def write(self) -> None:
        while not self.has_stopped.wait(WRITE_INTERVAL):
            leader = self.leader()
            if leader:
                with contextlib.suppress(OSError), socket.create_connection(self.addresses[leader], 1) as connection:
                    self.write_through(connection)

    def exchange(self, connection: socket.socket, request: bytes) -> bytes:
        connection.sendall(request)
        return receive(connection)

    def write_through(self, connection: socket.socket) -> None:
        self.exchange(connection, handshake(password=PROBE_PASSWORD))
        open_acl = struct.pack(">ii", 1, 31) + buffer(b"world") + buffer(b"anyone")
        create = struct.pack(">ii", 1, CREATE) + buffer(b"/value") + buffer(b"") + open_acl + bytes(4)
        self.exchange(connection, buffer(create))

        for xid in itertools.count(2):
            if self.has_stopped.wait(WRITE_INTERVAL):
                return
            sent = time.monotonic()
            if self.exchange(connection, set_request(xid, self.value))[12:16] == bytes(4):
                self.writes.append((sent, time.monotonic()))

    def leader(self) -> str | None:
        """Returns the server that last reported to lead, with the newest zxid."""
        last = [(polls[-1], node) for node, polls in self.polls.items() if polls]
        leaders = [(poll.zxid or 0, node) for poll, node in last if poll.mode == "leader"]
        return max(leaders)[1] if leaders else None

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + 120
        while not condition():
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out waiting for {what}")
            time.sleep(POLL_INTERVAL)

    def wait_for_writes(self, count: int) -> None:
        """Waits until `count` writes that are sent from now on have been acknowledged."""
        begin = time.monotonic()
        self.wait_until(lambda: len(self.writes) >= count and self.writes[-count][0] > begin, "writes")

    def wait_until_all_serve(self) -> None:
        self.wait_for_writes(5)
        begin = time.monotonic()

        def serves(polls: list[Poll]) -> bool:
            return bool(polls) and polls[-1].time > begin and polls[-1].mode is not None

        self.wait_until(lambda: all(map(serves, self.polls.values())), "all servers")
