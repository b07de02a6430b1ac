"""The `zklab` fixture and marker."""

from __future__ import annotations

from collections.abc import Generator, Iterator

import pytest

from .lab import Lab, LabError
from .sweep import LAB, RUN, SweepPlugin

# Number of lines of the trace that the report of a failed test shows.
_TRACE_LINES = 40


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("zklab")
    group.addoption(
        "--zklab-sweep",
        action="store_true",
        help="run each test that uses the zklab fixture once for each kind of request and fault",
    )
    group.addoption(
        "--zklab-faults", default="", metavar="LIST", help="sweep only with these faults"
    )
    group.addoption(
        "--zklab-fail-on-errors",
        action="store_true",
        help="also fail a case in which the test only gave up with the injected error",
    )
    group.addoption(
        "--zklab-inject",
        action="append",
        default=[],
        metavar="FAULT:REQUEST",
        help="run only the case with this fault (repeatable)",
    )
    group.addoption(
        "--zklab-server",
        metavar="SERVER",
        help="server for the zklab fixture: a zkd binary, `apache` or `apache:DIR`",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "zklab(**options): options of `zklab up` for the zklab fixture, such as nodes=5"
    )
    if config.getoption("--zklab-sweep") or config.getoption("--zklab-inject"):
        config.pluginmanager.register(SweepPlugin(config))


@pytest.fixture
def zklab(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Lab]:
    """A new ZooKeeper ensemble with methods that inject faults. Connect to `zklab.hosts`."""
    server = request.config.getoption("--zklab-server")
    options = {"server": server} if server else {}
    args: list[str] = []
    # The closest marker comes last, so that its options take precedence.
    for marker in reversed(list(request.node.iter_markers("zklab"))):
        args += marker.args
        options.update(marker.kwargs)
    with Lab(*args, **options) as lab:
        request.node.stash[LAB] = lab
        monkeypatch.setenv("ZK_HOSTS", lab.hosts)
        monkeypatch.setenv("ZKLAB_LAB", lab.name)
        yield lab


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Fails a test whose faults never fired, and adds the trace to the report of a failed test."""
    lab = item.stash.get(LAB, None)
    if lab is None:
        return (yield)
    try:
        result = yield
        # A fault of the sweep may keep the test's own faults from firing.
        is_swept = RUN in item.stash and item.stash[RUN].description
        if not is_swept and (unfired := lab.unfired()):
            pytest.fail("these faults never fired: " + "; ".join(unfired), pytrace=False)
        return result
    except (Exception, pytest.fail.Exception):
        item.add_report_section("call", "zklab trace", _trace(lab))
        raise


def _trace(lab: Lab) -> str:
    try:
        return "\n".join(lab.output("trace", no_follow=True).splitlines()[-_TRACE_LINES:])
    except LabError as error:
        return str(error)
