"""The admin server, command by command: zkd's JSON has every name that Apache's has, with a value of the same kind.

admin.expected is what Apache ZooKeeper 3.9.5 answers. `APACHE=DIR scripts/interop --server apache --record admin` writes it; DIR/lib
needs Jetty 9.4 for that.
"""

import glob
import json
import os
import re
import textwrap
import urllib.request

from harness import same, test
from servers import SERVER_CLASSPATH
from wire import ADMIN_PORT

EXPECTED = os.path.join(os.path.dirname(os.path.abspath(__file__)), "admin.expected")
KEYS = {"admin.enableServer": "true", "admin.serverAddress": "@host", "admin.serverPort": ADMIN_PORT}
# These change something, or ask for more than a GET.
OTHERS = {"restore", "snapshot", "shed_connections", "set_trace_mask", "top", "end_session"}
# Of the Java virtual machine, summaries of parts that only Apache's server has, and a secret.
NOT_HERE = re.compile(r"""
    (environment|system_properties)\ (?!zookeeper\.|host\.|os\.(name|arch|version)|user\.) .* | system_properties\ (?!zookeeper\.) .*
    | monitor\ .*_(
        (read|write)_per_namespace | learner_handler_qp_(size|time_ms) | concurrent_request_processing_in_commit_processor | local_write_committed_time_ms | pending_session_queue_size
        | read_commit_proc_req_queued | read_final_proc_time_ms | server_write_committed_time_ms | session_queues_drained
        | socket_closing_time | startup_snap_load_time | startup_txns_load_time
        | time_waiting_empty_pool_in_commit_processor_read_ms | write_commit_proc_req_queued) :.*
    | .*superDigest:text | .*\.jmx\..* | initial_configuration\ .*:null
    """, re.X)


def has_admin_server(kind):
    """Apache's needs Jetty, which Debian's packages of ZooKeeper leave out."""
    return kind == "zkd" or bool(glob.glob(SERVER_CLASSPATH + "jetty*server*.jar"))


def get(server, path):
    request = urllib.request.Request(f"http://{server.host}:{ADMIN_PORT}{path}", headers={"Authorization": "digest super:test"})
    with urllib.request.urlopen(request, timeout=20) as page:
        return page.read().decode()


def shape(value, name=""):
    """Every name in an answer, and what kind of value it has. Ids and paths of znodes stand as `*`, what comes as avg_, min_,
    max_, cnt_ and sum_ as AVG_, and percentiles as P_."""
    if isinstance(value, dict):
        for key, inner in value.items():
            key = "*" if key.isdigit() or key.startswith("/") else re.sub("^(avg|min|max|cnt|sum)_", "AVG_", re.sub(r"^p\d+_", "P_", key))
            yield from shape(inner, f"{name}/{key}" if name else key)
        if not value:
            yield f"{name}:object"
    elif isinstance(value, list):
        yield f"{name}:list"
        for inner in value:
            yield from shape(inner, f"{name}[]")
    else:
        is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
        yield f"{name}:{'number' if is_number else {str: 'text', bool: 'boolean', type(None): 'null'}[type(value)]}"


def answers(server):
    commands = re.findall(r'href="/commands/(\w+)"', get(server, "/commands"))
    told = {command: json.loads(get(server, f"/commands/{command}")) for command in commands if command not in OTHERS}
    same("names of the commands", {command: answer["command"] for command, answer in told.items()}, {c: c for c in told})
    return {command: set(shape(answer)) for command, answer in told.items()}


@test("admin", "leader", "follower")
def test_admin_server(t):
    role = t.name.rpartition("@")[2]
    with t.client() as c:
        c.create(t.path, flags=1)
        c.get("/", watch=True)
        told = answers(t.server)
    recorded = read()
    if t.run.record:
        recorded[role] = {command: {name for name in names if not NOT_HERE.fullmatch(f"{command} {name}")} for command, names in told.items()}
        write(recorded)
    missing = {command: sorted(names - told.get(command, set())) for command, names in recorded[role].items()}
    same("missing or of another kind", {command: names for command, names in missing.items() if names}, {})


def read():
    recorded = {}
    if os.path.exists(EXPECTED):
        with open(EXPECTED) as f:
            for line in f:
                if line.startswith("  "):
                    names.update(line.split())
                else:
                    *roles, command = line.split()
                    names = set()
                    for role in roles:
                        recorded.setdefault(role, {})[command] = names
    return recorded


def write(recorded):
    """What is the same in several roles stands once."""
    blocks = {}
    for role, commands in sorted(recorded.items()):
        for command, names in commands.items():
            blocks.setdefault((command, tuple(sorted(names))), []).append(role)
    with open(EXPECTED, "w") as f:
        for (command, names), roles in sorted(blocks.items()):
            f.write(" ".join([*roles, command]) + "\n")
            f.write(textwrap.fill(" ".join(names), 130, initial_indent="  ", subsequent_indent="  ",
                                  break_long_words=False, break_on_hyphens=False) + "\n")
