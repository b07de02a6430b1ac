"""Runs the servers of one file in this process's own network, asks them, and prints the answers as JSON.

  probe.py KIND FILE FOLDER ZKD      KIND is apache or zkd; started by scripts/compare-configs
"""

import ipaddress
import json
import os
import re
import ssl
import subprocess
import sys
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path += [HERE, os.path.join(os.path.dirname(HERE), "interop.d")]

from servers import JVM, downloads  # noqa: E402
from site_files import PROMETHEUS, STEP, Site  # noqa: E402
from wire import Closed, Raw, digest_id  # noqa: E402

WORDS = ("conf cons crst dirs dump envi gtmk hash isro mntr ruok srst srvr stat wchc wchp wchs").split()
SERVES_WITHIN_S = 60
# Without a client port nothing says that a server is ready; whoever refuses its file has ended by then.
SILENT_FOR_S = 10


def network(site):
    """The loopback interface up, every host of the file on it, and their names known."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    lines = ["127.0.0.1 localhost"]
    for number, host in enumerate(sorted(site.hosts()), 1):
        try:
            address = ipaddress.ip_address(host)
            if not address.is_loopback:
                length = 32 if address.version == 4 else 128
                subprocess.run(["ip", "address", "add", f"{host}/{length}", "dev", "lo"], check=True)
        except ValueError:
            lines.append(f"127.0.1.{number} {host}")
    path = os.path.join(site.home, "hosts")
    with open(path, "w") as f:
        f.write("\n".join(lines) + "\n")
    subprocess.run(["mount", "--bind", path, "/etc/hosts"], check=True)


def start(kind, zkd, site):
    """One process for each server that is needed."""
    flags, skip = site.jaas(), ()
    if kind == "apache":
        # The jars have no Prometheus; since 3.10 the admin server is off unless it is asked for.
        skip = ("metricsProvider.",) if site.keys.get("metricsProvider.className") == PROMETHEUS else ()
        flags += ["-Dzookeeper.admin.enableServer=false"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ZOO", "JVM", "SERVER_JVM"))}
    processes = []
    for index, sid in enumerate(site.started()):
        cfg = site.write(index, sid, skip)
        if kind == "apache":
            classes = downloads.class_path("apache-admin")
            args = JVM + ["-Xmx192m", *flags, "-cp", classes, "org.apache.zookeeper.server.quorum.QuorumPeerMain", cfg]
        else:
            args = [zkd, "serve", cfg]
            environment["JVMFLAGS"] = " ".join(flags)
        with open(os.path.join(os.path.dirname(cfg), "log"), "wb") as log:
            processes.append(subprocess.Popen(args, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=environment,
                                              cwd=os.path.dirname(cfg)))
    return processes


class Door:
    """The client port of the first server, plain or TLS."""

    def __init__(self, site):
        self.address = site.client("clientPort", 1)
        self.context = None
        if not self.address:
            self.address = site.client("secureClientPort", 2)
            if self.address:
                self.context = ssl.create_default_context()
                self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE
                self.context.load_cert_chain(*site.certificate())

    def open(self, timeout_ms=None):
        """A connection, with a session if a timeout is given."""
        host, port = self.address
        c = Raw(host, port=port, handshake=False)
        if self.context:
            c.sock = self.context.wrap_socket(c.sock)
        if timeout_ms is not None:
            c.connect(timeout_ms)
        return c

    def word(self, word):
        """The answer to a four-letter word; None if nobody answers. Apache 3.8 forgets to answer one in a thousand."""
        for _ in range(3):
            try:
                c = self.open()
                c.sock.sendall(word.encode())
                return c.expect_closed(within_s=5).decode()
            except AssertionError:
                continue
            except (OSError, Closed):
                break
        return None


def ready(processes, door):
    """Waits until the first server serves or has given up; says what came of it."""
    begin = time.monotonic()
    while time.monotonic() < begin + (SERVES_WITHIN_S if door.address else SILENT_FOR_S):
        if any(process.poll() is not None for process in processes):
            return "no: it ends"
        if door.address and re.search(r"^Mode: ", door.word("srvr") or "", re.M):
            return "yes"
        time.sleep(0.1)
    return "no: it runs, and does not serve" if door.address else "no: it runs, without a client port"


def timeouts(door):
    """What is granted to who asks for nothing, for 30 s and for as much as can be asked for."""
    granted = []
    for asked in (0, 30_000, 2**31 - 1):
        try:
            with door.open(asked) as c:
                granted.append(c.timeout_ms)
        except (OSError, Closed):
            granted.append("refused")
    return granted


def words(door):
    """The words that are answered, if only with nothing."""
    answers = {word: door.word(word) for word in WORDS}
    return [word for word, answer in answers.items() if answer is not None and "not in the whitelist" not in answer]


def settings(door):
    """What `conf` tells where it is allowed, without the folders, which are each server's own."""
    lines = (door.word("conf") or "").splitlines()
    return sorted(line for line in lines if "=" in line and not line.startswith(("data", "version=")))


def locked(door):
    """The error numbers for nobody, a wrong and the right password, on a znode for one user only."""
    acl = [(31, "digest", digest_id("user:right"))]
    answers = {}
    try:
        with door.open(10_000) as c:
            answers["create"] = c.create("/locked", b"x", acl=acl)[0]
        for who in ("", "user:wrong", "user:right"):
            with door.open(10_000) as c:
                if who:
                    c.auth("digest", who.encode())
                got = c.get("/locked")
                answers[who or "nobody"] = got[0] if isinstance(got[0], int) else "reads"
    except (OSError, Closed):
        answers["then"] = "closed"
    return answers


def ports(processes):
    """The ports that the kernel knows the servers to listen on, as the first server has them; in brackets: on one address."""
    found = set()
    for index, process in enumerate(processes):
        own = set()
        for fd in os.listdir(f"/proc/{process.pid}/fd"):
            try:
                own.add(os.readlink(f"/proc/{process.pid}/fd/{fd}"))
            except OSError:
                continue
        for table in ("tcp", "tcp6"):
            with open(f"/proc/net/{table}") as f:
                rows = [line.split() for line in f.readlines()[1:]]
            for row in rows:
                address, port = row[1].split(":")
                if row[3] == "0A" and f"socket:[{row[9]}]" in own:
                    port = int(port, 16) - index * STEP
                    found.add(str(port) if set(address) == {"0"} else f"({port})")
    return sorted(found, key=lambda port: (int(port.strip("()")), port))


def main():
    kind, cfg, home, zkd = sys.argv[1:]
    site = Site(cfg, home)
    network(site)
    door = Door(site)
    processes = start(kind, zkd, site)
    try:
        told = dict.fromkeys(["timeouts", "words", "settings", "locked znode", "ports"])
        told["serves"] = ready(processes, door)
        if not told["serves"].startswith("no: it ends"):
            told["ports"] = ports(processes)
        if told["serves"] == "yes":
            told |= {"timeouts": timeouts(door), "words": words(door), "settings": settings(door), "locked znode": locked(door)}
        if kind == "apache" and told["ports"] and site.keys.get("metricsProvider.className") == PROMETHEUS:
            told["ports"].append(site.keys.get("metricsProvider.httpPort", "7000"))
            told["ports"].sort(key=lambda port: (int(port.strip("()")), port))
    finally:
        for process in processes:
            process.kill()
            process.wait()
    with open(os.path.join(home, "server0", "log"), errors="replace") as f:
        told["log"] = last_words(f.read())
    json.dump(told, sys.stdout)


def last_words(log):
    """The line that says why a server does not run: the last one that complains."""
    lines = [line.strip() for line in log.splitlines() if line.strip() and not line.startswith("\tat ")]
    complaints = [line for line in lines if re.search(r"\b(error|ERROR|Exception|Caused by|refused|expected)\b", line)]
    return (complaints or lines or [""])[-1][:400]


if __name__ == "__main__":
    main()
