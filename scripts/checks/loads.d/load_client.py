"""An asynchronous client that checks the order and content of everything that it receives."""

import asyncio
import socket
import ssl
import struct
from collections.abc import Sequence
from typing import NamedTuple

import wire
from wire import CLIENT_PORT, buffer, i32, i64, ustring

# The clients send no pings, so their sessions must last for a whole load.
SESSION_TIMEOUT_MS = 600_000
SLOW_READ_BYTES, SLOW_READ_PAUSE_S = 128 << 10, 0.005
HEADER = struct.Struct("!iqi")
STAT_BYTES = 68


class Request(NamedTuple):
    """A request, with the start and the length of the expected response body."""

    op: int
    body: bytes
    start: bytes = b""
    length: int | None = None


def create(path: str, value: bytes = b"") -> Request:
    return Request(wire.CREATE, wire.create_body(path, value), ustring(path))


def set_data(path: str, value: bytes) -> Request:
    return Request(wire.SET_DATA, ustring(path) + buffer(value) + i32(-1), length=STAT_BYTES)


def get_data(path: str, value: bytes, watch: bool = False) -> Request:
    body = ustring(path) + wire.boolean(watch)
    return Request(wire.GET_DATA, body, buffer(value), 4 + len(value) + STAT_BYTES)


def get_children(path: str, names: Sequence[str], watch: bool = False) -> Request:
    listed = wire.vector(names, ustring)
    return Request(wire.GET_CHILDREN, ustring(path) + wire.boolean(watch), listed, len(listed))


def multi(parts: Sequence[Request], op: int = wire.MULTI) -> Request:
    body = b"".join(i32(part.op) + b"\0" + i32(-1) + part.body for part in parts)
    start = i32(parts[0].op) + b"\0" + i32(0) + parts[0].start
    length = sum(9 + (part.length or len(part.start)) for part in parts) + 9
    return Request(op, body + i32(-1) + b"\1" + i32(-1), start, length)


def in_multis(parts: Sequence[Request], size: int = 1000) -> list[Request]:
    size = max(1, min(size, 500_000 // (len(parts[0].body) + 50)))
    return [multi(parts[at : at + size]) for at in range(0, len(parts), size)]


def event(kind: int, path: str) -> bytes:
    return i32(kind) + i32(3) + ustring(path)


class Client:
    """One session. A slow client has a small socket buffer, and pauses while it reads."""

    def __init__(self, host: str, tls: ssl.SSLContext | None, is_slow: bool) -> None:
        self.host, self.tls, self.is_slow = host, tls, is_slow
        self.session = i64(0) + buffer(bytes(16))
        self.sent = self.received = self.zxid = 0

    async def connect(self) -> None:
        """Opens the session, or moves it to a new connection."""
        sock = socket.socket()
        if self.is_slow:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SLOW_READ_BYTES)
        sock.connect((self.host, CLIENT_PORT))
        self.reader, self.writer = await asyncio.open_connection(
            sock=sock, ssl=self.tls, server_hostname="" if self.tls else None
        )
        self.writer.write(buffer(i32(0) + i64(self.zxid) + i32(SESSION_TIMEOUT_MS) + self.session))
        self.session = (await self.read_frame())[8:36]

    async def read(self, count: int) -> bytes:
        parts = []
        while self.is_slow and count > SLOW_READ_BYTES:
            parts.append(await self.reader.readexactly(SLOW_READ_BYTES))
            count -= SLOW_READ_BYTES
            await asyncio.sleep(SLOW_READ_PAUSE_S)
        return b"".join([*parts, await self.reader.readexactly(count)])

    async def read_frame(self) -> bytes:
        return await self.read(int.from_bytes(await self.reader.readexactly(4), "big"))

    def send(self, requests: Sequence[Request]) -> None:
        numbered = enumerate(requests, self.sent + 1)
        self.writer.write(b"".join(buffer(i32(xid) + i32(it.op) + it.body) for xid, it in numbered))
        self.sent += len(requests)

    async def expect_response(self, request: Request) -> None:
        frame = await self.read_frame()
        xid, zxid, error = HEADER.unpack_from(frame)
        self.received += 1
        what = f"response {self.received} (opcode {request.op})"
        assert (xid, error) == (self.received, 0), f"{what} has xid {xid} and error {error}"
        assert zxid >= self.zxid, f"{what} has an older zxid"
        assert request.length in (None, len(frame) - HEADER.size), f"{what} has the wrong length"
        assert frame.startswith(request.start, HEADER.size), f"{what} has the wrong content"
        self.zxid = zxid

    async def expect_events(self, events: Sequence[bytes]) -> None:
        """Receives exactly these events, in this order."""
        for first in range(0, len(events), 500):
            group, at = events[first : first + 500], 0
            received = await self.read(sum(map(len, group)) + len(group) * (4 + HEADER.size))
            for body in group:
                at += 4 + HEADER.size
                assert received.startswith(body, at), "an event is missing or out of order"
                at += len(body)

    async def call(self, requests: Sequence[Request], depth: int = 8) -> None:
        """Sends `depth` requests at a time, and checks their responses."""
        for at in range(0, len(requests), depth):
            self.send(requests[at : at + depth])
            for request in requests[at : at + depth]:
                await self.expect_response(request)
