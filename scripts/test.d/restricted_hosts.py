#!/usr/bin/env python3
"""Runs the README's lab commands as an ordinary user, with default directories, on imitated hosts.

container  denies `unshare`, as Docker's default seccomp profile does
ubuntu     allows a user namespace but nothing inside it, as Ubuntu 24.04 does

If the caller is root and has namespaces, each host also gets 64 MB of /dev/shm and a process that
occupies ZooKeeper's ports, and Ubuntu denies the uid map. Tests the programs $ZKD and $ZKLAB.
"""

import ctypes
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Not 65534, which is also the uid of a process whose uid map is missing.
USER = 4242
PRIVATE_HOST = ["unshare", "--net", "--mount"]
# The lab has measured a stall of the host that explains a missed limit.
EXIT_INCONCLUSIVE = 4

SYS_UNSHARE = {"x86_64": 272, "aarch64": 97}[os.uname().machine]
CLONE_NEWUSER = 0x10000000
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
IF_EQUAL = 0x15
LOAD_CALL, LOAD_FLAGS = (0x20, 0, 0, 0), (0x20, 0, 0, 16)
DENY, ALLOW = (6, 0, 0, 0x50001), (6, 0, 0, 0x7FFF0000)
FILTERS = {
    "container": [LOAD_CALL, (IF_EQUAL, 0, 1, SYS_UNSHARE), DENY, ALLOW],
    "ubuntu": [
        LOAD_CALL,
        (IF_EQUAL, 0, 3, SYS_UNSHARE),
        LOAD_FLAGS,
        (IF_EQUAL, 1, 0, CLONE_NEWUSER),
        DENY,
        ALLOW,
    ],
}


def install_filter(host: str) -> None:
    rules = FILTERS[host]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    program = struct.pack("HP", len(rules), ctypes.addressof(code))
    prctl = ctypes.CDLL(None).prctl
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program):
        sys.exit("failed to install the seccomp filter")


def restrict_private_host(host: str) -> list[socket.socket]:
    """Restricts this process's namespaces. Returns the sockets that occupy ZooKeeper's ports."""
    commands = ["ip link set lo up", "mount -t tmpfs -o size=64m none /dev/shm"]
    if host == "ubuntu":
        commands.append("mount -o remount,bind,ro /proc")
    for command in commands:
        subprocess.run(command.split(), check=True)
    return [socket.create_server(("", port)) for port in (2181, 2888, 3888)]


def readme_commands(home: Path) -> list[str]:
    """Returns the README's commands for a running lab, and writes the scenario that they use."""
    text = (ROOT / "README.md").read_text()
    commands: list[str] = re.findall(r"^\$ (zklab (?!down).*)", text, re.MULTILINE)
    (name,) = set(re.findall(r"\S+\.toml", " ".join(commands)))
    (scenario,) = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
    (home / name).parent.mkdir(exist_ok=True)
    (home / name).write_text(scenario)
    return commands


def run(command: str, home: Path, lab: str | None, retries: int = 2) -> str:
    """Runs a command as an ordinary user, and returns its output. Exits if it fails."""
    user = USER if os.geteuid() == 0 else None
    done = subprocess.run(
        command + (f" -L {lab}" if lab else ""),
        shell=True,
        check=False,
        cwd=home,
        env={"PATH": f"{home}:{os.environ['PATH']}", "HOME": str(home), "ZKLAB_SEED": "8f21c0"},
        user=user,
        group=user,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    print(f"$ {command}\n{done.stdout}", flush=True)
    if done.returncode == EXIT_INCONCLUSIVE and retries:
        return run(command, home, lab, retries - 1)
    if done.returncode != 0:
        sys.exit(f"`{command}` failed with exit code {done.returncode}")
    return done.stdout


def run_commands(home: Path, has_small_shm: bool) -> None:
    # The caller may have a lab with the default name.
    lab = f"readme-{os.getpid()}"
    up = json.loads(run(f"zklab up --nodes 5 --json --owner {os.getpid()}", home, lab))
    if up["net"] != "proxy" or (has_small_shm and up["data"] != "disk"):
        sys.exit("the lab does not suit the restricted host")
    for command in [*readme_commands(home), "zklab clock n1 --jump 1h", "zklab down"]:
        uses_run_directory = command.startswith(("zklab run ", "zklab report "))
        run(command, home, None if uses_run_directory else lab)
    run("zklab chaos --for 2s --seed 1", home, None)
    for net in ("auto", "loopback"):
        client = "sh -c 'zkd cli -server $ZK_HOSTS create /a'"
        run(f"zklab test --calm --net {net} -- {client}", home, None)


def test_host(host: str, is_private: bool) -> None:
    listeners = restrict_private_host(host) if is_private else []
    install_filter(host)
    with tempfile.TemporaryDirectory() as home:
        for program in ("ZKD", "ZKLAB"):
            shutil.copy(os.environ[program], home)
        if os.geteuid() == 0:
            for path in [Path(home), *Path(home).iterdir()]:
                os.chown(path, USER, USER)
        run_commands(Path(home), is_private)
    for listener in listeners:
        listener.close()


def main() -> int:
    if len(sys.argv) > 1:
        test_host(sys.argv[1], sys.argv[2] == "private")
        return 0
    is_private = subprocess.call([*PRIVATE_HOST, "true"], stderr=subprocess.DEVNULL) == 0
    prefix, mode = (PRIVATE_HOST, "private") if is_private else ([], "shared")
    if not is_private:
        print("skipped: a small /dev/shm and occupied ports need root and namespaces", flush=True)
    codes = [subprocess.call([*prefix, sys.executable, __file__, host, mode]) for host in FILTERS]
    return 1 if any(codes) else 0


if __name__ == "__main__":
    sys.exit(main())
