"""Imitates the hosts of the runbooks, each with its own address, disks and server.

The caller must be the root of new network, mount and PID namespaces. All processes end with it.
`runbook_stubs` replaces systemctl, journalctl, ssh and scp; the servers are real.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import downloads
from prerequisites import SEARCH_PATH
from restricted_hosts import USER

ADDRESSES = {
    **{f"zk{number}": f"10.0.0.{number}" for number in (1, 2, 3, 4)},
    **{f"old{number}": f"10.0.0.1{number}" for number in (1, 2, 3)},
}
DATA_DIR = "/srv/zookeeper/data"
MOUNT_DISK = f"mount -t tmpfs -o size=64m,mode=755 data {DATA_DIR}"
TIMEOUT_S = 60
POLL_INTERVAL_S = 0.1


def run(host: str, command: str) -> subprocess.CompletedProcess[str]:
    """Runs a shell command as a host's root. The result's `stdout` includes stderr."""
    return subprocess.run(
        ["ssh", host, command],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def require(hosts: str, command: str) -> None:
    """Runs a command on each of the `hosts`, which are separated by commas. Exits if it fails."""
    for host in hosts.split(","):
        result = run(host, command)
        if result.returncode:
            sys.exit(f"`{command}` failed on {host}:\n{result.stdout}")


def eventually(condition: Callable[[], bool]) -> bool:
    """Returns true as soon as the condition holds, and false after `TIMEOUT_S`."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


def wait_for(host: str, command: str) -> None:
    """Repeats a command until it succeeds."""
    if not eventually(lambda: run(host, command).returncode == 0):
        sys.exit(f"`{command}` never succeeded on {host}")


def shell(command: str) -> None:
    subprocess.run(["sh", "-ec", command], check=True)


def replace_file(path: str, text: str, directory: Path) -> None:
    """Replaces a file of the system, in this mount namespace only."""
    copy = directory / Path(path).name
    copy.write_text(text)
    subprocess.run(["mount", "--bind", copy, path], check=True)


def add_server_user(directory: Path) -> None:
    # A user namespace has only one user.
    has_all_users = Path("/proc/self/uid_map").read_text().split()[2] != "1"
    user = USER if has_all_users else 0
    replace_file("/etc/passwd", f"root:x:0:0::/:/bin/sh\nzookeeper:x:{user}:{user}::/:/bin/sh\n", directory)
    replace_file("/etc/group", f"root:x:0:\nzookeeper:x:{user}:\n", directory)


def create_host(name: str, pid_directory: Path) -> None:
    script = f"""
        hostname {name}
        mount -t tmpfs -o mode=755 none /run
        mount -t tmpfs -o mode=755 none /srv
        mkdir -p /run/zkd /srv/backups /srv/zookeeper/conf {DATA_DIR}
        {MOUNT_DISK}
        chown zookeeper: /run/zkd {DATA_DIR}
        echo ready
        exec sleep infinity
    """
    holder = subprocess.Popen(["unshare", "--net", "--mount", "--uts", "sh", "-ec", script], stdout=subprocess.PIPE)
    if not (holder.stdout and holder.stdout.readline()):
        sys.exit(f"failed to create the host {name}")
    (pid_directory / name).write_text(str(holder.pid))

    shell(f"ip link add {name} up master switch type veth peer name eth0 netns {holder.pid}")
    require(name, f"ip link set lo up && ip link set eth0 up && ip address add {ADDRESSES[name]}/24 dev eth0")


def create_hosts(directory: Path) -> None:
    """Creates all hosts, without a configuration or a server. `directory` holds shared files."""
    os.umask(0o022)
    directory.chmod(0o755)
    programs = shutil.copytree(Path(__file__).with_name("runbook_stubs"), directory / "bin")
    # The server's user may be unable to read the checkout.
    shutil.copy(os.environ["ZKD"], programs / "zkd")

    pid_directory = directory / "pids"
    pid_directory.mkdir()
    os.environ.update(
        PATH=f"{programs}:{SEARCH_PATH}",
        HOST_PIDS=str(pid_directory),
        APACHE_CLASS_PATH=downloads.class_path("apache"),
        LC_ALL="C.UTF-8",
    )
    os.environ.pop("XDG_RUNTIME_DIR", None)

    names = "".join(f"{address} {name}\n" for name, address in ADDRESSES.items())
    replace_file("/etc/hosts", f"127.0.0.1 localhost\n{names}", directory)
    add_server_user(directory)

    shell("ip link add switch up type bridge")
    for name in ADDRESSES:
        create_host(name, pid_directory)
