"""The raw client itself, against a server that the test plays."""

import contextlib
import socket
import threading

import wire
from harness import same, test
from test_differences import is_readable
from wire import Raw, i32, i64


@test("wire")
def test_a_server_that_sleeps_on_an_answer_is_woken(t):
    host = f"{t.run.net.prefix}.20"

    def answer_with_the_ping(listener):
        with listener.accept()[0] as client, client.makefile("rb") as requests:
            held = b""
            while request := requests.read(12):
                held += i32(16) + request[4:8] + i64(0) + i32(0)
                if request[8:] == i32(wire.PING):
                    client.sendall(held)
                    held = b""

    with socket.create_server((host, 0)) as listener:
        threading.Thread(target=answer_with_the_ping, args=(listener,), daemon=True).start()
        wire.OVERSLEEPING.add(host)
        c = Raw(host, timeout_ms=30, port=listener.getsockname()[1], handshake=False)
        with contextlib.closing(c.sock):
            for _ in range(3):
                c.call(wire.WHO_AM_I)
            assert not is_readable(c, 0), "the response to the last ping counts as a message"
            c.send(wire.PING)
            assert is_readable(c, 30), "the response to the test's own request is missed"
            c.reply()
        same("the answers, and none to a ping", [reply.xid for reply in c.log], [1, 2, 3, 4])
