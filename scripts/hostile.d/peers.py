"""Servers that lie to a leader. After each case it has to lead as before, in the same epoch."""

import contextlib
import re
import struct

from wire import Closed, Raw, buffer, eventually, i32, i64, ustring

ACK, FOLLOWERINFO, UPTODATE, ACKEPOCH = 3, 11, 12, 18
STRANGER = 99


def zxid(server):
    return int(re.search(r"Zxid: (\w+)", server.srvr())[1], 16)


def epoch(server):
    return zxid(server) >> 32


def packet(kind, zxid, data=None):
    return i32(kind) + i64(zxid) + buffer(data) + i32(-1)


def info(sid, accepted=0, version=0):
    return packet(FOLLOWERINFO, accepted << 32, i64(sid) + i32(0x10000) + i64(version))


def link(server, data, port=2888):
    peer = Raw(server.host, port=port, handshake=False)
    with contextlib.suppress(ConnectionError):
        peer.sock.sendall(data)
    return peer


def until(peer, wanted):
    kind = None
    while kind != wanted:
        kind, _, length = struct.unpack("!iqi", peer.recv_exact(16))
        peer.recv_exact(max(length, 0) + 4)


def greeting(server, sid):
    return info(sid) + packet(ACKEPOCH, zxid(server), i32(epoch(server))) + packet(ACK, epoch(server) << 32)


def stale_epochs(server):
    """In the name of server 3, 6,000 votes of old, future and impossible epochs come to the election port. Nobody stirs."""
    for victim in server.ensemble.servers[:2]:
        opening = i64(-65536) + i64(3) + ustring(f"{server.ensemble[3].host}:3888")
        votes = [buffer(i32(state) + i64(3) + i64(number) * 3 + i32(1) + bytes(4)) for state in range(3) for number in (0, -1, 7, 2**63 - 1)]
        for _ in range(250):
            with contextlib.suppress(Closed):
                link(victim, opening + b"".join(votes), 3888).recv_frame()


def forged_zxids(server):
    """A stranger follows, and acknowledges 100,000 txns that nobody has proposed. Writes go on in their order."""
    peer = link(server, greeting(server, STRANGER))
    until(peer, UPTODATE)
    last = zxid(server)
    peer.sock.sendall(b"".join(packet(ACK, forged) for forged in [2**63 - 1, -1, *range(last, last + 100_000)]))
    eventually("writes go on", lambda: zxid(server) > last + 100)
    assert zxid(server) < last + 100_000


def wrong_sids(server):
    """Others claim the ids of the leader and of its followers, with later epochs and configurations. All are sent away."""
    claims = [info(sid, *later) for sid in (1, 2, 3) for later in ((0, 0), (1000, 0), (2**31 - 1, 0), (0, 1 << 40))]
    for peer in [link(server, claim) for claim in claims]:
        assert peer.expect_closed() == b""


def replayed_packets(server):
    """What a follower says when it joins is played again 2,000 times. No copy is answered."""
    said = greeting(server, server.ensemble.followers()[0].sid)
    for _ in range(2000):
        assert link(server, said).expect_closed() == b""


CASES = [stale_epochs, forged_zxids, wrong_sids, replayed_packets]
