"""The operator's environment scripts under Debian's zkServer.sh and under ours, and log rotation with logrotate."""

import gzip
import os
import random
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import servers
from harness import same, test
from test_scripts import DEBIANS, OURS, Installation
from wire import CREATE, OK, Raw, create_body, eventually

SEEDS = 60
# Any name and value is valid after this prefix, and `zkd check` lists it. `@` stands for it below.
FLAG = "-Dzookeeper.superUser."

# Debian replaces zkEnv.sh by its file `environment`. These are the steps of the original that concern a start.
RELEASE_ENV = """
ZOOKEEPER_PREFIX=$ZOOBINDIR/..
if [ $# -gt 1 ] && [ "$1" = --config ]; then ZOOCFGDIR=$2; shift 2; fi
: "${ZOOCFGDIR:=$ZOOBINDIR/../conf}"
[ ! -f "$ZOOCFGDIR/zookeeper-env.sh" ] || . "$ZOOCFGDIR/zookeeper-env.sh"
ZOOCFG=$ZOOCFGDIR/${ZOOCFG:-zoo.cfg}
[ ! -f "$ZOOCFGDIR/java.env" ] || . "$ZOOCFGDIR/java.env"
: "${ZOO_LOG_DIR:=$ZOOKEEPER_PREFIX/logs}"
JAVA=java
SERVER_JVMFLAGS="-Xmx${ZK_SERVER_HEAP:-1000}m $SERVER_JVMFLAGS"
"""

# Each stand-in prints what it was given, and lives until the test ends it. The `sleep` of zkServer.sh waits for the output.
STAND_INS = {
    "java": 'printf "%s\\n" "$@"; : >"$ROOT/started"; exec /bin/sleep 60',
    "zkd": '[ "$1" = serve ] || exec "$REAL_ZKD" "$@"\n"$REAL_ZKD" check "$2"; echo "$2"; : >"$ROOT/started"; exec /bin/sleep 60',
    "sleep": 'until [ -e "$ROOT/started" ]; do /bin/sleep 0.01; done',
}

STATEMENTS = [
    "ZOO_LOG_DIR=$ROOT/logs-%",
    "ZOO_LOG_DIR=${ZOO_LOG_DIR:-$ROOT/default-logs-%}",
    ': "${ZOO_LOG_DIR:=$ZOOKEEPER_PREFIX/logs-%}"',
    "export ZOO_LOG_DIR=$ZOOCFGDIR/../logs-%",
    "unset ZOO_LOG_DIR; ZOO_LOG_DIR=${ZOO_LOG_DIR-$ROOT/unset-%}",
    "ZOOPIDFILE=${ZOOPIDFILE-$ROOT/run/%.pid}",
    "ZOOPIDFILE=${ZOO_LOG_DIR:-$ROOT}/%.pid",
    'ZOOPIDFILE=$ZOOBINDIR/../$(basename "${ZOOCFG:-none}").pid',
    "unset ZOOPIDFILE",
    'JVMFLAGS="$JVMFLAGS @a=%"',
    'export SERVER_JVMFLAGS="@a=% @b=% $SERVER_JVMFLAGS"',
    "SERVER_JVMFLAGS=${SERVER_JVMFLAGS:-@default=%}",
    "unset JVMFLAGS",
    'JVMFLAGS+=" @logs%=${ZOO_LOG_DIR-unset} @pid%=${ZOOPIDFILE-unset} @noexec%=${ZOO_NOEXEC-unset}"',
    'JVMFLAGS+=" @file%=${ZOOCFG-unset} @dir%=$ZOOCFGDIR @bin%=$ZOOBIN:$ZOOBINDIR"',
    'JVMFLAGS+=" @arguments%=${0##*/}:$#:$1:${2:-}"',
    'JVMFLAGS+=" @heap%=${ZK_SERVER_HEAP-unset}"',
    'JVMFLAGS+=" @blocked%=$(sed -n "s/^SigBlk:\\s*//p" /proc/self/status)"',
    'JVMFLAGS+=" @runs%=$(echo >>"$ROOT/runs"; wc -l <"$ROOT/runs")"',
    'HELPER="$HELPER @helper=%"; add() { JVMFLAGS+=" @added=$1"; }',
    'SERVER_JVMFLAGS+=" $HELPER"; if type add &>/dev/null; then add %; fi',
    'case $1 in start) JVMFLAGS+=" @start=%" ;; esac',
    "ZK_SERVER_HEAP='64m @heap=% -Xms64'",
]
SELECTIONS = {
    "zookeeper-env.sh": ["ZOOCFGDIR=$ROOT/moved", "export ZOOCFGDIR=$ZOOBINDIR/../moved", "ZOOCFG=other.cfg", "ZOOCFG=${ZOOCFG:-other.cfg}"],
    "java.env": ["ZOOCFG=$ZOOCFGDIR/other.cfg", "ZOOCFGDIR=$ROOT/moved ZOOCFG=$ROOT/moved/zoo.cfg"],
    "environment": ["ZOOCFG=$ZOOCFGDIR/other.cfg", "ZOOCFGDIR=$ROOT/moved ZOOCFG=$ROOT/moved/zoo.cfg"],
}


def generate(seed, root):
    """Returns the scripts by path, the environment and the arguments of a start."""
    rng = random.Random(seed)
    is_debian = seed % 4 == 0
    paths = ["conf/environment"] if is_debian else ["conf/zookeeper-env.sh", "conf/java.env", "moved/java.env"]
    # Only the original zkEnv.sh reads the heap size.
    statements = STATEMENTS[:-1] if is_debian else STATEMENTS
    scripts = {}
    for path in paths:
        lines = rng.sample(statements, 6) + rng.sample(SELECTIONS[Path(path).name], rng.randrange(2))
        rng.shuffle(lines)
        if is_debian:
            lines.insert(0, "ZOOCFGDIR=$ROOT/conf ZOOCFG=$ROOT/conf/zoo.cfg ZOO_LOG_DIR=$ROOT/logs JAVA=java")
        text = "".join(line.replace("%", str(rng.randrange(1000))) + "\n" for line in lines)
        scripts[path] = text.replace("@", FLAG)

    inherited = {"JVMFLAGS": f"{FLAG}a=inherited", "ZOO_LOG_DIR": f"{root}/inherited", "ZOOPIDFILE": f"{root}/inherited.pid"}
    arguments = rng.choice([["start"], ["start"], ["start", "other.cfg"]])
    if not is_debian:
        inherited |= {"ZOOCFG": "other.cfg", "ZOOCFGDIR": f"{root}/conf"}
        arguments = rng.choice([[], [], ["--config", f"{root}/conf"]]) + arguments
    return scripts, {name: value for name, value in inherited.items() if rng.random() < 0.3}, arguments


def start(case, root, seed, is_apache):
    """Starts a stand-in for the server, and returns its configuration file, log file, pid file and flags.

    If zkd does not follow `environment` to another directory, the result is the directory that its warning names.
    """
    scripts, inherited, arguments = generate(seed, root)
    shutil.rmtree(root, ignore_errors=True)
    shutil.copytree(DEBIANS if is_apache else OURS, root / "bin", ignore=shutil.ignore_patterns("zkEnv.sh") if is_apache else None)
    # Without SASL, the flags would be listed as inactive.
    (root / "jaas.conf").write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a="b"; };')
    sasl = f"java.security.auth.login.config={root}/jaas.conf\nauthProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
    for directory in ("conf", "moved"):
        (root / directory).mkdir()
        for name in ("zoo", "other"):
            (root / directory / f"{name}.cfg").write_text(f"dataDir={root}/data-{directory}-{name}\nclientPort=2181\n{sasl}")
    for path, text in scripts.items():
        (root / path).write_text(text)
    for name, text in STAND_INS.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (root / "bin" / name).chmod(0o755)
    if is_apache:
        (root / "bin/zkEnv.sh").write_text(scripts.get("conf/environment", RELEASE_ENV))

    variables = {"PATH": f"{root}/bin:/usr/bin:/bin", "ROOT": str(root), "REAL_ZKD": case.run.zkd, "USER": "zk", **inherited}
    done = subprocess.run([root / "bin/zkServer.sh", *arguments], check=False, capture_output=True, text=True, timeout=60, env=variables)
    pid_files = list(root.rglob("*.pid"))
    assert len(pid_files) == 1, f"seed {seed}: {done}"
    os.kill(int(pid_files[0].read_text()), signal.SIGKILL)

    (log,) = root.rglob("*.out")
    output = log.read_text()
    flags = dict(re.findall(r"(?m)^(?:-D)?(?:zookeeper\.)?superUser\.(\w+)=(.*)$", output))
    if named := re.search(r"environment: selects (\S+), but", output):
        return {"named": Path(named[1])}
    return {"config": Path(output.splitlines()[-1]).resolve(), "log": log, "pid": pid_files[0], **flags}


@test("startup")
def test_generated_scripts_have_the_same_result_as_with_debians_script(case):
    servers.require("zookeeper-scripts")
    root = Path(case.run.dir).resolve() / case.name
    selected = set()
    for seed in range(SEEDS):
        expected = start(case, root, seed, is_apache=True)
        found = start(case, root, seed, is_apache=False)
        if "named" in found:
            expected_directory = expected["config"].parent
            same(f"seed {seed}, the named difference", found["named"], expected_directory)
            continue
        for name in sorted(expected.keys() | found.keys()):
            same(f"seed {seed}, {name}", found.get(name), expected.get(name))
        selected.add(expected["config"])
    same("configuration files that were selected", len(selected), 4)


@test("startup")
def test_logrotate_loses_no_audit_record(case):
    servers.require("logrotate")
    records, rotations, window = 100_000, 20, 250
    zk = Installation(case, "audit.enable=true", "forceSync=no")
    logs = zk.root / "logs"
    logs.mkdir(mode=0o755)

    manual = (OURS.parents[1] / "docs/operate/server.md").read_text()
    stanza = re.search(r"(?ms)^ +/var/log/zookeeper/[^\n]*\{$.*?^ +\}$", manual)[0]
    rules = zk.root / "logrotate.conf"
    rules.write_text(re.sub(r"rotate \d+", f"rotate {rotations}", stanza).replace("/var/log/zookeeper", str(logs)) + "\n")
    rules.chmod(0o644)

    def rotate():
        done = subprocess.run(["logrotate", "-f", "-s", zk.root / "state", rules], check=False, capture_output=True, text=True, timeout=60)
        same("logrotate", (done.returncode, done.stderr), (0, ""))
        eventually("the server creates the new file", lambda: any(logs.glob("*.out")))

    # Each rotation runs while the client writes, and ends before the next one is due.
    with zk.started(), ThreadPoolExecutor(1) as rotator:
        zk.await_mode("standalone")
        client = Raw(zk.host, timeout_ms=60000)
        rotation = rotator.submit(int)
        for first in range(0, records, window):
            xids = [client.send(CREATE, create_body(f"/n{number}")) for number in range(first, first + window)]
            if first % (records // rotations) == window:
                rotation.result()
                rotation = rotator.submit(rotate)
            same("errors", {client.reply(xid).err for xid in xids}, {OK})
            client.log.clear()
        rotation.result()
        descriptors = [Path(f"/proc/{zk.pid_file.read_text()}/fd/{number}") for number in (1, 2)]
        eventually("stdout follows stderr", lambda: descriptors[0].readlink() == descriptors[1].readlink())

    texts = [(gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()).decode() for path in logs.iterdir()]
    same("files", len(texts), rotations + 1)
    same("files that end within a line", [text[-80:] for text in texts if not text.endswith("\n")], [])
    recorded = re.findall(r"(?m)^\d{4}-.*operation=create\sznode=/n(\d+)\s.*result=success$", "".join(texts))
    same("records", len(recorded), records)
    same("missing records", set(range(records)) - set(map(int, recorded)), set())
