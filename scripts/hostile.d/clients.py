"""What bad clients do. Each case asserts what its docstring says, which goes into the table, and gives the MiB that may stay if
they are more than usual."""

import contextlib
import select
import socket
import struct
import time

import wire
from wire import Closed, Raw, eventually, i32, i64, ustring

FRAME_MAX = 0xfffff


def crowd(server, count, **keywords):
    """From so many loopback addresses that maxClientCnxns stops none."""
    return (Raw(server.host, source=f"127.1.0.{1 + number % 250}", **keywords) for number in range(count))


def open_ones(clients):
    poll = select.poll()
    for client in clients:
        poll.register(client.sock, select.POLLRDHUP)
    return len(clients) - len(poll.poll(0))


def say(client, data):
    with contextlib.suppress(ConnectionError):
        client.sock.sendall(data)


def metric(server, name):
    return int(wire.four_letter(server.host, "mntr").split(f"zk_{name}\t")[1].split()[0])


def nobody(server):
    """Nothing, for comparison."""
    time.sleep(3)


def slow_loris(server):
    """2,000 connections, half of them with a session, send a byte a second. All are closed."""
    clients = [*crowd(server, 1000, handshake=False), *crowd(server, 1000, timeout_ms=4000)]
    for byte in i32(1000) + bytes(30):
        for client in clients:
            say(client, bytes([byte]))
        if not open_ones(clients):
            return
        time.sleep(1)
    raise AssertionError(f"{open_ones(clients)} are still open")


def half_open(server):
    """3,000 silent connections on the client port, 300 each on the quorum and election ports. All are closed."""
    clients = [c for port, count in ((2181, 3000), (2888, 300), (3888, 300)) for c in crowd(server, count, handshake=False, port=port)]
    eventually("all are closed", lambda: not open_ones(clients), 60, 0.5)


def connection_storm(server):
    """20,000 connections that are reset at once, then 1,000 from one address. 60 of those stay."""
    for client in crowd(server, 20_000, handshake=False):
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.abandon()
    clients = [Raw(server.host, source="127.1.1.1", handshake=False) for _ in range(1000)]
    eventually("60 are left", lambda: open_ones(clients) == 60)


def endless_frames(server):
    """A frame of 2 GiB is refused. 1,000 sessions send 1 MiB but for its last byte; at most 256 MiB of that are kept,
    and another client still writes 1 MB."""
    (giant,) = crowd(server, 1)
    say(giant, i32(2**31 - 1))
    giant.expect_closed()
    clients = list(crowd(server, 1000, timeout_ms=40_000))
    for client in clients:
        say(client, i32(FRAME_MAX) + bytes(FRAME_MAX - 1))
    with Raw(server.host) as writer:
        writer.made("/large", bytes(1_000_000))
    eventually("the oldest are cut off", lambda: open_ones(clients) <= 260, 20)


def watch(client, first, count):
    paths = wire.vector(range(first, first + count), lambda number: ustring(f"/not/there/{number}"))
    assert client.call(wire.SET_WATCHES, i64(0) + i32(0) + paths + i32(0)).err == 0


def million_watches(server):
    """A client sets a million watches and leaves. They go with it."""
    with Raw(server.host) as client:
        for first in range(0, 1_000_000, 20_000):
            watch(client, first, 20_000)
        assert metric(server, "watch_count") == 1_000_000
    eventually("the watches are gone", lambda: metric(server, "watch_count") == 0, 30, 0.2)


def fill(client, parent, count, flags):
    client.made(parent)
    for first in range(0, count, 200):
        parts = (i32(wire.CREATE) + b"\0" + i32(-1) + wire.create_body(f"{parent}/{number:06}", flags=flags) for number in range(first, first + 200))
        assert client.call(wire.MULTI, b"".join(parts) + i32(-1) + b"\1" + i32(-1)).err == 0


def million_ephemerals(server):
    """A client makes a million ephemerals and leaves. They go with it; the tree keeps their room for the next znodes."""
    client = Raw(server.host, timeout_ms=4000)
    fill(client, "/many", 1_000_000, flags=1)
    client.abandon()
    eventually("the ephemerals are gone", lambda: metric(server, "ephemerals_count") == 0, 120, 0.5)
    return 256


def endless_watches(server):
    """A client sets watches on paths of 50 kB without end. It is cut off."""
    with Raw(server.host) as client, contextlib.suppress(Closed):
        for number in range(12_000):
            client.exists(f"/{number:050000}", watch=True)
        raise AssertionError("600 MB of watches were taken")


def watch_bomb(server):
    """200 clients watch a subtree and read none of 300 MB of events. They are cut off."""
    clients = list(crowd(server, 200, timeout_ms=40_000))
    with Raw(server.host) as writer:
        path = writer.made(writer.made("/bomb") + "/" + "x" * 60_000)
        for client in clients:
            client.add_watch("/bomb", 1)
        for _ in range(5000):
            writer.set(path, b"")
        assert metric(server, "num_alive_connections") < 200


def huge_multis(server):
    """A multi of a million operations is refused. Twenty of 50,000, which fit into a frame, are done."""
    part, end = i32(wire.CHECK) + b"\0" + i32(-1) + ustring("/") + i32(-1), i32(-1) + b"\1" + i32(-1)
    with contextlib.suppress(Closed):
        raise AssertionError(f"answered: {Raw(server.host).call(wire.MULTI, part * 1_000_000 + end).err}")
    with Raw(server.host) as client:
        assert not any(client.call(wire.MULTI, part * 50_000 + end).err for _ in range(20))


def mass_expiry(server):
    """10,000 sessions with an ephemeral each fall silent at once. All expire."""
    clients = list(crowd(server, 10_000, timeout_ms=40_000))
    for number, client in enumerate(clients):
        client.send(wire.CREATE, wire.create_body(f"/e{number}", flags=1))
    assert not any(client.reply().err for client in clients)
    clients.clear()
    eventually("all have expired", lambda: metric(server, "ephemerals_count") == 0, 90, 0.5)


CASES = [nobody, slow_loris, half_open, connection_storm, endless_frames, million_watches, million_ephemerals,
         endless_watches, watch_bomb, huge_multis, mass_expiry]
