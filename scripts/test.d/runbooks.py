#!/usr/bin/env python3
"""Runs the commands of the runbooks on real servers, and checks the output that the manual shows.

    ZKD=target/debug/zkd scripts/test.d/runbooks.py [WORD...]

Each runbook gets new hosts, on which its function in `RUNBOOKS` causes the situation. Afterwards,
every server must have the expected data. WORDs select the runbooks whose heading contains one.

A prompt names the hosts on which a command runs. In its output, `…` stands for any text, and lines
may be wrapped or have others between them. Ids, zxids, epochs and the roles of serving members
may differ. A command must fail exactly if the manual shows an error. A command that only reads a
server's state is repeated until its output matches, as a reader would repeat it.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from prerequisites import ROOT
from runbook_hosts import (
    ADDRESSES,
    DATA_DIR,
    MOUNT_DISK,
    create_hosts,
    eventually,
    require,
    run,
    wait_for,
)
from tutorial import pattern_of

ENSEMBLE = "zk1,zk2,zk3"
# A runbook mostly waits for its servers.
CONCURRENT_RUNBOOKS = 3
NAMESPACES = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
PROMPT = re.compile(r"([a-z0-9,]+)\$ (.*)")
REPEATABLE = ("zkd status", "journalctl")
ERROR_PREFIXES = ("error: ", "Node does not exist")
# What differs between runs. It is masked in both the manual and the real output.
VARIABLE = re.compile(
    r"""0x[0-9a-f]+ | \b[0-9a-f]{16}\b | (?<=snapshot\.)[0-9a-f]+ | (?<=log\.)[0-9a-f]+
    | (?<=epoch\ )\d+ | (?<=offset\ )\d+ | \d+\ sessions? | \b(?:leader|follower)(?=,)
    | 127\.0\.0\.1 | \[::1\]""",
    re.VERBOSE,
)


@dataclass
class Exchange:
    """A command of the manual, the hosts on which it runs, and the output that the manual shows."""

    line_number: int
    hosts: list[str]
    command: str
    output: list[str] = field(default_factory=list)

    def matches(self, status: int, output: str) -> bool:
        is_error_shown = any(line.startswith(ERROR_PREFIXES) for line in self.output)
        pattern = pattern_of([VARIABLE.sub("#", line) for line in self.output])
        return bool(status) == is_error_shown and bool(re.search(pattern, VARIABLE.sub("#", output), re.DOTALL))


def read_sections(text: str) -> dict[str, list[Exchange]]:
    """Returns the exchanges of the `console` blocks under each second-level heading that has any."""
    sections: dict[str, list[Exchange]] = {}
    heading = ""
    is_in_block = False
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if line.startswith("```"):
            is_in_block = line == "```console"
        elif line.startswith("## "):
            heading = line.removeprefix("## ")
        elif is_in_block and (prompt := PROMPT.fullmatch(line)):
            sections.setdefault(heading, []).append(Exchange(number, prompt[1].split(","), prompt[2]))
        elif is_in_block:
            sections[heading][-1].output.append(line)
    return sections


def configure(hosts: str, *settings: str) -> None:
    """Gives the hosts the runbooks' `zoo.cfg`, with themselves as the members, and their ids."""
    example = re.findall(r"(?ms)^```ini\n(.*?)^```", (ROOT / "docs/operate/runbooks.md").read_text())[0]
    text = example.replace("=zk", f"={hosts.partition('1')[0]}") + "\n".join(settings)
    for sid, host in enumerate(hosts.split(","), 1):
        require(host, f"cat > zoo.cfg <<END\n{text}\nEND\nzkd init zoo.cfg --myid {sid}")


def start(hosts: str, service: str = "zkd") -> None:
    require(hosts, f"systemctl start {service}")
    for host in hosts.split(","):
        wait_for(host, "zkd status zoo.cfg")


def write_data(host: str) -> None:
    """Creates 200 znodes, with `/app/config` last."""
    commands = "echo create /app; seq -f 'create /app/%g' 198; echo create /app/config v42"
    require(host, f"({commands}) | zkd cli")


def wait_for_data(hosts: str, value: str = "v42") -> None:
    for host in hosts.split(","):
        wait_for(host, f"zkd cli get /app/config | grep -x {value} && zkd cli getAllChildrenNumber /app | grep -x 199")


def start_ensemble(*settings: str) -> None:
    """Starts three servers with data, of which zk3 leads."""
    configure(ENSEMBLE, *settings)
    start("zk3,zk2")
    start("zk1")
    write_data("zk3")
    wait_for_data(ENSEMBLE)


def replace_disks(hosts: str) -> None:
    require(hosts, f"systemctl stop zkd && umount {DATA_DIR} && {MOUNT_DISK}")


def replace_one_disk() -> None:
    start_ensemble()
    replace_disks("zk3")


def lose_two_servers() -> None:
    start_ensemble()
    replace_disks("zk2,zk3")


def back_up_and_delete() -> None:
    start_ensemble()
    require("zk3", "zkd backup zoo.cfg /srv/backups/monday && zkd cli deleteall /app")


def fill_disk() -> None:
    start_ensemble()
    require("zk1", f"! cat /dev/zero > {DATA_DIR}/debug.dump")
    write = "echo set /app $(printf %0500000d 0) | zkd cli"
    wait_for("zk3", f"{write} && ssh zk1 'flock --nonblock /run/server.lock true'")


def expire_certificate() -> None:
    hosts = ",".join(f"DNS:{host},IP:{ADDRESSES[host]}" for host in ENSEMBLE.split(","))
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    sign = f"openssl x509 -req -in server.csr -CA ca.pem -CAkey ca.key -extfile <(echo subjectAltName={hosts})"
    require("zk1", f"openssl req -x509 {key} -keyout ca.key -out ca.pem -subj '/CN=Example CA'")
    require("zk1", f"openssl req {key} -keyout server.key -out server.csr -subj /CN=zookeeper")
    require("zk1", f"{sign} -days 365 | cat - server.key > renewed.pem")
    require("zk1", f"{sign} -days 0 | cat - server.key > expired.pem")
    require("zk2,zk3", "for name in ca renewed expired; do scp zk1:$PWD/$name.pem .; done")

    require(ENSEMBLE, "install -o zookeeper -m 600 renewed.pem server.pem")
    start_ensemble("sslQuorum=true", "ssl.quorum.keyStore.location=server.pem", "ssl.quorum.trustStore.location=ca.pem")

    wait_for("zk1", "! openssl verify -CAfile ca.pem expired.pem")
    require(ENSEMBLE, "systemctl stop zkd && cat expired.pem > server.pem")
    require(ENSEMBLE, "systemctl start zkd")


def start_apache() -> None:
    """Starts three Apache servers with data, of which old3 leads, and configures the new hosts."""
    configure(ENSEMBLE)
    configure("old1,old2,old3")
    start("old3,old2", "zookeeper")
    start("old1", "zookeeper")
    write_data("old3")


def damage_all_logs() -> None:
    """Corrupts a write in each server's transaction log, and the latest one on zk1."""
    start_ensemble()
    require("zk3", "seq -f 'set /app value%g' 10 39 | zkd cli")
    for host in ENSEMBLE.split(","):
        wait_for(host, "zkd cli get /app | grep value39")
    require(ENSEMBLE, "kill -STOP $(cat /run/server.pid)")
    require(ENSEMBLE, "kill -KILL $(cat /run/server.pid) && flock /run/server.lock true")

    log = f"$(ls {DATA_DIR}/version-2/log.*)"
    for host, value in (("zk1", "value30"), ("zk2", "value25"), ("zk3", "value20")):
        offset = f"$(grep -abo {value} {log} | cut -d: -f1)"
        require(host, f"printf X | dd of={log} bs=1 seek={offset} conv=notrunc")
    require(ENSEMBLE, "systemctl start zkd")


def form_second_ensemble() -> None:
    """Lets two emptied servers serve a client while the server with the data is down."""
    lose_two_servers()
    require("zk1", "systemctl stop zkd")
    for sid in (2, 3):
        require(f"zk{sid}", f"chown zookeeper: {DATA_DIR} && zkd init zoo.cfg --myid {sid}")
    start("zk3,zk2")
    require("zk3", "zkd cli create /other")
    require("zk1", "systemctl start zkd")


@dataclass(frozen=True)
class Runbook:
    """A section of the manual, what precedes it, and the servers that have the data afterwards."""

    page: str
    heading: str
    prepare: Callable[[], None]
    servers: str = ENSEMBLE

    @property
    def path(self) -> Path:
        return ROOT / "docs/operate" / self.page


RUNBOOKS = [
    Runbook("runbooks.md", "A disk is replaced", replace_one_disk),
    Runbook("runbooks.md", "Most servers are lost", lose_two_servers),
    Runbook("runbooks.md", "The disk is full", fill_disk),
    Runbook("runbooks.md", "A certificate has expired", expire_certificate),
    Runbook("runbooks.md", "Restore last night's backup", back_up_and_delete),
    Runbook("runbooks.md", "A server gets a new address", start_ensemble, "zk2,zk3,zk4"),
    Runbook("runbooks.md", "Grow and shrink the ensemble", start_ensemble),
    Runbook("runbooks.md", "Migrate with downtime", start_apache),
    Runbook("data-states.md", "Files are damaged or missing", damage_all_logs),
    Runbook("data-states.md", "Resolving a conflict", form_second_ensemble),
    Runbook("backup-and-restore.md", "Making a backup", start_ensemble),
]


def untested_sections() -> Iterator[str]:
    """Yields the headings that have commands but no entry in `RUNBOOKS`, or the reverse."""
    for path in {runbook.path for runbook in RUNBOOKS}:
        tested = {runbook.heading for runbook in RUNBOOKS if runbook.path == path}
        yield from tested ^ set(read_sections(path.read_text()))


def passes(exchange: Exchange, host: str) -> bool:
    """Runs a command of the manual, and prints its last output."""
    output = ""

    def attempt() -> bool:
        nonlocal output
        result = run(host, exchange.command)
        output = result.stdout
        return exchange.matches(result.returncode, output)

    has_passed = eventually(attempt) if exchange.command.startswith(REPEATABLE) else attempt()
    print(f"{host}$ {exchange.command}\n{output}", end="", flush=True)
    return has_passed


def follow(runbook: Runbook) -> None:
    runbook.prepare()

    for exchange in read_sections(runbook.path.read_text())[runbook.heading]:
        for host in exchange.hosts:
            if not passes(exchange, host):
                expected = "\n".join(exchange.output)
                sys.exit(f"{runbook.path}:{exchange.line_number}: the result differs; expected:\n{expected}")

    wait_for_data(runbook.servers)


def follow_on_new_hosts(runbook: Runbook) -> None:
    with tempfile.TemporaryDirectory() as directory:
        create_hosts(Path(directory))
        try:
            follow(runbook)
        except SystemExit:
            for host in ADDRESSES:
                print(run(host, "test -e /run/server.log && hostname && tail -n 15 /run/server.log").stdout, end="")
            raise


def find_unshare_command() -> list[str] | None:
    for options in (NAMESPACES, ["--map-root-user", *NAMESPACES]):
        probe = ["unshare", *options, "sh", "-c", "mount -t tmpfs none /srv"]
        if subprocess.call(probe, stderr=subprocess.DEVNULL) == 0:
            return ["unshare", *options]
    return None


def main() -> int:
    words = sys.argv[1:]
    if words[:1] == ["--private"] and os.getpid() == 1:
        follow_on_new_hosts(RUNBOOKS[int(words[1])])
        return 0

    selected = [runbook for runbook in RUNBOOKS if not words or any(word in runbook.heading for word in words)]
    if "ZKD" not in os.environ or not selected:
        sys.exit(__doc__)
    if headings := sorted(untested_sections()):
        sys.exit(f"the manual and RUNBOOKS in {__file__} differ in {headings}")

    unshare = find_unshare_command()
    if not unshare:
        print("skipped: the runbooks need network, mount and PID namespaces")
        return 0

    def follow_in_namespaces(runbook: Runbook) -> subprocess.CompletedProcess[str]:
        command = [*unshare, sys.executable, __file__, "--private", str(RUNBOOKS.index(runbook))]
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

    failed = []
    with ThreadPoolExecutor(CONCURRENT_RUNBOOKS) as pool:
        for runbook, result in zip(selected, pool.map(follow_in_namespaces, selected), strict=True):
            print(f"## {runbook.heading}\n{result.stdout}", flush=True)
            if result.returncode:
                failed.append(runbook.heading)
    print(f"{len(selected)} runbooks followed, failed: {failed or 'none'}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
