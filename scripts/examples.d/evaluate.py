"""Runs `zklab test` on the programs in examples/bugs and examples/recipes; see scripts/examples."""

import argparse
import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from typing import Any

JAVA = os.environ["EXAMPLES_JAVA"].split()

# For each buggy program, a pattern for the faults and requests that the sweep must name.
BUGS = {
    "orphaned_lock": "drop-response:create /locks/lock-",
    "discarded_checkpoint": "drop-response:create /checkpoint-",
    "double_increment": "drop-response:setData /account",
    "half_created_topic": "drop-request:create /topic/partitions",
    "failed_recovery": "expire.* drop-request:create /service",
    "LostWatch": "expire[^:]*:getData /config",
    "stale_registration": "drop-response:create /broker",
    "former_lock_holder": "(pause-client|expire)[^:]*:getData /members",
    "SuspendedForever": "drop-response:create /checkpoint-",
    "stale_cache": "disconnect:getData /flag",
}
# Number of the bugs that `zklab test` must find without --sweep.
PLAIN_MINIMUM = 5

RECIPES = {
    f"kazoo-{name}": [sys.executable, "examples/recipes/kazoo_recipes.py", name]
    for name in ("lock", "election", "queue", "locking-queue", "counter")
} | {
    f"curator-{name}": [*JAVA, "CuratorRecipes", name]
    for name in ("lock", "election", "queue", "counter")
}

# Exit status of `zklab test` when the command fails.
COMMAND_FAILED = 7


def zklab_test(runs: str, options: list[str], command: list[str]) -> dict[str, Any]:
    """Runs `zklab test` and returns its result, with all its output under "log"."""
    if "--server" not in options and "ZKD" in os.environ:
        options = [*options, "--server", os.environ["ZKD"]]
    line = [os.environ["ZKLAB"], "test", "--json", "--runs", runs, *options, "--", *command]
    done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 4, COMMAND_FAILED):
        sys.exit(f"{shlex.join(line)} exited with status {done.returncode}:\n{done.stderr}")
    return json.loads(done.stdout.splitlines()[-1]) | {"log": done.stderr + done.stdout}


def injections(finding: dict[str, Any]) -> list[str]:
    """Returns the values of --inject in the command that reproduces a finding."""
    words = shlex.split(finding["repro"])
    return [value for option, value in itertools.pairwise(words) if option == "--inject"]


def bug_command(name: str, version: str) -> list[str]:
    if name[0].isupper():
        return [*JAVA, name, version]
    return [sys.executable, f"examples/bugs/{name}.py", version]


def evaluate_bug(runs: str, name: str, repeat: int) -> tuple[bool, bool]:
    """Returns whether the sweep was right about both versions, and whether a plain test failed."""
    buggy = zklab_test(runs, ["--sweep", "--budget", "2m"], bug_command(name, "buggy"))
    expected = [
        finding
        for finding in buggy["sweep"]["findings"]
        if re.match(BUGS[name], " ".join(injections(finding)))
    ]
    is_found = bool(expected) and buggy["ms"] <= 120_000
    message = expected[0]["message"] if is_found else "NOT FOUND\n" + buggy["log"]
    print(f"{name}\n  buggy, sweep: {message} ({buggy['ms'] / 1000:.1f} s)", flush=True)

    plain = zklab_test(runs, [], bug_command(name, "buggy"))
    is_found_plain = plain["exit"] == COMMAND_FAILED and "invariant violated" in plain["log"]
    print(f"  buggy, plain: {'found' if is_found_plain else 'not found'}", flush=True)

    sweeps = [zklab_test(runs, ["--sweep"], bug_command(name, "fixed")) for _ in range(repeat)]
    failed = [sweep for sweep in sweeps if sweep["exit"] != 0]
    cases, seconds = sweeps[0]["sweep"]["planned"], max(s["ms"] for s in sweeps) / 1000
    print(f"  fixed, sweep: {repeat - len(failed)} of {repeat} passed", end=" ")
    print(f"({cases} cases, at most {seconds:.1f} s)", flush=True)
    for sweep in failed:
        print(sweep["log"])
    return is_found and not failed, is_found_plain


def evaluate_bugs(runs: str, names: list[str], repeat: int) -> bool:
    results = [evaluate_bug(runs, name, repeat) for name in names]
    right, plain = (sum(column) for column in zip(*results, strict=True))
    print(f"the sweep found the bug and passed the fix for {right} of {len(names)} programs")
    print(f"plain `zklab test` found {plain} of {len(names)} bugs")
    return right == len(names) and (len(names) < len(BUGS) or plain >= PLAIN_MINIMUM)


def evaluate_recipe(runs: str, name: str) -> bool:
    """Prints a recipe's findings. Returns whether all cases ran and Apache confirms all findings."""
    result = zklab_test(runs, ["--sweep", "--budget", "10m"], RECIPES[name])
    sweep = result["sweep"]
    print(f"{name}: {sweep['passed']} of {sweep['planned']} cases passed", flush=True)
    is_conclusive = sweep["passed"] + len(sweep["findings"]) == sweep["planned"] > 0
    if not is_conclusive:
        print(result["log"])
    for finding in sweep["findings"]:
        options = ["--server", "apache:3.8.0", *(f"--inject={one}" for one in injections(finding))]
        apache = zklab_test(runs, options, RECIPES[name])
        output = "\n".join(line for one in apache["sweep"]["findings"] for line in one["tail"])
        violation = re.search(r"invariant violated: (.*)", output)
        is_confirmed = apache["exit"] == COMMAND_FAILED and violation is not None
        outcome = violation[1] if violation and is_confirmed else "NOT CONFIRMED\n" + apache["log"]
        print(f"  {finding['message']}\n    on Apache ZooKeeper: {outcome}", flush=True)
        is_conclusive &= is_confirmed
    return is_conclusive


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/examples")
    parser.add_argument("mode", choices=["bugs", "recipes"])
    parser.add_argument("names", nargs="*", metavar="NAME", help="programs to run (default: all)")
    parser.add_argument("--repeat", type=int, default=1, help="sweeps of each fixed program")
    parser.add_argument("--runs", required=True, help=argparse.SUPPRESS)
    args = parser.parse_intermixed_args()
    known = list(BUGS if args.mode == "bugs" else RECIPES)
    if unknown := set(args.names) - set(known):
        parser.error(f"unknown program {min(unknown)}: expected one of {', '.join(known)}")
    if args.repeat < 1:
        parser.error("--repeat must be at least 1")
    runs = os.path.join(args.runs, args.mode)
    shutil.rmtree(runs, ignore_errors=True)
    if args.mode == "bugs":
        return 0 if evaluate_bugs(runs, args.names or known, args.repeat) else 1
    results = [evaluate_recipe(runs, name) for name in args.names or known]
    return 0 if all(results) else 1


sys.exit(main())
