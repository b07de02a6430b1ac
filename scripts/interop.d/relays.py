"""Ensembles whose quorum connections pass through relays that a test can stall."""

import contextlib
import socket
import threading
import time
from collections.abc import Iterable
from typing import Any

from servers import Ensemble, Server
from wire import QUORUM_PORT

# Server N reaches another server's quorum port at RELAY_PORT + N of that server's address.
RELAY_PORT = 2900


class Relay:
    """Forwards one learner's connections to one leader. Stalled bytes are delayed, not lost."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.to_leader, self.to_learner = threading.Event(), threading.Event()
        self.learner_sockets: list[socket.socket] = []
        self.resume()
        self.listener = socket.create_server((host, port))
        threading.Thread(target=self._accept, daemon=True).start()

    def stall(self, to_leader: bool = True, to_learner: bool = True) -> None:
        if to_leader:
            self.to_leader.clear()
        if to_learner:
            self.to_learner.clear()

    def resume(self) -> None:
        self.to_leader.set()
        self.to_learner.set()

    def close(self) -> None:
        _shut_down([self.listener, *self.learner_sockets])
        self.listener.close()
        self.resume()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                learner, _ = self.listener.accept()
                threading.Thread(target=self._serve, args=(learner,), daemon=True).start()

    def _serve(self, learner: socket.socket) -> None:
        with learner, contextlib.suppress(OSError), self._dial() as leader:
            self.learner_sockets.append(learner)
            back = threading.Thread(
                target=self._copy, args=(leader, learner, self.to_learner), daemon=True
            )
            back.start()
            self._copy(learner, leader, self.to_leader)
            back.join()

    def _dial(self) -> socket.socket:
        # A learner may be faster than its leader, and would retry a refused connection itself.
        for _ in range(200):
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection((self.host, QUORUM_PORT))
            time.sleep(0.005)
        raise ConnectionRefusedError

    def _copy(self, source: socket.socket, sink: socket.socket, is_open: threading.Event) -> None:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                if not is_open.is_set():
                    is_open.wait()
                    # Deliver the backlog in one piece, as a retransmission would.
                    with contextlib.suppress(BlockingIOError):
                        data += source.recv(1 << 20, socket.MSG_DONTWAIT)
                sink.sendall(data)
        is_open.wait()
        _shut_down([source, sink])


def _shut_down(sockets: Iterable[socket.socket]) -> None:
    for one in sockets:
        with contextlib.suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)


class RelayedServer(Server):
    """A server whose member list names the relays instead of the other servers' quorum ports."""

    def members(self) -> list[str]:
        own = f"server.{self.sid}="
        relayed = f":{RELAY_PORT + self.sid}:"
        return [
            line if line.startswith(own) else line.replace(f":{QUORUM_PORT}:", relayed)
            for line in super().members()
        ]


class RelayedEnsemble(Ensemble):
    """An ensemble with a relay for each ordered pair of servers. Elections are not relayed."""

    def __init__(self, run: Any, name: str, kinds: list[str], **keywords: Any) -> None:
        super().__init__(run, name, kinds, **keywords)
        for server in self.servers:
            server.__class__ = RelayedServer
        self.relays = {
            (learner.sid, leader.sid): Relay(leader.host, RELAY_PORT + learner.sid)
            for learner in self.servers
            for leader in self.servers
            if learner is not leader
        }

    def relay(self, learner: Server, leader: Server) -> Relay:
        return self.relays[learner.sid, leader.sid]

    def heal(self) -> None:
        for relay in self.relays.values():
            relay.resume()

    def stop(self) -> None:
        for relay in self.relays.values():
            relay.close()
        super().stop()
