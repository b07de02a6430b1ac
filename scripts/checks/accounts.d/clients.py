"""Clients that time their own waits. As a program, it is a lab's application: `clients.py FILE`."""

import contextlib
import itertools
import json
import os
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator

Address = tuple[str, int]
# The server on which a wait began, its start and its end.
Wait = tuple[str, float, float]

CREATE, SET_DATA = 1, 5
SESSION_TIMEOUT_MS = 10_000
READ_TIMEOUT = 3
REQUEST_INTERVAL = 0.05
RECORDED_WAIT_MIN = 0.02
# The lab does not count a session that is opened with this password among the clients.
PROBE_PASSWORD = b"zklab probe only"


def buffer(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def set_request(xid: int, value: bytes) -> bytes:
    return buffer(struct.pack(">ii", xid, SET_DATA) + buffer(b"/value") + buffer(value) + struct.pack(">i", -1))


def handshake(session: int = 0, password: bytes = bytes(16)) -> bytes:
    return buffer(struct.pack(">iqiq", 0, 0, SESSION_TIMEOUT_MS, session) + buffer(password))


def receive(connection: socket.socket) -> bytes:
    def read(count: int) -> bytes:
        data = b""
        while len(data) < count:
            part = connection.recv(count - len(data))
            if not part:
                raise ConnectionResetError
            data += part
        return data

    return read(struct.unpack(">i", read(4))[0])


class PipeliningClient:
    """Sends several writes at once, and resumes its session on the next server if a connection fails."""

    def __init__(self, addresses: dict[str, Address], first: str, depth: int, record: Callable[[Wait], object]) -> None:
        self.addresses, self.first, self.depth, self.record = addresses, first, depth, record
        self.session, self.password = 0, bytes(16)
        # The server and the start of the current wait.
        self.waiting: tuple[str, float] | None = None

    def run(self, has_stopped: threading.Event) -> None:
        nodes: Iterator[str] = itertools.dropwhile(lambda node: node != self.first, itertools.cycle(self.addresses))
        for node in nodes:
            if has_stopped.wait(REQUEST_INTERVAL):
                return
            with contextlib.suppress(OSError), socket.create_connection(self.addresses[node], 1) as connection:
                connection.settimeout(READ_TIMEOUT)
                self.use(node, connection, has_stopped)

    def use(self, node: str, connection: socket.socket, has_stopped: threading.Event) -> None:
        self.waiting = self.waiting or (node, time.monotonic())
        connection.sendall(handshake(self.session, self.password))
        response = receive(connection)
        self.session, self.password = struct.unpack(">q", response[8:16])[0], response[20:36]

        xids = itertools.count(1)
        while self.session:
            sent = (node, time.monotonic())
            self.waiting = self.waiting or sent
            connection.sendall(b"".join(set_request(next(xids), b"small") for _ in range(self.depth)))

            # The wait for a connection lasts until the first repeated write has been answered.
            for _ in range(self.depth):
                receive(connection)
                if self.waiting != sent:
                    self.end_wait()
                    self.waiting = sent
            self.end_wait()

            if has_stopped.wait(REQUEST_INTERVAL):
                return

    def end_wait(self) -> None:
        if self.waiting and time.monotonic() - self.waiting[1] >= RECORDED_WAIT_MIN:
            self.record((*self.waiting, time.monotonic()))
        self.waiting = None


def main() -> None:
    hosts = [address.split(":") for address in os.environ["ZK_HOSTS"].split(",")]
    addresses = {f"n{number}": (host, int(port)) for number, (host, port) in enumerate(hosts, 1)}
    with open(sys.argv[1], "a", buffering=1) as file:
        client = PipeliningClient(addresses, min(addresses), 4, lambda wait: file.write(json.dumps(wait) + "\n"))
        client.run(threading.Event())


if __name__ == "__main__":
    main()
