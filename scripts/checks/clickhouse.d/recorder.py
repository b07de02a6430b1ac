"""A proxy in front of one client port that records the opcodes of ClickHouse's requests."""

import contextlib
import socket
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from wire import Reader

PROXY_PORT = 2182
PING, MULTI, MULTI_READ = 11, 14, 22
CREATES = (1, 15, 19, 502)
SET_DATA = 5
# Size in bytes of what follows the path in each other operation of a multi or multiRead.
ARGUMENT_BYTES = {2: 4, 3: 1, 4: 1, 8: 1, 12: 1, 13: 4, 500: 2, 501: 4, 503: 4, 504: 72, 505: 4, 506: 4, 507: 4}


@dataclass
class Recording:
    """The requests that all proxies have seen, without pings."""

    opcodes: list[int] = field(default_factory=list)
    # Every opcode so far, including those inside a multi or multiRead.
    distinct_opcodes: set[int] = field(default_factory=set)
    # If set, the next multi is forwarded inside this context manager.
    around_next_multi: Callable[[], contextlib.AbstractContextManager[None]] | None = None


def inner_opcodes(body: bytes) -> set[int]:
    """Returns the opcodes in the body of a multi or multiRead."""
    reader, found = Reader(body), set[int]()
    while True:
        code, is_done, _ = reader.i32(), reader.boolean(), reader.i32()
        if is_done:
            return found
        found.add(code)
        reader.buffer()
        if code in CREATES:
            _ = reader.buffer(), reader.acl(), reader.i32()
        elif code == SET_DATA:
            _ = reader.buffer(), reader.i32()
        else:
            reader.take(f">{ARGUMENT_BYTES[code]}s")


class Proxy:
    def __init__(self, host: str, recording: Recording) -> None:
        self.host, self.recording = host, recording
        self.listener = socket.create_server((host, PROXY_PORT))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            try:
                server = socket.create_connection((self.host, 2181))
            except OSError:
                client.close()
                continue
            for copy in (self._copy_requests, self._copy_responses):
                threading.Thread(target=_run_copy, args=(copy, client, server), daemon=True).start()

    def _copy_requests(self, client: socket.socket, server: socket.socket) -> None:
        stream, is_connect_request = client.makefile("rb"), True
        while len(prefix := stream.read(4)) == 4:
            frame = stream.read(struct.unpack(">i", prefix)[0])
            with contextlib.nullcontext() if is_connect_request else self._record(frame):
                server.sendall(prefix + frame)
            is_connect_request = False

    def _record(self, frame: bytes) -> contextlib.AbstractContextManager[None]:
        recording, code = self.recording, struct.unpack_from(">i", frame, 4)[0]
        if code != PING:
            recording.opcodes.append(code)
            recording.distinct_opcodes |= {code} | (inner_opcodes(frame[8:]) if code in (MULTI, MULTI_READ) else set())
        if code == MULTI and (around := recording.around_next_multi):
            recording.around_next_multi = None
            return around()
        return contextlib.nullcontext()

    def _copy_responses(self, client: socket.socket, server: socket.socket) -> None:
        while data := server.recv(1 << 16):
            client.sendall(data)


def _run_copy(copy: Callable[[socket.socket, socket.socket], None], *ends: socket.socket) -> None:
    with contextlib.suppress(OSError):
        copy(*ends)
    for end in ends:
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
