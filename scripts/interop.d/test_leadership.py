"""Leaders that die or hand over, as the clients of the other servers feel it. $LEADERS says how many (default 6)."""

import os
import subprocess
import threading
import time

import servers
from harness import same, test
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from kazoo.retry import KazooRetry
from test_curator import java
from test_failover import Load, finish
from wire import Closed, Raw, eventually


class Counter:
    """A client of one server that counts a znode's version up. A write that is done twice or late is refused for its version."""

    def __init__(self, server, timeout_s, path):
        self.server, self.timeout_s, self.path = server, timeout_s, f"{path}-{type(self).__name__}-{server.sid}-{timeout_s}"
        self.waits_ms, self.losses, self.errors, self.goes_on = [], 0, [], True
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            self.count()
        except Exception as e:
            self.errors.append(f"{self.path}: {e!r}")

    def lose(self):
        self.losses += 1


class Kazoo(Counter):
    def count(self):
        retry = KazooRetry(max_tries=-1, delay=0.05, backoff=1)
        client = KazooClient(self.server.address, timeout=self.timeout_s, connection_retry=retry)
        client.start(30)
        client.add_listener(lambda state: None if state == "CONNECTED" else self.lose())
        client.create(self.path)
        version = 0
        while self.goes_on:
            begin = time.monotonic()
            try:
                version = client.set(self.path, b"", version).version
                self.waits_ms.append((time.monotonic() - begin) * 1000)
            except ConnectionLoss:
                retry.copy()(client.sync, self.path)
                before, version = version, retry.copy()(client.exists, self.path).version
                assert version - before in (0, 1), f"version {version} after {before}"
            time.sleep(0.01)
        finish(client)


class Curator(Counter):
    """Its thread is one of Counters.java, which also holds a LeaderLatch."""

    def count(self):
        pass

    @staticmethod
    def start(counters):
        words = [f"{c.server.address},{c.timeout_s * 1000},{c.path}" for c in counters]
        process = subprocess.Popen(java("Counters.java", *words), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        servers._running.add(process)

        def listen():
            for line in process.stdout:
                number, what, value = line.split(" ", 2)
                counter = counters[int(number)]
                {"waited": lambda: counter.waits_ms.append(float(value)), "lost": counter.lose,
                 "error": lambda: counter.errors.append(value)}[what]()
        threading.Thread(target=listen, daemon=True).start()
        return process


def all_get_on(counters, count=3):
    goals = [len(c.waits_ms) + count for c in counters]
    eventually("every client gets on", lambda: all(c.errors or len(c.waits_ms) >= goal for c, goal in zip(counters, goals)), 60)
    same("errors", [error for c in counters for error in c.errors], [])


@test("leadership")
@test("mixed-leadership")
def test_only_the_dead_leaders_clients_notice(t):
    is_mixed = any(s.kind != "zkd" for s in t.ensemble.servers)
    kazoos, curators = ([kind(s, timeout_s, t.path) for s in t.ensemble.servers for timeout_s in ([30] if is_mixed else [4, 30])]
                        for kind in (Kazoo, Curator))
    process, everybody, waits_ms = Curator.start(curators), kazoos + curators, []
    try:
        all_get_on(everybody, 20)
        for _ in range(int(os.environ.get("LEADERS", 6))):
            old = t.ensemble.leader()
            others = [c for c in everybody if c.server is not old]
            before = [(c.losses, len(c.waits_ms)) for c in others]
            old.kill()
            all_get_on(others)
            if not is_mixed:
                same("others that noticed", [c.path for c, (losses, _) in zip(others, before) if c.losses > losses], [])
            waits_ms.append(max(max(c.waits_ms[count:]) for c, (_, count) in zip(others, before)))
            old.start()
            t.ensemble.ready()
            all_get_on(everybody)
        waits_ms.sort()
        print(f"   the longest wait of the others: {waits_ms[len(waits_ms) // 2]:.0f} ms at the median kill, {waits_ms[-1]:.0f} ms at the worst")
    finally:
        process.kill()
        for c in kazoos:
            c.goes_on = False
            c.thread.join(30)


@test("leadership")
@test("mixed-leadership")
def test_a_connection_that_was_left_without_a_fin_writes_nothing(t):
    for round in range(3):
        first, second = [s for s in t.ensemble.ready().followers() if s.kind == "zkd"][:2]
        left, path, old = Raw(first.host), f"{t.path}-{round}", t.ensemble.leader()
        left.made(path, b"first")
        Raw(second.host, session=left.session, passwd=left.passwd).set(path, b"second")
        old.kill()
        try:
            raise AssertionError(f"the old connection was answered: {left.set(path, b'late')}")
        except Closed:
            old.start()
        with Raw(t.ensemble.ready().leader().host) as c:
            same("the value", c.get(path)[0], b"second")


@test("leadership")
def test_step_down(t):
    step_down = lambda server: subprocess.run([t.run.zkd, "step-down", server.cfg], capture_output=True, text=True)
    load = Load(t.ensemble, t.path)
    try:
        for _ in range(4):
            old = t.ensemble.leader()
            same("what it says", step_down(old).stdout, "leadership transferred; this server's mode is now follower\n")
            same("the second time", step_down(old).stdout, "this server is not the leader; its mode is follower\n")
            t.ensemble.ready()
            load.progress()
        old.stop()
        same("exit code without a server", step_down(old).returncode, 2)
        old.start()
    finally:
        load.end()
    load.verify(t.ensemble)
