"""The client of the scenarios in this folder: `ask.py NUMBER` fails if the ensemble at $ZK_HOSTS has ZOOKEEPER-NUMBER."""

import os
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "scripts" / "interop.d"))

import wire  # noqa: E402
from wire import Raw, i32, ustring  # noqa: E402

PERSISTENT, FOR_DATA = 0, 2


def same(what, found, expected):
    if found != expected:
        sys.exit(f"ZOOKEEPER-{sys.argv[1]}: {what}: {found}, expected {expected}")


def bug_2590(c):
    c.made("/secret", acl=[(31, "digest", wire.digest_id("somebody:else"))])
    same("exists without READ", c.exists("/secret"), wire.NO_AUTH)


def bug_2623(c):
    c.sock.settimeout(5)
    try:
        answer = c.call(wire.CHECK, ustring("/") + i32(-1)).err
    except (TimeoutError, wire.Closed):
        answer = "no answer"
    same("a check outside of a multi", answer, wire.UNIMPLEMENTED)


def bug_4026(c):
    _, results = c.multi([(wire.CREATE2, wire.create_body("/a"))])
    same("the kind of the result", [kind for kind, *_ in results], [wire.CREATE2])


def two_changes(c):
    c.set("/a", b"1")
    c.set("/a", b"2")
    same("events of a persistent watch", c.events(), [(wire.CHANGED, "/a")] * 2)


def bug_4466(c):
    c.add_watch(c.made("/a"), PERSISTENT)
    c.get("/a", watch=True)
    two_changes(c)


def bug_4471(c):
    c.add_watch(c.made("/a"), PERSISTENT)
    c.call(wire.REMOVE_WATCHES, ustring("/a") + i32(FOR_DATA))
    two_changes(c)


globals()[f"bug_{sys.argv[1]}"](Raw(os.environ["ZK_HOSTS"].split(":")[0]))
