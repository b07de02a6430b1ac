"""Compares the type of every value that zkd and Apache ZooKeeper report to monitoring tools.

Collectors such as Telegraf infer a type from the text, and InfluxDB drops a point in which a field has a new type.
"""

import json
import re
import urllib.request
from collections import defaultdict
from collections.abc import Iterator

import test_admin
import test_monitors
from harness import Case, test
from servers import Ensemble, Server
from wire import QUORUM_PORT, Raw, four_letter

WORDS = ("conf", "cons", "dirs", "envi", "gtmk", "isro", "mntr", "srvr", "stat", "wchs")
# The name of a value, and its type.
TypedValues = Iterator[tuple[str, str]]
Types = dict[str, set[str]]


def type_of(text: str) -> str:
    for name, parse in ("int", int), ("float", float):
        try:
            parse(text)
            return name
        except ValueError:
            pass
    return "hex" if text.startswith("0x") else "str"


def word_types(server: Server) -> TypedValues:
    for word in WORDS:
        response = four_letter(server.host, word, timeout_s=30)
        assert response, f"{server} did not respond to {word}"
        for line in response.splitlines():
            if line.startswith(" /"):
                fields = re.findall(r"(\w+)=([^,)]*)", line)
            else:
                fields = re.findall(r"^(.+?)[\t:=] ?(.*)", line) or [("", line)]
            for name, value in fields:
                # The version of the member list is hexadecimal without a prefix.
                if (word, name) != ("conf", "version"):
                    parts = value.split("/") if "/" in name else [value]
                    yield f"{word} {name}", "/".join(map(type_of, parts))


def json_types(name: str, value: object) -> TypedValues:
    # A collector skips null.
    if value is not None:
        yield name, type(value).__name__
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from json_types(f"{name}/{'*' if key.isdigit() else key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from json_types(f"{name}[]", inner)


def admin_types(server: Server) -> TypedValues:
    for command in re.findall(r">(\w+)</a>", test_admin.get(server, "/commands")):
        if command not in test_admin.OTHERS and not command.endswith("_reset"):
            yield from json_types(f"admin {command}", json.loads(test_admin.get(server, f"/commands/{command}")))


def prometheus_types(server: Server) -> TypedValues:
    with urllib.request.urlopen(f"http://{server.host}:{test_monitors.PORT}/metrics", timeout=30) as response:
        page = response.read().decode()
    for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)", page):
        yield f"family {name}", kind
    for name, value in re.findall(r"(?m)^(\w+).* (\S+)$", page):
        yield f"sample {name}", type_of(value)


def record(ensemble: Ensemble, types: Types) -> None:
    readers = [word_types, admin_types]
    if "metricsProvider.className" in ensemble.keys:
        readers.append(prometheus_types)
    for server in ensemble.servers:
        for read in readers:
            for name, kind in read(server):
                types[name].add(kind)


def apply_load(client: Raw, path: str) -> None:
    client.made(path)
    client.made(f"/zookeeper/quota{path}")
    client.made(f"/zookeeper/quota{path}/zookeeper_limits", b"count=7,bytes=-1")
    client.made(f"/zookeeper/quota{path}/zookeeper_stats", b"count=1,bytes=0")
    for number in range(20):
        client.made(f"{path}/{number}", b"x" * number, flags=number % 2)
        client.set(path, b"x" * number)
        client.get(path, watch=True)


def observe(t: Case, kind: str, provider: str) -> Types:
    """Returns the types that each value has had in any role, idle or after load."""
    keys = test_admin.KEYS | (test_monitors.KEYS if provider == "prometheus" else {})
    keys["observerMasterPort"] = QUORUM_PORT + 1
    types: Types = defaultdict(set)
    for count in 1, 3:
        name = f"types-{kind}-{provider}-{count}"
        ensemble = Ensemble(t.run, name, [kind] * count, [3], keys, standalone=count == 1, release="apache-admin")
        try:
            ensemble.start()
            record(ensemble, types)
            for server in ensemble.servers:
                with Raw(server.host) as client:
                    apply_load(client, f"/app{server.sid}")
                    record(ensemble, types)
        finally:
            ensemble.stop()
    return types


@test("value-types")
def test_values_have_apaches_types(t: Case) -> None:
    problems = []
    own: Types = defaultdict(set)
    known_to_apache: set[str] = set()
    for provider, outputs in ("default", {"admin"}), ("prometheus", {"admin", "family", "sample"}):
        apache = observe(t, "apache", provider)
        zkd = observe(t, "zkd", provider)
        shared = sorted(apache.keys() & zkd.keys())
        assert {name.split()[0] for name in shared} == {*WORDS, *outputs}, "an output was not compared"

        for name in shared:
            if zkd[name] != apache[name]:
                problems.append(f"{name} with the {provider} provider is {zkd[name]}, in Apache {apache[name]}")
        known_to_apache.update(apache)
        for name, kinds in zkd.items():
            own[name] |= kinds

    problems += [f"{name} is {kinds}" for name, kinds in own.items() if len(kinds) > 1 and name not in known_to_apache]
    assert not problems, "; ".join(problems)
