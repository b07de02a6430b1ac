"""zkServer.sh, zkCli.sh and zkCleanup.sh: the output and exit codes that operators' scripts rely on.

With `--server apache`, the same tests run the scripts of Debian's zookeeper package.
"""

import contextlib
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import servers
from harness import same, test
from wire import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT

OURS = Path(__file__).resolve().parents[2] / "configs/bin"
DEBIANS = Path(os.environ.get("ZKD_TOOLS", "/"), "usr/share/zookeeper/bin")
NOT_RUNNING = "Error contacting service. It is probably not running.\n"


class Installation:
    """A directory with bin, conf and data, as in an unpacked release."""

    def __init__(self, case, *lines):
        self.root = Path(case.run.dir) / case.name
        self.host = f"{case.run.net.prefix}.1"
        self.data = self.root / "the-data"
        self.pid_file = self.data / "zookeeper_server.pid"
        self.found = f"Client port found: {CLIENT_PORT}. Client address: {self.host}. Client SSL: false.\n"
        self.is_apache = case.run.mode == "apache"
        if self.is_apache:
            servers.require("zookeeper-scripts")
        shutil.copytree(DEBIANS if self.is_apache else OURS, self.root / "bin")
        if self.is_apache:
            # Debian's zkEnv.sh has the system's directories.
            (self.root / "bin/zkEnv.sh").write_text(
                f"ZOOCFGDIR={self.root}/conf ZOOCFG={self.root}/conf/zoo.cfg ZOO_LOG_DIR={self.root}/logs\n"
                f"JAVA=java JVMFLAGS='{' '.join(servers.JVM[1:])}' CLASSPATH='{servers.server_classpath()}'\n"
            )
        else:
            (self.root / "bin/zkd").symlink_to(case.run.zkd)
        (self.root / "conf").mkdir()
        self.data.mkdir()
        (self.data / "myid").write_text("1\n")
        keys = [f"dataDir={self.data}", f"clientPort={CLIENT_PORT}", f"clientPortAddress={self.host}", "admin.enableServer=false"]
        keys += [line.replace("@net", case.run.net.prefix) for line in lines]
        (self.root / "conf/zoo.cfg").write_text("\n".join(keys) + "\n")

    def run(self, script, *args, **variables):
        """Returns the exit code and stdout."""
        command = [self.root / "bin" / script, *args]
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=90, env=os.environ | variables)
        return done.returncode, done.stdout

    def await_mode(self, mode):
        deadline = time.monotonic() + 60
        while (status := self.run("zkServer.sh", "status"))[0] and time.monotonic() < deadline:
            time.sleep(0.1)
        same("status", status, (0, f"{self.found}Mode: {mode}\n"))

    def cli(self, *args):
        return self.run("zkCli.sh", "-server", f"{self.host}:{CLIENT_PORT}", *args)

    @contextlib.contextmanager
    def started(self, **variables):
        try:
            same("start", self.run("zkServer.sh", "start", **variables), (0, "Starting zookeeper ... STARTED\n"))
            yield
        finally:
            stopped = self.run("zkServer.sh", "stop")
        same("stop", stopped, (0, "Stopping zookeeper ... STOPPED\n"))


@test("scripts")
def test_start_restart_and_stop(case):
    zk = Installation(case)
    (zk.root / "conf/java.env").write_text("set -u\nZOO_LOG_DIR=$ZOOKEEPER_PREFIX/other-logs\n")
    with zk.started():
        zk.await_mode("standalone")
        # Debian's scripts do not read java.env.
        same("ZOO_LOG_DIR from java.env", (zk.root / "other-logs").is_dir(), not zk.is_apache)
        pid = zk.pid_file.read_text()
        same("second start", zk.run("zkServer.sh", "start"), (1, f"Starting zookeeper ... already running as process {pid}.\n"))
        same("create", zk.cli("create", "/kept", "value")[0], 0)
        restarted = "Stopping zookeeper ... STOPPED\nStarting zookeeper ... STARTED\n"
        same("restart", zk.run("zkServer.sh", "restart"), (0, restarted))
        assert zk.pid_file.read_text() != pid, "the server was not replaced"
        zk.await_mode("standalone")
        code, output = zk.cli("get", "/kept")
        same("get", (code, output.splitlines()[-1]), (0, "value"))
        same("missing znode", zk.cli("get", "/missing")[0], 1)
        same("invalid argument", zk.cli("get", "-Z", "/kept")[0], 1)
        same("unknown command", zk.cli("frobnicate")[0], 127)
    same("status", zk.run("zkServer.sh", "status"), (1, zk.found + NOT_RUNNING))
    same("unreachable server", zk.cli("ls", "/")[0], 1)
    nothing = f"Stopping zookeeper ... no zookeeper to stop (could not find file {zk.pid_file})\n"
    same("second stop", zk.run("zkServer.sh", "stop"), (0, nothing))


@test("scripts")
def test_status_of_a_read_only_server(case):
    members = [f"server.{n}=@net.{n}:{QUORUM_PORT}:{ELECTION_PORT}" for n in (1, 2, 3)]
    zk = Installation(case, "tickTime=100", "initLimit=5", "syncLimit=2", *members)
    with zk.started(SERVER_JVMFLAGS="-Dreadonlymode.enabled=true"):
        zk.await_mode("read-only")


@test("scripts")
def test_version_and_usage(case):
    zk = Installation(case)
    code, output = zk.run("zkServer.sh", "version")
    assert code == 0 and re.match(r"Apache ZooKeeper, version 3\.\d+\.\d+", output), (code, output)
    same("unknown action", zk.run("zkServer.sh", "frobnicate"), (0, ""))
    same("missing configuration", zk.run("zkServer.sh", "start-foreground", "missing.cfg", ZOOPIDFILE=str(zk.pid_file))[0], 2)
    for args in ([], ["-n", "2"]):
        code, output = zk.run("zkCleanup.sh", *args)
        same(f"zkCleanup.sh {args}", (code, output[:6]), (1, "Usage:"))


@test("scripts")
def test_stale_pid_file(case):
    zk = Installation(case)
    with subprocess.Popen(["sleep", "60"]) as other:
        zk.pid_file.write_text(str(other.pid))
        same("stop", zk.run("zkServer.sh", "stop"), (0, "Stopping zookeeper ... STOPPED\n"))
        # Apache's script signals whichever process has the id.
        same("the unrelated process runs", other.poll() is None, not zk.is_apache)
        other.kill()


@test("scripts")
def test_pid_file_of_another_server(case):
    zk = Installation(case)
    other = zk.root / "conf/other.cfg"
    other.write_text((zk.root / "conf/zoo.cfg").read_text().replace(zk.data.name, "other-data"))
    with zk.started():
        other_pid_file = zk.root / "other-data/zookeeper_server.pid"
        other_pid_file.parent.mkdir()
        shutil.copy(zk.pid_file, other_pid_file)
        same("stop", zk.run("zkServer.sh", "stop", "other.cfg"), (0, "Stopping zookeeper ... STOPPED\n"))
        # Apache's script signals whichever process has the id.
        if not zk.is_apache:
            zk.await_mode("standalone")


@test("scripts")
def test_status_and_stop_with_an_invalid_configuration(case):
    zk = Installation(case)
    with zk.started():
        zk.await_mode("standalone")
        with (zk.root / "conf/zoo.cfg").open("a") as file:
            file.write("tickTime=2s\n")
        if not zk.is_apache:
            same("restart", zk.run("zkServer.sh", "restart")[0], 1)
        zk.await_mode("standalone")


@test("startup")
def test_restart_keeps_a_server_that_could_not_start_again(case):
    zk = Installation(case)
    script, pid_file = zk.root / "conf/java.env", zk.root / "other.pid"
    valid = f"ZOOPIDFILE={pid_file}\n"
    script.write_text(valid)
    with zk.started(), contextlib.ExitStack() as cleanup:
        cleanup.callback(script.write_text, valid)
        pid = pid_file.read_text()
        for line in (
            "JVMFLAGS=-Djava.security.auth.login.config=/missing",
            "JVMFLAGS='-Dzookeeper.client.portUnification=true -Dzookeeper.ssl.keyStore.location=/missing.pem'",
            "ZOO_LOG_DIR=/dev/null/logs",
            "if true; then",
        ):
            script.write_text(f"{valid}{line}\n")
            code, output = zk.run("zkServer.sh", "restart")
            same(line, (code, output[:17], pid_file.read_text()), (1, "FAILED TO RESTART", pid))
        same("stop without the name of the pid file", zk.run("zkServer.sh", "stop")[0], 1)
        zk.await_mode("standalone")


@test("startup")
def test_every_variable_of_apaches_scripts_has_a_row(case):
    servers.require("zookeeper-scripts")
    # Debian's zkEnv.sh is a link to the second file.
    scripts = DEBIANS / "zkServer.sh", DEBIANS.parents[3] / "etc/zookeeper/conf_example/environment"
    code = re.sub(r"(?m)^\s*#.*", "", "".join(path.read_text() for path in scripts))
    names = set(re.findall(r"(?m)(?:\$\{?|^)([A-Z_][A-Z0-9_]+)\b", code))
    same("variables that were not found", {"JMXPORT", "ZOO_LOG4J_PROP"} - names, set())

    zk = Installation(case)
    # One of the variables forbids creating this directory.
    (zk.data / "version-2").mkdir()
    lines = [f"export {name}=-Xss{size}m\n" for size, name in enumerate(sorted(names | {"UNLISTED"}))]
    (zk.root / "conf/java.env").write_text("".join(lines))
    done = subprocess.run([case.run.zkd, "check", zk.root / "conf/zoo.cfg"], check=True, capture_output=True, text=True, timeout=60)
    same("variables without a row", re.findall(r"ignoring (\w+): zkd does not know", done.stderr), ["UNLISTED"])


@test("startup")
def test_entry_point_with_the_variables_of_another_image(case):
    zk = Installation(case)
    (zk.data / "myid").unlink()
    # As root, the entry point would switch to the image's user.
    (zk.root / "bin/id").write_text("#!/bin/sh\necho 1000\n")
    (zk.root / "bin/id").chmod(0o755)
    variables = {"PATH": f"{zk.root}/bin:/usr/bin:/bin", "ZOO_CONF_DIR": f"{zk.root}/conf", "ZOO_DATA_DIR": str(zk.data)}
    variables |= {"ZOO_ENABLE_AUTH": "yes", "ZOO_SERVER_ID": "2"}
    command = ["sh", OURS / "../container/docker-entrypoint.sh", "zkServer.sh", "start-foreground"]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60, env=variables)
    assert done.returncode == 2 and "ZOO_ENABLE_AUTH" in done.stderr, done
    assert not (zk.data / "myid").exists(), "the default id was stored, and would override ZOO_MY_ID"


@test("scripts")
def test_cleanup_while_the_server_runs(case):
    zk = Installation(case, "snapCount=2", "preAllocSize=16")
    files = zk.data / "version-2"
    with zk.started():
        zk.await_mode("standalone")
        deadline = time.monotonic() + 60
        while len(list(files.glob("snapshot.*"))) < 7:
            assert time.monotonic() < deadline, "the server took too few snapshots"
            same("create", zk.cli("create", "-s", "/item-")[0], 0)
        before = set(files.iterdir())
        code, output = zk.run("zkCleanup.sh", str(zk.data), "-n", "3")
        removed = {path for path in before - set(files.iterdir()) if path.name.startswith(("log.", "snapshot.")) and path.suffix != ".tmp"}
        reported = {Path(path) for path in re.findall(r"^Removing file: .*\t(.*)$", output, re.MULTILINE)}
        same("zkCleanup.sh", (code, reported), (0, removed))
        assert files / "snapshot.0" in removed and files / "log.1" in removed, removed
        assert not (files / "synced.1").exists(), "the marker of a removed log remains"
        same("restart", zk.run("zkServer.sh", "restart")[0], 0)
        zk.await_mode("standalone")
        same("the first znode", zk.cli("stat", "/item-0000000000")[0], 0)
