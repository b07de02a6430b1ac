"""Ensembles that change under load, as kazoo and Apache's zkCli ask for it."""

import contextlib
import os
import re

from harness import same, test
from kazoo.exceptions import BadArgumentsError, BadVersionError, ConnectionLoss, NewConfigNoQuorumError, NoAuthError
from servers import Ensemble
from test_failover import Load, finish, kazoo
from test_zkcli import Shell
from wire import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT, eventually, four_letter

KEYS = {"reconfigEnabled": "true", "standaloneEnabled": "false"}
SUPER = [("digest", "super:test")]


def line(server, role="participant", ports=f"{QUORUM_PORT}:{ELECTION_PORT}", client=CLIENT_PORT):
    return f"server.{server.sid}={server.host}:{ports}:{role};{server.host}:{client}"


def by_kazoo(server, **change):
    client = kazoo([server], auth_data=SUPER)
    try:
        # Apache closes connections when a role changes, and the answer may be lost.
        with contextlib.suppress(ConnectionLoss):
            client.reconfig(change.get("add"), change.get("remove"), change.get("members"))
    finally:
        finish(client)


def by_zkcli(server, **change):
    shell = Shell(server.host)
    shell.run("addauth digest super:test")
    shell.run("reconfig" + "".join(f" -{how} {what}" for how, what in change.items()))
    shell.watchdog.cancel()
    shell.process.kill()


class Changing(Ensemble):
    """It begins with one server. Each is given a zoo.cfg once, and then starts on what it has made of that."""

    def __init__(self, t, kinds, ask=by_kazoo):
        super().__init__(t.run, t.name, kinds, keys=KEYS)
        self.ask, self.lines, self.load = ask, {1: line(self[1])}, None

    def __enter__(self):
        self.join(1)
        self.load = Load(self, "/load", rest_s=0.002)
        return self

    def __exit__(self, failure, *_):
        try:
            self.load.end()
            if not failure:
                same("sessions that were lost", self.load.lost, [])
                self.load.verify(self)
        finally:
            self.stop()

    def membership(self):
        return list({**self.joiner, **self.lines}.values())

    def join(self, *sids):
        for sid in sids:
            self.joiner = {sid: line(self[sid], "observer")}
            self[sid].start().configure = lambda: None
        self.expect_observers()
        self.ready()

    def expect_observers(self):
        """A server that is not in the list reports itself as an observer on zkd, and as a follower on Apache."""
        listed = {sid for sid, text in self.lines.items() if ":observer" in text}
        self.observers = listed | {s.sid for s in self.servers if s.kind == "zkd" and s.sid not in self.lines}

    def change(self, add=None, remove=(), whole=False):
        """Waits until every server that runs goes by the new list, and clients get on."""
        self.lines = {sid: text for sid, text in (self.lines | (add or {})).items() if sid not in remove}
        self.expect_observers()
        change = {"members": self.lines.values()} if whole else {"add": (add or {}).values(), "remove": remove}
        asked = next(s for s in self.live() if s.mode())
        self.ask(asked, **{how: ",".join(map(str, what)) for how, what in change.items() if what})
        for server in self.live():
            port = int(self.lines.get(server.sid, f":{CLIENT_PORT}").rsplit(":", 1)[1])
            told = lambda: set(re.findall(r"^server\.\d.*", four_letter(server.host, "conf", port), re.M))
            eventually(f"{server} goes by {self.lines}", lambda: told() == set(self.lines.values()), 60)
        self.load.progress()

    def add(self, *sids, remove=()):
        self.join(*sids)
        self.change({sid: line(self[sid]) for sid in sids}, remove)
        self.ready()

    def remove(self, *sids):
        self.change(remove=sids)
        self.ready()
        for sid in sids:
            self[sid].stop()

    def follower(self):
        return next(s for s in self.ready().followers() if s.sid in self.lines)


def tour(t, kinds, ask):
    with Changing(t, kinds, ask) as e:
        e.add(2, 3)
        e.add(4, 5)
        e.add(6, remove=[2])
        e[2].stop()
        one = e.follower()
        e.change({one.sid: line(one, "observer")})
        one.wait_mode("observer")
        e.change({one.sid: line(one)}, whole=True)
        one.wait_mode("follower")
        e.change({one.sid: line(one, client=2182)})
        eventually("the old client port is closed", lambda: not one.srvr())
        e.change({one.sid: line(one)})
        e.remove(e.leader().sid)
        e.remove(e.follower().sid)
        for sid in list(e.lines):
            e.change({sid: line(e[sid], ports="2889:3889")})
            e.ready()
        e.change_leader(e.load)
        e.remove(e.leader().sid, e.follower().sid)
        (last,) = e.live()
        last.kill()
        last.start().wait_mode("leader")
        e.load.progress()


@test("members")
def test_grown_changed_and_shrunk_by_kazoo(t):
    tour(t, [t.run.mode] * 6, by_kazoo)


@test("members")
def test_grown_changed_and_shrunk_by_zkcli(t):
    tour(t, [t.run.mode] * 6, by_zkcli)


@test("mixed-members")
def test_begun_by_zkd(t):
    tour(t, ["zkd", "apache"] * 3, by_kazoo)


@test("mixed-members")
def test_begun_by_apache(t):
    tour(t, ["apache", "zkd"] * 3, by_kazoo)


@test("members")
def test_refusals_change_nothing(t):
    with Changing(t, [t.run.mode] * 3) as e:
        admin, anybody = kazoo([e[1]], auth_data=SUPER), kazoo([e[1]])
        state = lambda: (admin.get("/zookeeper/config"), sorted(os.listdir(e[1].dir)))
        before = state()
        for client, arguments, error in [
            (admin, (line(e[2]), None, None), NewConfigNoQuorumError),
            (admin, (None, "1", None), BadArgumentsError),
            (admin, (f"server.2={e[2].host}:{QUORUM_PORT}:{ELECTION_PORT}", None, None), BadArgumentsError),
            (admin, (line(e[2], "observer"), None, None, 7), BadVersionError),
            (anybody, (line(e[2], "observer"), None, None), NoAuthError),
        ]:
            with contextlib.suppress(error):
                raise AssertionError(f"{arguments} gave {client.reconfig(*arguments)}, expected {error.__name__}")
        same("znode and files", state(), before)
        finish(admin)
        finish(anybody)


@test("members")
def test_apache_starts_on_the_files_of_a_changed_ensemble(t):
    with Changing(t, [t.run.mode] * 3) as e:
        e.add(2, 3)
        e[1].stop()
        e[1].kind = "apache"
        e[1].start().wait_mode("follower")
        e.remove(e.leader().sid)
