"""The servers on which a sequence of operator procedures runs, and the data that they must serve."""

import contextlib
import random
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from harness import Run
from servers import Ensemble, Server
from wire import NODE_EXISTS, Closed, Raw, eventually, four_letter

# Time after which servers that report no reason count as not serving.
SERVING_TIMEOUT_S = 40
# Time for which a running server may report a state other than ok before the operator acts.
RECOVERY_TIMEOUT_S = 8


class DataLost(Exception):
    """A server serves other data than the clients wrote or the operator restored."""


class NotServing(Exception):
    """A server does not serve, and no `zkd data` command changes that."""


class Site:
    """Three hosts, of which one or all run a server."""

    def __init__(self, run: Run, seed: int, kind: str) -> None:
        self.random, self.kind = random.Random(seed), kind
        # One line for each procedure, with its choices.
        self.transcript = ["set up"]
        # The state and the command of each stop that the operator had to resolve.
        self.stops: list[str] = []
        self.expected: dict[str, bytes] = {}
        self.checks_passed = 0
        keys = {"snapCount": self.choose("snapCount", 100000, 100000, 30), "initLimit": 10}
        self.ensemble = Ensemble(run, f"sequence-{seed}-{kind}", [kind] * 3, keys=keys)
        if self.choose("dataLogDir", False, True):
            for server in self.ensemble.servers:
                Path(f"{server.data}log").mkdir()
                server.extra_lines = [f"dataLogDir={server.data}log"]
        self.use(self.ensemble.servers[: self.choose("servers", 1, 3, 3)])

    def use(self, servers: list[Server]) -> None:
        """Selects the servers that run from now on. A single one runs standalone."""
        self.servers = self.with_latest_data = servers
        self.ensemble.standalone = len(servers) == 1

    def choose[T](self, label: str, *options: T) -> T:
        choice = self.random.choice(options)
        self.transcript[-1] += f", {label} {choice}"
        return choice

    def choose_servers(self, *roles: str) -> list[Server]:
        if self.ensemble.standalone:
            return self.servers
        leader = self.ensemble.leader()
        others = [server for server in self.servers if server is not leader]
        by_role = {"leader": [leader], "follower": [self.random.choice(others)], "both followers": others}
        servers = by_role.get(self.choose("on", *roles), self.servers)
        self.transcript[-1] += f" ({' '.join(Path(server.dir).name for server in servers)})"
        return servers

    def new_directory(self) -> Path:
        return Path(tempfile.mkdtemp(prefix="backup-", dir=self.ensemble.dir))

    def stop(self, servers: list[Server], how: signal.Signals) -> None:
        processes = [server.process for server in servers if server.alive()]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            process.wait(60)

    def resume(self) -> None:
        """Starts the stopped servers, checks the data of all, and writes more."""
        # The operator may run one command on each server.
        untouched = list(self.servers)
        while waiting := self.start_and_wait():
            changed = self.resolve(waiting, untouched)
            untouched = [server for server in untouched if server not in changed]
        for server in self.servers:
            found = self.read(server)
            if found != self.expected:
                missing, extra = self.expected.items() - found.items(), found.keys() - self.expected.keys()
                raise DataLost(f"{server} lacks {len(missing)} of {len(self.expected)} znodes, and has {len(extra)} others")
        self.checks_passed += 1
        self.with_latest_data = self.servers
        self.write(self.random.choice((1, 3, 40)))

    def start_and_wait(self) -> list[Server]:
        """Starts the stopped servers, and returns those that do not come to serve."""
        # Two empty or outdated servers would form a quorum, so a careful operator starts them last.
        stopped = [server for server in self.servers if not server.alive()]
        first = [server.start() for server in stopped if server in self.with_latest_data]
        eventually("the servers listen", lambda: all(four_letter(it.host, "ruok", timeout_s=1) or not it.alive() for it in first), 90)
        for server in stopped:
            if server not in first:
                server.start()
        return self.await_serving(self.servers)

    def await_serving(self, servers: list[Server]) -> list[Server]:
        """Returns those of the servers that do not come to serve."""
        started = time.monotonic()
        while waiting := [server for server in servers if not server.mode(1)]:
            elapsed = time.monotonic() - started
            has_reason = elapsed > RECOVERY_TIMEOUT_S and any(self.problem(server) or not server.alive() for server in waiting)
            if has_reason or elapsed > SERVING_TIMEOUT_S or not any(server.alive() for server in waiting):
                break
            time.sleep(0.05 + elapsed / 10)
        return waiting

    def problem(self, server: Server) -> str:
        """Returns the state and the reason that zkd shows, unless it is ok and waits for no voter."""
        if self.kind != "zkd":
            return ""
        output = self.run_zkd(server, "status" if server.alive() else "check").stdout
        found = re.search(r"(?<=data state: )(incomplete|conflict) \(.*?\)|waiting for voters", output)
        return found[0] if found else ""

    def resolve(self, waiting: list[Server], allowed: list[Server]) -> list[Server]:
        """Runs one `zkd data` command as the manual advises, and returns the servers that got it."""
        problems = {server: problem for server in waiting if (problem := self.problem(server))}
        unwanted = [server for server in self.servers if server not in self.with_latest_data]
        if "waiting for voters" in problems.values():
            action, servers = "keep", self.with_latest_data
        elif any(server not in problems for server in self.with_latest_data):
            action, servers = "discard", list(problems)
        elif unwanted and any(problem.startswith("conflict") for problem in problems.values()):
            action, servers = "discard", unwanted
        else:
            action, servers = "keep", self.with_latest_data
        states = " and ".join(sorted(set(problems.values())))
        if not servers or not set(servers) <= set(allowed):
            raise NotServing(f"{waiting} do not serve: {states or waiting[0].last_lines(2)}")
        self.stops.append(f"{self.transcript[-1].split(',')[0]}: {states}; zkd data {action}")
        self.transcript[-1] += f" [{states}; {action} on {servers}]"
        self.stop(servers, signal.SIGTERM)
        for server in servers:
            if (done := self.run_zkd(server, "data", action)).returncode:
                raise NotServing(f"zkd data {action} failed: {done.stdout}")
        return servers

    def run_zkd(self, server: Server, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [server.zkd, *arguments, server.cfg]
        return subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)

    def with_client[T](self, server: Server, action: Callable[[Raw], T]) -> T:
        """Repeats an idempotent action until no election interrupts it."""
        deadline = time.monotonic() + SERVING_TIMEOUT_S
        while server.alive() and time.monotonic() < deadline:
            with contextlib.suppress(Closed, OSError), Raw(server.host) as client:
                client.sync()
                return action(client)
            time.sleep(0.1)
        raise NotServing(f"{server} accepts no session; {server.last_lines(2)}")

    def read(self, server: Server) -> dict[str, bytes]:
        def read_all(client: Raw) -> dict[str, bytes]:
            return {name: client.get(f"/{name}")[0] for name in client.children("/") if name != "zookeeper"}

        return self.with_client(server, read_all)

    def write(self, count: int) -> None:
        """Creates znodes, and waits until every server has them on its disk."""
        znodes = {f"{self.checks_passed}-{n}": self.random.randbytes(8) for n in range(count)}
        errors = self.with_client(self.servers[0], lambda client: {client.create(f"/{name}", data)[0] for name, data in znodes.items()})
        assert errors <= {0, NODE_EXISTS}, f"a create failed: {errors}"
        self.expected |= znodes
        eventually("the servers have stopped writing files", self.are_files_unchanged)

    def are_files_unchanged(self) -> bool:
        """Watches the files for a moment. Neither server reports that its background writes have ended."""

        def listing() -> dict[Path, int]:
            paths = [path for server in self.servers for path in Path(server.dir).glob("data*/version-2/*")]
            return {path: path.stat().st_mtime_ns for path in paths}

        with contextlib.suppress(FileNotFoundError):
            before = listing()
            time.sleep(0.15)
            return before == listing() and not any(path.suffix == ".tmp" for path in before)
        return False
