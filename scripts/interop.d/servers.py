"""Real server processes: zkd and Apache ZooKeeper, alone or in ensembles, also mixed.

Every server has a loopback address of its own and the ports of `wire` on it. Readiness is asked for
with the four-letter word `srvr`; nothing sleeps and hopes. Only processes started here are signalled.
"""

import atexit
import contextlib
import fcntl
import glob
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import tempfile

from wire import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT, OVERSLEEPING, eventually, four_letter

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "../test.d"))
import downloads
from prerequisites import require

CLASSPATH = downloads.class_path("clients")
# The servers are those of the unpacked release that $APACHE names, if it names one.
SERVER_CLASSPATH = f"{os.environ['APACHE']}/lib/*" if os.environ.get("APACHE") else downloads.class_path("apache")
JVM = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:CompileThresholdScaling=10", "-XX:-UsePerfData", "-Xshare:auto"]
NEWEST_RELEASE = "apache-3.10"
CLASS_ARCHIVE_VARIABLE = "ZKD_INTEROP_CLASS_ARCHIVE"

# Keys Apache takes as bare system properties only; zkd reads them from zoo.cfg like every other key.
BARE_PROPERTIES = {"znode.container.checkIntervalMs", "jute.maxbuffer", "readonlymode.enabled", "java.security.auth.login.config",
                   "java.security.krb5.conf"}

# super:test, as the documentation's generator prints it.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="

BASE = {
    "tickTime": 500,
    "initLimit": 40,
    "syncLimit": 20,
    "maxClientCnxns": 0,
    "4lw.commands.whitelist": "*",
    "admin.enableServer": "false",
    "extendedTypesEnabled": "true",
    "preAllocSize": 16,
    "DigestAuthenticationProvider.superDigest": SUPER_DIGEST,
    "znode.container.checkIntervalMs": 500,
}

# Further defaults of the zkd servers in the group of tests that is running.
ZKD_KEYS: dict[str, int] = {}

# Apache never answers an `srvr` that arrives while it loads its database, so ask again soon.
STARTUP_PROBE_S = 1

# Apache logs each `srvr`, so frequent ones take much of the CPU time of a JVM that is starting.
MODE_POLL_S = {"zkd": 0.02, "apache": 0.2}

_running = set()


def apache_version() -> str:
    """Returns the release of the Apache ZooKeeper servers, such as `3.9.6`."""
    if not os.environ.get("APACHE"):
        return downloads.ZOOKEEPER_VERSIONS["apache"]
    directory = os.path.dirname(SERVER_CLASSPATH.split(":")[0])
    (jar,) = glob.glob(f"{directory}/zookeeper-[0-9]*.jar")
    return os.path.basename(jar).removeprefix("zookeeper-").removesuffix(".jar")


def is_apache_38() -> bool:
    return apache_version().startswith("3.8.")


def client_classpath():
    require("jdk", "clients")
    return CLASSPATH


def server_classpath(release="apache"):
    require("java")
    if os.environ.get("APACHE"):
        return SERVER_CLASSPATH
    require(release, "java-17" if release == NEWEST_RELEASE else "java")
    return downloads.class_path(release)


def end_all():
    """Ends whatever is still running of the processes started here."""
    for process in list(_running):
        if process.poll() is None:
            process.kill()
            process.wait()
        _running.discard(process)


atexit.register(end_all)


class Net:
    """A block of loopback addresses 127.0.N.*, claimed so that two runs on one machine do not meet."""

    def __init__(self):
        for n in range(41, 100):
            path = os.path.join(tempfile.gettempdir(), f"zkd-interop-127.0.{n}.lock")
            try:
                self.lock = open(path, "a")
                fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                continue
            if all(_free(f"127.0.{n}.{i}", port) for i in range(1, 10) for port in (CLIENT_PORT, QUORUM_PORT, ELECTION_PORT)):
                self.prefix = f"127.0.{n}"
                return
        raise SystemExit("no free block of loopback addresses between 127.0.41.* and 127.0.99.*")


def _free(host, port):
    with socket.socket() as s:
        s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            s.bind((host, port))
            return True
        except OSError:
            return False


def last_txn(directory):
    """The zxid of the last txn in the logs of a data directory, and that of its newest snapshot."""
    newest = {"log": (-1, ""), "snapshot": (-1, "")}
    for name in glob.glob(os.path.join(glob.escape(directory), "version-2", "*")):
        if found := re.fullmatch(r"(log|snapshot)\.([0-9a-f]+)(\.gz|\.snappy)?", os.path.basename(name)):
            newest[found[1]] = max(newest[found[1]], (int(found[2], 16), name))
    last, log = newest["log"]
    last -= 1  # a log may be empty
    if log:
        with open(log, "rb") as f:
            data = f.read()
        at = 16
        while at + 32 < len(data) and (length := struct.unpack_from(">i", data, at + 8)[0]) > 0:
            last = struct.unpack_from(">q", data, at + 24)[0]
            at += 13 + length
    return last, newest["snapshot"][0]


class Server:
    def __init__(self, ensemble, sid, kind, host, zkd):
        self.ensemble, self.sid, self.kind, self.host, self.zkd = ensemble, sid, kind, host, zkd
        self.dir = os.path.join(ensemble.dir, f"server{sid}")
        self.data = os.path.join(self.dir, "data")
        self.cfg = os.path.join(self.dir, "zoo.cfg")
        self.log = os.path.join(self.dir, "server.log")
        self.events = os.path.join(self.dir, "events.jsonl")
        self.process = None
        self.flags = []  # JVM flags, which zkd reads from SERVER_JVMFLAGS
        self.extra_lines = []  # appended to zoo.cfg verbatim, never turned into JVM flags
        os.makedirs(self.data)

    def __repr__(self):
        return f"{self.kind} server {self.sid}"

    @property
    def address(self):
        return f"{self.host}:{CLIENT_PORT}"

    def configure(self):
        keys = {k: v for k, v in {**BASE, **self.ensemble.keys}.items() if v is not None}
        if self.kind == "zkd":
            keys = ZKD_KEYS | keys
        self.properties = []
        if self.kind == "apache":
            self.properties = [f"-D{k}={keys.pop(k)}" for k in BARE_PROPERTIES & keys.keys()]
        lines = [f"{k}={v}".replace("@host", self.host) for k, v in keys.items()]
        lines += [f"dataDir={self.data}", f"clientPort={CLIENT_PORT}", f"clientPortAddress={self.host}"]
        lines += self.members() + self.extra_lines
        with open(self.cfg, "w") as f:
            f.write("\n".join(lines) + "\n")
        if self.ensemble.membership():
            with open(os.path.join(self.data, "myid"), "w") as f:
                f.write(f"{self.sid}\n")

    def members(self):
        """The list of servers. With reconfigEnabled they move it out of zoo.cfg, and the newest file counts."""
        kept = [name for name in glob.glob(f"{self.cfg}.dynamic.*") if re.search(r"\.[0-9a-f]+$", name)]
        if self.ensemble.keys.get("reconfigEnabled") != "true" or not kept:
            return self.ensemble.membership()
        # A removed zkd server points zoo.cfg to a list of its own, because the newest list lacks its addresses.
        own_list = f"dynamicConfigFile={self.cfg}.dynamic.nonmember"
        with open(self.cfg) as f:
            if own_list in f.read().splitlines():
                return [own_list]
        return [f"dynamicConfigFile={max(kept, key=lambda name: int(name.rsplit('.', 1)[1], 16))}"]

    def start(self):
        assert not self.alive(), f"{self} is running"
        self.configure()
        OVERSLEEPING.discard(self.host)
        if self.kind == "apache" and not self.ensemble.standalone:
            OVERSLEEPING.add(self.host)
        if self.kind == "zkd":
            args = [self.zkd, "serve", self.cfg, "--events", self.events]
        else:
            args = JVM + ["-Xmx192m", "-Dlog4j2.level=INFO", "-Dorg.slf4j.simpleLogger.showDateTime=true",
                          "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS", "-Dzookeeper.jmx.log4j.disable=true"]
            classpath = server_classpath(self.ensemble.release)
            if classpath == SERVER_CLASSPATH and (archive := os.environ.get(CLASS_ARCHIVE_VARIABLE)):
                args.append(f"-XX:SharedArchiveFile={archive}")
            args += self.properties + self.flags
            args += ["-cp", classpath, "org.apache.zookeeper.server.quorum.QuorumPeerMain", self.cfg]
        env = os.environ | {"SERVER_JVMFLAGS": " ".join(self.flags)} if self.flags else None
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(args, stdout=log, stderr=log, stdin=subprocess.DEVNULL, cwd=self.dir, env=env)
        _running.add(self.process)
        return self

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def kill(self):
        self.end(signal.SIGKILL)

    def stop(self):
        """SIGTERM, waits for the end, gives the exit status."""
        return self.end(signal.SIGTERM)

    def end(self, how):
        if not self.alive():
            return None
        process, self.process = self.process, None
        process.send_signal(how)
        try:
            return process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise AssertionError(f"{self} did not end within 30 s of signal {how}") from None
        finally:
            _running.discard(process)

    def pause(self):
        """SIGSTOP, and waits until every thread stands still."""
        self.process.send_signal(signal.SIGSTOP)
        eventually(f"{self} stands still", self.stands_still)

    def stands_still(self):
        tasks = f"/proc/{self.process.pid}/task"
        for task in os.listdir(tasks):
            # A thread may exit after the directory was listed.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"{tasks}/{task}/stat") as f:
                if f.read().rpartition(") ")[2][0] not in "TZ":
                    return False
        return True

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def srvr(self, timeout_s=5):
        return four_letter(self.host, "srvr", timeout_s=timeout_s)

    def mode(self, timeout_s=5):
        """leader, follower, observer, standalone; "" while it does not serve."""
        found = re.search(r"^Mode: (\S+)", self.srvr(timeout_s), re.M)
        return found.group(1) if found else ""

    def version(self):
        """`3.8.0`, or `3.9.5-zkd-0.1.0`."""
        return re.search(r"^Zookeeper version: ([0-9.]+(-zkd-[0-9.]+)?)", self.srvr()).group(1)

    def last_txn(self):
        return last_txn(self.data)

    def check_alive(self):
        if not self.alive():
            raise AssertionError(f"{self} ended with status {self.process.returncode}; {self.last_lines()}")

    def last_lines(self, count=4):
        with open(self.log, errors="replace") as f:
            return "its log ends: " + " | ".join(line.strip() for line in f.readlines()[-count:])

    def wait_mode(self, *modes, within_s=60):
        def serving():
            self.check_alive()
            mode = self.mode(STARTUP_PROBE_S)
            return mode if mode in modes else None
        try:
            return eventually(f"{self} is {' or '.join(modes)}", serving, within_s, MODE_POLL_S[self.kind])
        except AssertionError as e:
            raise AssertionError(f"{e}; {self.last_lines(2)}" if self.alive() else str(e)) from None


class Ensemble:
    """Servers of one configuration. `kinds` gives one server kind per sid, from 1 up."""

    def __init__(self, run, name, kinds, observers=(), keys=None, standalone=False, release="apache"):
        self.run, self.name, self.observers, self.keys = run, name, set(observers), dict(keys or {})
        self.standalone, self.loads, self.release = standalone, [], release
        self.dir = os.path.join(run.dir, name)
        os.makedirs(self.dir)
        first = 9 if standalone else 1
        self.servers = [Server(self, sid, kind, f"{run.net.prefix}.{first + sid - 1}", run.zkd)
                        for sid, kind in enumerate(kinds, 1)]

    def membership(self):
        if self.standalone:
            return []
        return [f"server.{s.sid}={s.host}:{QUORUM_PORT}:{ELECTION_PORT}" + (":observer" if s.sid in self.observers else "")
                for s in self.servers]

    def __getitem__(self, sid):
        return self.servers[sid - 1]

    def start(self):
        for s in self.servers:
            s.start()
        return self.ready()

    def ready(self, within_s=90):
        """Waits until every server that was started, and not ended by us, serves in a role."""
        for s in [s for s in self.servers if s.process is not None]:
            if self.standalone:
                s.wait_mode("standalone", within_s=within_s)
            elif s.sid in self.observers:
                s.wait_mode("observer", within_s=within_s)
            else:
                s.wait_mode("leader", "follower", within_s=within_s)
        self.await_logs()
        return self

    def await_logs(self):
        """Waits until Apache's servers have on disk what anybody had. 3.8 serves while it still writes down what it has
        caught up with. If its leader ends before that, so does its thread that writes (ZOOKEEPER-4409), and the rest is missing
        after its next start."""
        followers = [s for s in self.live() if s.kind == "apache" and s.mode() == "follower"]
        if followers:
            last, _ = self.leader().last_txn()
            for s in followers:
                eventually(f"{s} has written {last:#x} down", lambda: max(s.last_txn()) >= last, 30)

    @contextlib.contextmanager
    def sparing(self, followers):
        """Nothing is under way meanwhile if one of these is Apache 3.8.0, which would damage its own log."""
        with contextlib.ExitStack() as held:
            if any(s.kind == "apache" for s in followers) and apache_version() == "3.8.0":
                for load in self.loads:
                    held.enter_context(load.held())
                self.await_logs()
            yield

    def take_out(self, servers, how=signal.SIGKILL):
        """Ends servers. If the leader is among them, what a follower of 3.8.0 has not written yet is lost there."""
        orphans = [s for s in self.live() if s not in servers] if self.leader() in servers else []
        with self.sparing(orphans):
            for server in servers:
                server.end(how)

    def take_in(self, servers):
        """Starts servers beside a quorum. 3.8.0 breaks its synchronization off if an Apache leader has a write under way
        (ZOOKEEPER-4394) and logs the same txns again, into files out of order. Its next start leaves some out."""
        with self.sparing(servers if self.leader().kind == "apache" else []):
            for server in servers:
                server.start()
            self.ready()

    def live(self):
        return [s for s in self.servers if s.alive()]

    def hosts(self, servers=None):
        return ",".join(s.address for s in (servers or self.servers))

    def by_mode(self, mode):
        return [s for s in self.live() if s.mode() == mode]

    def leader(self):
        return eventually(f"{self.name} has a leader", lambda: next(iter(self.by_mode("leader")), None), 60)

    def synced(self):
        """Waits until the leader has every other voter behind it; the next one may go then."""
        voters = len(self.servers) - len(self.observers)
        def all_follow():
            found = re.search(r"^zk_synced_followers\t(\d+)", four_letter(self.leader().host, "mntr"), re.M)
            return found and int(found.group(1)) == voters - 1
        eventually(f"the leader of {self.name} has {voters - 1} synced followers", all_follow, 60)

    def change_leader(self, load):
        """Kills the leader under load, and has it back; gives the server that it was."""
        leader = self.leader()
        self.take_out([leader])
        load.progress()
        self.take_in([leader])
        return leader

    def followers(self):
        return self.by_mode("follower")

    def stop(self):
        for s in self.servers:
            if s.alive():
                s.resume()
                s.process.terminate()
        for s in self.servers:
            if s.alive():
                s.end(signal.SIGTERM)
