"""What would no test miss? Tries every mutant that cargo-mutants lists for zab, election, storage, pipeline, session, peer and data_state.

cargo-mutants itself builds once for each, which takes a day on two cores. Here all are woven into one copy of zkd, and each meets only the
tests and seeds that reach it. Those that survive are listed in target/mutants/survivors.txt, and the exit code is 1: give each a test,
remove its code, or put its line below a reason in scripts/mutants.d/harmless.txt.

With --lab, a sample of the mutants of the data tree and the requests meets the lab instead (lab.py).
"""

import argparse
import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import select
import signal
import subprocess
import sys
import tempfile
import time

import lab
from weave import weave

ROOT = pathlib.Path(__file__).resolve().parents[2]
WORK = ROOT / "target/mutants"
COPY = WORK / "tree"
HARMLESS = pathlib.Path(__file__).with_name("harmless.txt")
PARTS = ["zab", "election", "storage", "pipeline", "session", "peer", "data_state"]
CRATES = ["zkd/state", "zkd/replication"]
PACKAGES = [f"--package={crate.replace('/', '-')}" for crate in CRATES]
SUITES = ["client_protocol", "process", "cli", "four_letter", "elections", "simulation", "tree_golden", "tree_model"]
SEEDS = 200
# The directory that each test program runs in.
DIRECTORIES = {}
CARGO = os.environ | {"CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_TARGET_DIR": str(WORK / "build")}

Test = collections.namedtuple("Test", "program name seed")


def output(*command):
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def shown(mutant):
    """Its line with the change in it, so that an entry among the harmless ones ends when that line is rewritten."""
    start, end, file = mutant["span"]["start"], mutant["span"]["end"], mutant["file"].partition("/src/")[2]
    if mutant["genre"] == "FnValue" or start["line"] != end["line"]:
        return f"{file}: {mutant['name'].split(': ', 1)[1]}"
    line = (ROOT / mutant["file"]).read_text().splitlines()[start["line"] - 1]
    before, old, after = line[:start["column"] - 1], line[start["column"] - 1:end["column"] - 1], line[end["column"] - 1:]
    return f"{file}: {before.lstrip()}«{old} → {mutant['replacement']}»{after}"


def listed(files):
    """By number. The `key` of a mutant stays when lines move."""
    files = [f"--file={file}" for file in files]
    mutants, seen = json.loads(output("cargo", "mutants", "--list", "--json", "--package=zkd-proto", *PACKAGES, *files)), collections.Counter()
    for mutant in mutants:
        name = re.sub(r":\d+:\d+:", ":", mutant["name"], count=1)
        seen[name] += 1
        mutant["key"], mutant["shown"] = f"{name} #{seen[name]}", shown(mutant)
    return dict(enumerate(mutants))


def write_copy(mutants):
    places = {}
    for name in output("git", "ls-files", "-co", "--exclude-standard").splitlines():
        if not (ROOT / name).is_file():
            continue
        text, path = (ROOT / name).read_bytes(), COPY / name
        if here := {number: mutant for number, mutant in mutants.items() if mutant["file"] == name}:
            text, places[name] = weave(text, here)
        elif name in [f"{crate}/src/lib.rs" for crate in [*CRATES, "zkd/proto"]]:
            text = b"#![allow(warnings)]\n" + text + b'#[path = "../../../scripts/mutants.d/mutant.rs"]\nmod mutant;\n'
        if not path.exists() or path.read_bytes() != text:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text)
    return places


def blamed(message, places):
    """The mutants whose text a message of the compiler points into."""
    numbers = set()
    for span in sorted(message["spans"], key=lambda span: not span["is_primary"]):
        while span["expansion"]:
            span = span["expansion"]["span"]
        numbers = numbers or {number for start, end, number in places.get(span["file_name"], []) if start <= span["byte_start"] < end}
    return numbers


TESTS = ["test", "-p", "zkd", "-p", "zkd-runtime", "-p", "zkd-sim", "-p", "zkd-proto", *PACKAGES, "--no-run", "--lib", *(f"--test={suite}" for suite in SUITES)]


def build(mutants, words=TESTS):
    """The programs of the tests. Takes out of `mutants` what does not compile."""
    command = ["cargo", *words, "--message-format=json"]
    while True:
        places = write_copy(mutants)
        woven = {number for file in places.values() for _, _, number in file}
        built = subprocess.run(command, cwd=COPY, env=CARGO, capture_output=True, text=True)
        lines = [json.loads(line) for line in built.stdout.splitlines()]
        errors = [line["message"] for line in lines if line["reason"] == "compiler-message" and line["message"]["level"] == "error"]
        unviable = {number for error in errors for number in blamed(error, places)}
        for number in unviable | (mutants.keys() - woven):
            del mutants[number]
        if built.returncode == 0:
            tests = [line for line in lines if line.get("executable") and line["profile"]["test"]]
            DIRECTORIES.update((line["executable"], os.path.dirname(line["manifest_path"])) for line in tests)
            return [line["executable"] for line in tests]
        if not unviable:
            sys.exit("".join(error["rendered"] for error in errors) or built.stderr)


def tests_of(program):
    for name in re.findall(r"(?m)^(.*): test$", output(program, "--list")):
        if name == "no_seed_breaks_a_promise":
            yield from (Test(program, name, seed) for seed in range(SEEDS))
        elif name != "planted_bugs_are_found":
            yield Test(program, name, None)


def run(test, seconds, **env):
    """`passed`, `failed` or `hung`."""
    if test.seed is not None:
        env["ZKD_SEEDS"] = f"{test.seed}..{test.seed + 1}"
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        os.chmod(scratch, 0o755)  # Some tests act as another user.
        # A mutant may fill memory or disk.
        command = ["prlimit", f"--as={4 << 30}", f"--fsize={1 << 30}", "--core=0", test.program, "--exact", test.name]
        child = subprocess.Popen(command, cwd=DIRECTORIES[test.program], env=os.environ | env | {"TMPDIR": scratch, "RUST_BACKTRACE": "0"},
                                 stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0)
        with open(os.pidfd_open(child.pid), "rb", buffering=0) as end:
            poll = select.poll()
            poll.register(end)
            ended = poll.poll(seconds * 1000)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        code = child.wait()
    return "hung" if not ended else "failed" if code else "passed"


def survey(test):
    """How long it takes without a mutant, and which it reaches."""
    with tempfile.NamedTemporaryFile() as reached:
        os.chmod(reached.name, 0o666)
        began = time.monotonic()
        if run(test, 120, MUTANTS_REACHED=reached.name) != "passed":
            print(f"left out, for it fails without a mutant: {test.name}", flush=True)
            return 0, set()
        return time.monotonic() - began, set(map(int, reached.read().split()))


class Hunt:
    def __init__(self, surveys, seconds):
        self.surveys, self.seconds = surveys, seconds
        self.catches = collections.Counter()

    def verdict(self, number, mutant):
        function = (mutant["file"], (mutant["function"] or {}).get("function_name"))

        def cost(test):
            # What caught its neighbours goes first.
            return self.surveys[test][0] / (1 + 30 * self.catches[function, test] + 3 * self.catches[mutant["file"], test])

        tests = sorted((test for test, (_, reached) in self.surveys.items() if number in reached), key=cost)
        spent = collections.Counter()
        for test in tests:
            takes, simulates = self.surveys[test][0], "simulation" in pathlib.Path(test.program).name + test.name
            if spent[simulates] > (self.seconds / 10 if simulates else self.seconds):
                continue
            spent[simulates] += takes
            if (outcome := run(test, 2 + 5 * takes, MUTANT=str(number))) != "passed":
                self.catches.update([(function, test), (mutant["file"], test)])
                return "caught" if outcome == "failed" else "hung"
        return "survived" if tests else "unreached"


def report(mutants, verdicts):
    """Gives the survivors."""
    kinds = ["unviable", "caught", "hung", "harmless", "survived", "unreached"]
    print("| part | mutants | " + " | ".join(kinds) + " |\n" + "|---" * 8 + "|")
    for part in PARTS:
        count = collections.Counter(verdicts.get(each["key"]) for each in mutants if f"/src/{part}/" in each["file"])
        print(f"| `{part}` | {count.total()} | " + " | ".join(str(count[kind]) for kind in kinds) + " |")
    alive = [f"{each['name']}\n{each['shown']}\n" for each in mutants if verdicts.get(each["key"]) in kinds[4:]]
    (WORK / "survivors.txt").write_text("".join(alive))
    return alive


def caught_by_tests(mutants, seconds):
    """The numbers of the mutants that a Rust test catches."""
    tests = [test for program in build(dict(mutants)) for test in tests_of(program)]
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        hunt = Hunt(dict(zip(tests, pool.map(survey, tests))), seconds)
        verdicts = pool.map(hunt.verdict, mutants, mutants.values())
        return {number for number, verdict in zip(mutants, verdicts) if verdict in ("caught", "hung")}


def try_on_lab(arguments):
    everyone = {number: mutant for number, mutant in listed(lab.FILES).items() if re.search(arguments.pattern, mutant["name"])}
    mutants = {number: everyone[number] for number in lab.draw(list(everyone), arguments.sample, arguments.seed)}
    print(f"{len(mutants)} of {len(everyone)} mutants", flush=True)
    subprocess.run(["cargo", "build", "--quiet", "--workspace"], cwd=ROOT, check=True)
    build(mutants, ["build", "-p", "zkd"])

    programs = lab.Programs(ROOT / "target/debug/zklab", WORK / "build/debug/zkd")
    verdicts = lab.try_all(programs, {number: mutant["name"] for number, mutant in mutants.items()})
    survivors = {number: mutants[number] for number, verdict in verdicts.items() if verdict == lab.SURVIVED}
    if survivors and arguments.seconds:
        verdicts |= dict.fromkeys(survivors.keys() - caught_by_tests(survivors, arguments.seconds), lab.UNTESTED)

    alive = [number for number, verdict in verdicts.items() if verdict in (lab.SURVIVED, lab.UNREACHED)]
    (WORK / "survivors.txt").write_text("".join(f"{verdicts[n]} {n}: {mutants[n]['name']}\n{mutants[n]['shown']}\n" for n in alive))
    return 0 if lab.report(verdicts) else 1


def main():
    parser = argparse.ArgumentParser(prog="scripts/mutants", description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="only mutants whose file or function matches this regular expression")
    parser.add_argument("--seconds", type=float, default=30, help="of tests for each mutant, the quickest first, and a tenth of seeds (30)")
    parser.add_argument("--again", action="store_true", help="leave out what an earlier run caught")
    parser.add_argument("--lab", action="store_true", help="try a sample on the lab; with --seconds 0, no Rust test sees the survivors")
    parser.add_argument("--sample", type=int, default=300, help="with --lab: the number of mutants (300)")
    parser.add_argument("--seed", type=int, default=1, help="with --lab: the seed of the sample (1)")
    arguments = parser.parse_args()
    if arguments.lab:
        sys.exit(try_on_lab(arguments))

    everyone, kept = listed(f"{crate}/src/{part}/**" for crate in CRATES for part in PARTS), WORK / "verdicts.json"
    verdicts = json.loads(kept.read_text()) if arguments.again and kept.exists() else {}
    verdicts = {key: verdict for key, verdict in verdicts.items() if verdict in ("caught", "hung", "unviable")}
    harmless = {line for line in HARMLESS.read_text().splitlines() if line and not line.startswith("#")}
    for line in sorted(harmless - {mutant["shown"] for mutant in everyone.values()}):
        print(f"no such mutant any more, take it out of {HARMLESS.name}: {line}", flush=True)
    verdicts |= {mutant["key"]: "harmless" for mutant in everyone.values() if mutant["shown"] in harmless}
    mutants = {number: mutant for number, mutant in everyone.items() if re.search(arguments.pattern, mutant["name"]) and mutant["key"] not in verdicts}
    wanted = set(mutants)
    tests = [test for program in build(mutants) for test in tests_of(program)]
    verdicts |= {everyone[number]["key"]: "unviable" for number in wanted - mutants.keys()}
    print(f"{len(mutants)} mutants compile; {len(tests)} tests and seeds", flush=True)
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        hunt = Hunt(dict(zip(tests, pool.map(survey, tests))), arguments.seconds)
        for mutant, verdict in zip(mutants.values(), pool.map(hunt.verdict, mutants, mutants.values())):
            verdicts[mutant["key"]] = verdict
            kept.write_text(json.dumps(verdicts))
            if verdict != "caught":
                print(f"{verdict}: {mutant['name']}", flush=True)
    sys.exit(1 if report(everyone.values(), verdicts) else 0)


main()
