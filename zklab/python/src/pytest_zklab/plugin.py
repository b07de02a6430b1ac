"""The `zklab` fixture and marker."""

from __future__ import annotations

from collections.abc import Generator, Iterator

import pytest

from .lab import Lab, LabError

# Number of lines of the trace that the report of a failed test shows.
_TRACE_LINES = 40
_LAB = pytest.StashKey[Lab]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--zklab-server",
        metavar="SERVER",
        help="server for the zklab fixture: a zkd binary, `apache` or `apache:DIR`",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "zklab(**options): options of `zklab up` for the zklab fixture, such as nodes=5"
    )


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
        request.node.stash[_LAB] = lab
        monkeypatch.setenv("ZK_HOSTS", lab.hosts)
        monkeypatch.setenv("ZKLAB_LAB", lab.name)
        yield lab


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Fails a test whose faults never fired, and adds the trace to the report of a failed test."""
    lab = item.stash.get(_LAB, None)
    if lab is None:
        return (yield)
    try:
        result = yield
        if unfired := lab.unfired():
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
