"""A few of the sequences of `operator_sequences`, in each of which zkd must keep all data."""

from harness import same, test
from operator_sequences import execute
from operator_site import Site


def expect(case, seed, procedure, stops=()):
    site = Site(case.run, seed, "zkd")
    failure = execute(site)
    sequence = f"scripts/interop.d/operator_sequences.py {case.run.zkd} {seed}: {'; '.join(site.transcript)}"
    same(sequence, (failure, site.stops), (None, list(stops)))
    assert procedure in sequence, f"choose a seed with {procedure}, instead of {sequence}"


@test("operators")
def test_restore_from_the_newest_files(case):
    expect(case, 3, "restore_all, copy newest files")


@test("operators")
def test_purges_after_restarts(case):
    expect(case, 4, "purge_by_age")


@test("operators")
def test_renumbered_servers(case):
    expect(case, 5, "renumber")


@test("operators")
def test_writes_of_a_lone_survivor(case):
    stops = ["incomplete (other-member-list); zkd data keep", "conflict (other-history); zkd data discard"]
    expect(case, 19, "others start first", [f"run_survivor_alone: {stop}" for stop in stops])
