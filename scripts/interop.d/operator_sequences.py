#!/usr/bin/env python3
"""Runs seeded sequences of operator procedures on real servers, and counts the outcomes.

zkd must serve all data after each procedure, or stop in a state that `zkd data` resolves. It may
lose data only in a sequence in which Apache ZooKeeper fails too, so Apache runs only then. Set
APACHE to an unpacked release to use that instead of the one that scripts/interop downloads.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass

import operator_steps
from harness import Run
from operator_site import DataLost, NotServing, Site
from servers import Net

PROCEDURES_PER_SEQUENCE = 4


@dataclass
class Outcome:
    """The result of one seed."""

    summary: str
    is_fault: bool
    stops: list[str]
    details: str


def execute(site: Site, procedures: int = PROCEDURES_PER_SEQUENCE + 1) -> Exception | None:
    """Runs the first procedures of the site's sequence, and returns the failure that ends them."""
    try:
        site.resume()
        for number in range(procedures):
            choices = operator_steps.FOR_STANDALONE if site.ensemble.standalone else operator_steps.FOR_ENSEMBLE
            procedure = site.random.choice(choices) if number < PROCEDURES_PER_SEQUENCE else operator_steps.restart_all
            site.transcript.append(procedure.__name__)
            procedure(site)
            site.resume()
    except (DataLost, NotServing) as failure:
        return failure
    finally:
        site.stop(site.ensemble.servers, signal.SIGKILL)
    return None


def check_seed(run: Run, seed: int, compares_stops: bool = False) -> Outcome:
    site = Site(run, seed, "zkd")
    failure = execute(site)
    lines = [*site.transcript, f"zkd: {failure or 'all data'}"]
    is_fault = isinstance(failure, NotServing)
    summary = "unresolved stop" if is_fault else "data lost" if failure else "all data"
    if site.stops:
        summary += " after zkd data"
    if isinstance(failure, DataLost) or (compares_stops and (failure or site.stops)):
        apache = Site(run, seed, "apache")
        apache_failure = execute(apache, len(site.transcript) - 1)
        assert apache.checks_passed, f"Apache ZooKeeper does not run here: {apache_failure}"
        lines.append(f"Apache, in procedure {len(apache.transcript) - 1}: {apache_failure or 'all data'}")
        if apache_failure and apache.checks_passed <= site.checks_passed:
            summary += "; Apache fails " + ("there too" if apache.checks_passed == site.checks_passed else "earlier")
        else:
            summary, is_fault = f"{summary}; Apache serves all data", bool(failure)
    return Outcome(summary, is_fault, site.stops, "\n    ".join([f"seed {seed}: {summary}", *lines]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("zkd", type=os.path.abspath, help="the zkd binary")
    parser.add_argument("seeds", type=int, nargs="+", metavar="SEED", help="for example $(seq 200)")
    parser.add_argument("--compare-stops", action="store_true", help="run Apache after a stop without data loss too")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    net, outcomes = Net(), []
    for seed in args.seeds:
        run = Run("zkd", net, tempfile.mkdtemp(prefix="zkd-sequence-"), args.zkd, [], {})
        outcome = check_seed(run, seed, args.compare_stops)
        outcomes.append(outcome)
        print(outcome.details, flush=True)
        if outcome.is_fault:
            print(f"    FAULT; logs and data are kept in {run.dir}", flush=True)
        else:
            shutil.rmtree(run.dir)
    counts = Counter(outcome.summary for outcome in outcomes)
    counts.update(f"stop: {stop}" for outcome in outcomes for stop in outcome.stops)
    for text, count in sorted(counts.items()):
        print(f"{count:4} {text}")
    return int(any(outcome.is_fault for outcome in outcomes))


if __name__ == "__main__":
    sys.exit(main())
