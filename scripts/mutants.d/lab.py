"""Runs the lab on mutants of zkd, and computes the share that it catches."""

import collections
import concurrent.futures
import json
import os
import pathlib
import random
import subprocess
import tempfile
from typing import NamedTuple

SCENARIO = pathlib.Path(__file__).with_name("lab.toml")
FILES = [
    *(f"zkd/state/src/tree/{name}.rs" for name in ["acl", "apply", "ephemeral", "frozen", "loader", "mod", "snapshot", "stream_load"]),
    *(f"zkd/state/src/pipeline/prep/{name}.rs" for name in ["mod", "multi", "close_session"]),
    *(f"zkd/state/src/pipeline/read/{name}.rs" for name in ["mod", "set_watches", "cache"]),
    "zkd/proto/src/watch/mod.rs",
]
SEEDS = [1, 2, 3]
# A case whose servers no longer respond ends by the lab's own limits, well before this one.
CASE_SECONDS_MAX = 180
# The share of the odd-numbered mutants that the lab must catch.
CAUGHT_SHARE_MIN = 0.9
CAUGHT, SURVIVED, UNREACHED, UNTESTED = "caught", "survived", "unreached", "missed by the tests too"


class Programs(NamedTuple):
    zklab: pathlib.Path
    zkd: pathlib.Path


def draw(numbers: list[int], count: int, seed: int) -> list[int]:
    """Returns a sample. A smaller one with the same seed is its beginning."""
    return random.Random(seed).sample(numbers, len(numbers))[:count]


def run_case(programs: Programs, seed: int, env: dict[str, str]) -> list[str]:
    """Returns the reasons for which the case has failed, apart from the fixed series of requests."""
    with tempfile.TemporaryDirectory() as runs:
        # A mutant may fill memory or disk.
        limits = ["timeout", str(CASE_SECONDS_MAX), "prlimit", f"--data={4 << 30}", f"--fsize={1 << 30}", "--core=0"]
        words = ["run", str(SCENARIO), "--seed", str(seed), "--server", str(programs.zkd), "--runs", runs, "--keep", "all"]
        subprocess.run([*limits, str(programs.zklab), *words], env=os.environ | env, capture_output=True, check=False)
        record = json.loads(pathlib.Path(runs, "last/run.json").read_text())

    reasons = [check["rule"] for check in record["checks"] if check["verdict"] == "fail"]
    reasons += [limit["what"] for limit in record["expects"] if not limit["ok"]]
    if not reasons and record["verdict"] not in ("pass", "inconclusive", "interrupted"):
        reasons.append(record["verdict"])
    return [reason for reason in dict.fromkeys(reasons) if not reason.startswith("requests")]


def try_all(programs: Programs, names: dict[int, str]) -> dict[int, str]:
    """Returns the verdict on each mutant, by its number."""

    def try_one(number: int) -> str:
        if number not in reached:
            return UNREACHED
        for seed in SEEDS:
            if reasons := run_case(programs, seed, {"MUTANT": str(number)}):
                print(f"caught {number} with seed {seed} by {', '.join(reasons)}: {names[number]}", flush=True)
                return CAUGHT
        print(f"survived {number}: {names[number]}", flush=True)
        return SURVIVED

    # The cases spend most of their time waiting.
    with concurrent.futures.ThreadPoolExecutor(2 * (os.cpu_count() or 1)) as pool:
        with tempfile.NamedTemporaryFile() as file:
            os.chmod(file.name, 0o666)
            for reasons in pool.map(lambda seed: run_case(programs, seed, {"MUTANTS_REACHED": file.name}), SEEDS):
                if reasons:
                    raise SystemExit(f"error: {SCENARIO.name} fails without a mutant: {', '.join(reasons)}")
            reached = set(map(int, file.read().split()))
        return dict(zip(names, pool.map(try_one, names), strict=True))


def report(verdicts: dict[int, str]) -> bool:
    """Prints the figures for both halves. Returns whether the odd-numbered half reaches its goal."""
    kinds = [CAUGHT, SURVIVED, UNTESTED, UNREACHED]
    print("| half | " + " | ".join(kinds) + " | share |\n" + "|---" * (len(kinds) + 2) + "|")

    shares = []
    for parity, name in enumerate(["even", "odd"]):
        count = collections.Counter(verdict for number, verdict in verdicts.items() if number % 2 == parity)
        shares.append(count[CAUGHT] / max(1, count[CAUGHT] + count[SURVIVED]))
        print(f"| {name} | " + " | ".join(str(count[kind]) for kind in kinds) + f" | {shares[-1] * 100:.0f} % |")
    return shares[1] >= CAUGHT_SHARE_MIN
