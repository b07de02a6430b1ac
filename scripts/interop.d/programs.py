"""What scripts share that run zkd and zklab: the programs, a lab that is ended whatever happens, a place for servers."""

import contextlib
import functools
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import types

import servers

ROOT = pathlib.Path(__file__).resolve().parents[2]

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


@functools.cache
def program(name):
    """zkd or zklab: of the release build, or beside the zkd that $ZKD names."""
    if not os.environ.get("ZKD"):
        subprocess.run(["cargo", "build", "--quiet", "--release"], cwd=ROOT, check=True)
    return str(pathlib.Path(os.environ.get("ZKD") or ROOT / "target/release/zkd").absolute().with_name(name))


@contextlib.contextmanager
def lab(name, *options):
    """Gives a function that runs a command in the lab and gives its JSON; `.words` begin such a command."""
    words = [program("zklab"), "-L", f"{name}-{os.getpid()}", "--json"]

    def zklab(*more):
        done = subprocess.run([*words, *map(str, more)], capture_output=True, text=True)
        assert done.returncode == 0, f"zklab {' '.join(map(str, more))}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout.splitlines()[-1])
    try:
        zklab("up", "--net", "loopback", *options)
        zklab.words, zklab.hosts = words, [node["addr"].split(":")[0] for node in zklab("status")["nodes"]]
        yield zklab
    finally:
        zklab("down", "--if-up")


@contextlib.contextmanager
def ensemble(**keys):
    """Three servers of zkd that are not started yet."""
    with tempfile.TemporaryDirectory(prefix="zkd-") as directory:
        run = types.SimpleNamespace(dir=directory, net=servers.Net(), zkd=program("zkd"))
        try:
            yield servers.Ensemble(run, "three", ["zkd"] * 3, keys=keys)
        finally:
            servers.end_all()
            run.net.lock.close()
