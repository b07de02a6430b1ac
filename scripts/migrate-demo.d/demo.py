"""Three Apache ZooKeeper servers become three of zkd, one by one and under load, and Apache's again."""

import argparse
import logging
import os
import shutil
import signal
import sys
import tempfile
import time
import types

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "interop.d"))

import servers  # noqa: E402
from harness import same  # noqa: E402
from servers import Ensemble  # noqa: E402
from test_directories import fill  # noqa: E402
from test_failover import Load  # noqa: E402
from tree import compare  # noqa: E402
from wire import Raw  # noqa: E402

WRITERS = 8
# Between two writes of a client: a steady load, and trees that can be read in a moment.
REST_S = 0.02
# So many writes before the next server's turn comes.
BETWEEN = 300


def say(text=""):
    print(text, flush=True)


def replace(ensemble, load, server, kind):
    """Another program on the same directory and the same configuration; the others go on."""
    load.progress(BETWEEN)
    role, mark, begin = server.mode(), len(load.waits), time.monotonic()
    server.stop()
    server.kind = kind
    server.start().wait_mode("leader", "follower")
    away = time.monotonic() - begin
    ensemble.synced()
    ensemble.await_logs()
    say(f"  server {server.sid}, {role:<12} {away:6.1f} s {load.longest_wait(mark) * 1000:21.0f} ms")


def old(tree):
    """What was there before the load: something of every kind."""
    return {path: node for path, node in tree.items() if path.startswith("/before")}


def judge(ensemble, load, before):
    """Nothing is lost, or this raises."""
    with load.held():
        tree = load.verify(ensemble)
        compare("znodes created before the migration", old(tree), before)
        same("clients that lost their session", load.lost, [])
        say(f"  all {len(load.acknowledged)} acknowledged writes are on every server, and all {len(tree)} znodes are identical,")
        say("  including data, versions, timestamps and ACLs")


def migrate(ensemble):
    ensemble.start()
    session = fill(ensemble[1].host, "/before")
    Raw(ensemble[1].host, session=session.session, passwd=session.passwd).close()
    load = Load(ensemble, "/written", WRITERS, REST_S)
    try:
        with load.held():
            before = old(load.verify(ensemble))
        say(f"three Apache ZooKeeper {ensemble[1].version()} servers; {WRITERS} kazoo clients write continuously")
        for kind in ("zkd", "apache"):
            say()
            say(f"{'Apache → zkd' if kind == 'zkd' else 'zkd → Apache'}           downtime        longest client wait")
            leader = ensemble.leader()
            for server in [s for s in ensemble.servers if s is not leader] + [leader]:
                replace(ensemble, load, server, kind)
            judge(ensemble, load, before)
        say()
        say(f"no writes or sessions were lost; the longest client wait was {load.longest_wait() * 1000:.0f} ms")
    finally:
        load.end()


def main():
    parser = argparse.ArgumentParser(prog="migrate-demo")
    parser.add_argument("zkd", help="the zkd binary")
    args = parser.parse_args()
    logging.basicConfig(level=logging.CRITICAL)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory, code = tempfile.mkdtemp(prefix="zkd-migrate-"), 0
    try:
        run = types.SimpleNamespace(dir=directory, net=servers.Net(), zkd=os.path.abspath(args.zkd))
        migrate(Ensemble(run, "demo", ["apache"] * 3, keys={"snapCount": 1000}))
    except KeyboardInterrupt:
        code = 130
    except Exception as e:
        what = str(e) if isinstance(e, AssertionError) else f"{type(e).__name__}: {e}"
        print(f"\nFAILED: {what}\nlogs and data are kept in {directory}", file=sys.stderr)
        code = 1
    servers.end_all()
    if code != 1:
        shutil.rmtree(directory, ignore_errors=True)
    return code


if __name__ == "__main__":
    sys.exit(main())
