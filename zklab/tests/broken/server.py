#!/usr/bin/env python3
"""Runs zkd with the one defect that DEFECT names, or with `none`.

A defect either changes the server's files before a start, or its messages in a proxy.
"""

import contextlib
import ctypes
import os
import re
import shutil
import signal
import socket
import struct
import sys
import threading
import time
import zlib
from pathlib import Path

DEFECT = os.environ["DEFECT"]
CREATE, DELETE, GET, SET, PING, CHILDREN, MULTI, SET_WATCHES = 1, 2, 4, 5, 11, 12, 14, 101
CREATE2, CHECK_WATCHES, REMOVE_WATCHES, CONTAINER, TTL, MULTI_READ, AUTH = 15, 17, 18, 19, 21, 22, 100
CONFIG = Path(sys.argv[2]).read_text()
DATA = Path(re.findall(r"dataDir=(.*)", CONFIG)[0])
SID = int((DATA / "myid").read_text())
LOGS = sorted(DATA.glob("version-2/log.*"))
# The proxy creates this file after the workload's warm-up.
TRIGGER = DATA.parent.parent / "triggered"
STARTED = time.time()
SILENCE_SECONDS = 4
# A stall before the steps begin would delay them, and so prolong the workload.
TRIGGER_SET_COUNT = 250 if DEFECT == "stalls" else 40
PASSWORDS: dict[bytes, bytes] = {}


def edit_log(log: Path) -> None:
    content, at, records = log.read_bytes(), 16, []
    while at + 12 <= len(content) and (size := struct.unpack_from(">i", content, at + 8)[0]):
        records.append(content[at + 12 : at + 12 + size])
        at += size + 13
    # Byte 15 ends the epoch, and byte 31 the type.
    old = [one for one in records if one[15] < records[-1][15]]
    sets = [one for one in old if one[31] == SET]
    if DEFECT == "alters-value":
        records = [one.replace(b"....", b"XXXX", b"/q-0000000000" in one) for one in records]
    elif DEFECT == "log-gap" and len(records) > 40:
        del records[40]
    elif DEFECT == "extra-txn" and sets:
        zxid = struct.pack(">q", struct.unpack_from(">q", old[-1], 12)[0] + 1)
        records.insert(len(old), sets[-1][:12] + zxid + sets[-1][20:])
    else:
        return
    framed = (struct.pack(">qi", zlib.adler32(one), len(one)) + one + b"B" for one in records)
    log.write_bytes(content[:16] + b"".join(framed) + bytes(4096))


def before_restart() -> None:
    if DEFECT == "forgets":
        shutil.rmtree(DATA)
        DATA.mkdir()
        (DATA / "myid").write_text(str(SID))
        return
    for log in LOGS:
        edit_log(log)


def receive(source: socket.socket, size: int) -> bytes:
    data = source.recv(size, socket.MSG_WAITALL)
    if len(data) < size:
        raise ConnectionError
    return data


def send(target: socket.socket, frame: bytes) -> None:
    target.sendall(struct.pack(">i", len(frame)) + frame)


def exchange(server: socket.socket, frame: bytes) -> bytes:
    send(server, frame)
    return receive(server, int.from_bytes(receive(server, 4), "big"))


class ProxiedConnection:
    """One client's connection, with a thread for each direction."""

    set_count = 0

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.client, self.server = client, server
        self.requests: dict[bytes, bytes] = {}
        self.first_responses: dict[bytes, bytes] = {}
        self.is_old = not TRIGGER.exists()
        self.has_triggered = False
        self.timeout = b""
        self.is_orphaned = False
        self.other: socket.socket | None = None

    def forward(self, source: socket.socket, target: socket.socket) -> None:
        change = self.change_request if source is self.client else self.change_response
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A four-letter word and its response have no length.
            if source.recv(1, socket.MSG_PEEK) != b"\0":
                while data := source.recv(65536):
                    # Without a digest, as from Apache ZooKeeper, the lab reads the tree.
                    is_hidden = DEFECT in ("no-digest", "hides-root")
                    target.sendall(re.sub(rb"(?i)digest", b"hidden", data) if is_hidden else data)
                target.shutdown(socket.SHUT_WR)
                return
            is_handshake = True
            while True:
                frame = receive(source, int.from_bytes(receive(source, 4), "big"))
                self.keep_silent()
                if frame := self.change_handshake(source, frame) if is_handshake else change(frame):
                    send(target, frame)
                is_handshake = False
        with contextlib.suppress(OSError):
            self.after_close(source)
            target.shutdown(socket.SHUT_RDWR)

    def after_close(self, source: socket.socket) -> None:
        keeps_session = ("no-expiry-after-restart" if LOGS else "no-expiry-before-restart") == DEFECT
        while keeps_session and source is self.client:
            self.server.sendall(struct.pack(">iii", 8, -2, PING))
            time.sleep(0.1)
        if DEFECT == "answers-expired" and source is self.server:
            self.is_orphaned = True
            threading.Event().wait()

    def read_in_other_session(self, frame: bytes) -> bytes:
        if self.other is None:
            self.other = socket.create_connection(self.server.getpeername())
            exchange(self.other, struct.pack(">iqiqi16s", 0, 0, 30000, 0, 16, b""))
        return exchange(self.other, frame)

    def keep_silent(self) -> None:
        if DEFECT == "serves-late" and LOGS:
            time.sleep(max(0, STARTED + 2 * SILENCE_SECONDS - time.time()))
        elif DEFECT == "stalls" and TRIGGER.exists():
            time.sleep(max(0, TRIGGER.stat().st_mtime + SILENCE_SECONDS - time.time()))
        elif DEFECT == "mute" and SID == 1 and TRIGGER.exists():
            threading.Event().wait()
        elif DEFECT == "disconnects" and self.is_old and TRIGGER.exists():
            raise ConnectionError

    def change_handshake(self, source: socket.socket, frame: bytes) -> bytes:
        if source is self.server:
            PASSWORDS[frame[8:16]] = frame[20:36]
            if DEFECT == "expires-idle" and any(frame[4:8]):
                return frame[:4] + self.timeout + frame[8:]
            return frame
        self.timeout, session = frame[12:16], frame[16:24]
        if DEFECT == "refuses-resume" and any(session):
            raise ConnectionError
        if DEFECT == "forgets-sessions":
            return frame[:28] + bytes(16) + frame[44:]  # the password
        if DEFECT == "ignores-password" and session in PASSWORDS:
            return frame[:28] + PASSWORDS[session] + frame[44:]
        if DEFECT == "ignores-last-zxid":
            return frame[:4] + bytes(8) + frame[12:]
        if DEFECT == "expires-idle":
            return frame[:12] + struct.pack(">i", 1500) + frame[16:]
        return frame

    def change_request(self, frame: bytes) -> bytes:
        self.requests[frame[:4]] = frame
        op = frame[7]
        is_workload_set = op == SET and b"/load-" in frame
        ProxiedConnection.set_count += is_workload_set
        if is_workload_set and ProxiedConnection.set_count == TRIGGER_SET_COUNT:
            TRIGGER.touch()
            self.has_triggered = True
            if DEFECT == "freezes":
                os.kill(os.getppid(), signal.SIGSTOP)
                time.sleep(SILENCE_SECONDS)
                os.kill(os.getppid(), signal.SIGCONT)
            elif DEFECT == "skips-request":
                return b""
        if DEFECT in ("hangs-client", "keeps-client") and op == SET and self.has_triggered:
            return b""
        if self.is_orphaned and op == PING:
            send(self.client, struct.pack(">iqi", -2, 0, 0))
            return b""
        if DEFECT == "reads-do-not-renew" and op == CHILDREN and b"/load-" not in frame and b"/probe-" not in frame:
            send(self.client, self.read_in_other_session(frame))
            return b""
        if DEFECT == "ignores-pings" and op == PING:
            return b""
        if DEFECT == "closes-on-multi" and op == MULTI:
            raise ConnectionError
        if DEFECT == "half-multi" and op == MULTI:
            # The failing check becomes one that succeeds; the response still reports a failure.
            return frame.replace(b"\x7f\xff\xff\xff", b"\xff" * 4)
        if DEFECT == "no-ephemerals" and op == CREATE:
            return frame[:-1] + bytes([frame[-1] & 2])
        if DEFECT == "loses-creates" and op == CREATE:
            return frame.replace(b"/s/q-", b"_s_q-").replace(b"/canaries/", b"_canaries_")
        if DEFECT == "deletes-any-version" and op == DELETE:
            return frame[:-4] + struct.pack(">i", -1)
        if DEFECT == "repeats-events" and op == SET_WATCHES:
            return frame[:8] + bytes(8) + frame[16:]
        return self.change_rare_request(op, frame)

    def change_rare_request(self, op: int, frame: bytes) -> bytes:
        if DEFECT == "denies-lock":
            return frame.replace(b"\x08/primary", b"\x0a/zookeeper")
        if DEFECT == "ephemeral-ttl" and op == TTL:
            return frame[:7] + bytes([CREATE2]) + frame[8:-12] + struct.pack(">i", 1)
        if DEFECT == "accepts-any-password" and op == AUTH:
            return frame.replace(b"\x0bprobe:wrong", b"\x0cprobe:secret")
        if DEFECT == "keeps-removed-watch" and op == REMOVE_WATCHES:
            return frame[:7] + bytes([CHECK_WATCHES]) + frame[8:]
        return frame

    def change_response(self, frame: bytes) -> bytes:
        request = self.requests.pop(frame[:4], None)
        if request is None:
            if DEFECT == "drops-lock-events" and b"/zklab-locks" in frame:
                return b""
            return b"" if DEFECT == "drops-events" else frame
        op = request[7]
        if (DEFECT, op) in (("fails-multis", MULTI), ("fails-writes", SET)):
            return frame[:12] + struct.pack(">i", -1)
        if DEFECT == "half-multi" and op == MULTI and b"\x7f\xff\xff\xff" in request:
            return frame[:12] + struct.pack(">i", -103)
        if DEFECT == "fails-containers" and op == CONTAINER:
            return frame[:12] + struct.pack(">i", -6)
        if DEFECT == "keeps-dead-child" and op == DELETE and request[:-4].endswith(b"/lock"):
            return frame[:12] + struct.pack(">i", -111)
        if DEFECT == "corrupts-multi-read" and op == MULTI_READ:
            return frame.replace(b"seen", b"lost")
        if DEFECT == "corrupts-reads" and op == GET:
            return frame.replace(b"....", b"XXXX")
        if DEFECT == "wrong-czxid" and op == GET and len(frame) > 68:
            return frame[:-68] + frame[-60:-52] + frame[-60:]
        if DEFECT == "wrong-mtime" and op == GET and len(frame) > 68:
            return frame[:-44] + frame[-52:-44] + frame[-36:]
        if DEFECT == "wrong-length" and op == GET and len(frame) > 68:
            return frame[:-16] + bytes(4) + frame[-12:]
        if DEFECT == "caches-reads" and op == GET:
            return frame[:4] + self.first_responses.setdefault(request[4:], frame[4:])
        if DEFECT == "repeats-zxid" and op == SET:
            return frame[:4] + self.first_responses.setdefault(b"", frame[4:12]) + frame[12:]
        if DEFECT == "repeats-sequence" and op == CREATE:
            return re.sub(rb"q-\d{10}", b"q-0000000000", frame)
        if DEFECT == "hides-root" and op == GET and request[8:13] == b"\0\0\0\1/":
            return frame[:12] + struct.pack(">i", -102)
        return frame.replace(b"_s_q-", b"/s/q-")


def run_proxy(host: str, port: int) -> None:
    pr_set_pdeathsig = 1
    ctypes.CDLL(None).prctl(pr_set_pdeathsig, signal.SIGKILL)
    while True:
        client, _ = LISTENER.accept()
        try:
            server = socket.create_connection((host, port))
        except OSError:
            client.close()
            continue
        connection = ProxiedConnection(client, server)
        for ends in (client, server), (server, client):
            threading.Thread(target=connection.forward, args=ends, daemon=True).start()


if LOGS and SID == 1:
    before_restart()
config = CONFIG
if DEFECT == "needs-n3":
    config += "group.1=1:2:3\nweight.1=1\nweight.2=1\nweight.3=5\n"
if DEFECT == "expires-late":
    config += "minSessionTimeout=12000\nmaxSessionTimeout=12000\n"
if DEFECT == "expires-early":
    config += "minSessionTimeout=600\nmaxSessionTimeout=600\n"
if DEFECT == "starts-late" and LOGS:
    time.sleep(2 * SILENCE_SECONDS)
if DEFECT == "never-expires":
    config += "minSessionTimeout=3600000\nmaxSessionTimeout=3600000\n"
if os.environ["HAS_PROXY"] == "true":
    # The node has its address to itself, so the server can move to the next port.
    HOST = re.findall(rf"(?:clientPortAddress=|server\.{SID}=)([\d.]+)", CONFIG)[0]
    PORT = int(re.findall(r"(?:clientPort=|;.*:)(\d+)", CONFIG)[0])
    config = re.sub(r"(clientPort=|;.*:)\d+", rf"\g<1>{PORT + 1}", config)
    LISTENER = socket.create_server((HOST, PORT), reuse_port=True)
    if os.fork() == 0:
        os.closerange(3, LISTENER.fileno())
        os.closerange(LISTENER.fileno() + 1, 1024)
        run_proxy(HOST, PORT + 1)
copy = DATA.with_name("broken.cfg")
copy.write_text(config)
os.execvp("zkd", ["zkd", "serve", str(copy), *sys.argv[3:]])
