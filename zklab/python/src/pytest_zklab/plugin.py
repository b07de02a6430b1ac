"""The fixtures, markers and options."""

import contextlib
from collections.abc import Generator, Iterator

import pytest

from .lab import Lab, LabError
from .sweep import LAB, RUN, SHARED_FIXTURES, SweepPlugin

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
        help="also fail a case in which the test only gave up with a connection error",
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
    parser.addini("zklab_connection_errors", "further exceptions that mean giving up, as module.Class", type="args")
    parser.addini("zklab_options", "options of `zklab up` for the fixture zklab_session", type="args")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "zklab(**options): options of `zklab up` for the zklab fixture, such as nodes=5"
    )
    config.addinivalue_line("markers", "zklab_waive(*faults, reason): faults that a sweep skips for this test")
    config.addinivalue_line("markers", "zklab_connection_errors('module.Class', ...): further errors that mean giving up")
    if config.getoption("--zklab-sweep") or config.getoption("--zklab-inject"):
        config.pluginmanager.register(SweepPlugin(config))


@pytest.fixture
def zklab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """A new ZooKeeper ensemble with methods that inject faults. Connect to `zklab.hosts`."""
    yield from _start_lab(request, [])


@pytest.fixture(scope="module")
def zklab_module(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Like `zklab`, but the tests of a module share the ensemble and its data."""
    yield from _start_lab(request, [])


@pytest.fixture(scope="session")
def zklab_session(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Like `zklab`, but all tests share the ensemble and its data."""
    yield from _start_lab(request, list(request.config.getini("zklab_options")))


@pytest.fixture(autouse=True)
def _zklab_shared(request: pytest.FixtureRequest) -> Iterator[None]:
    """Points a test to its shared lab, and heals that lab afterwards."""
    labs = [request.getfixturevalue(name) for name in SHARED_FIXTURES if name in request.fixturenames]
    # Fixtures of wider scopes have run by now, and the test's own have not.
    if RUN in request.node.stash:
        request.node.stash[RUN].save(labs)
    with _selected(request, labs[0]) if labs else contextlib.nullcontext():
        yield
    for lab in labs:
        lab._expected.clear()
        lab.heal()


def _start_lab(request: pytest.FixtureRequest, args: list[str]) -> Iterator[Lab]:
    server = request.config.getoption("--zklab-server")
    options = {"server": server} if server else {}
    # The closest marker comes last, so that its options take precedence.
    for marker in reversed(list(request.node.iter_markers("zklab"))):
        args += marker.args
        options.update(marker.kwargs)
    with Lab(*args, **options) as lab, _selected(request, lab):
        yield lab


@contextlib.contextmanager
def _selected(request: pytest.FixtureRequest, lab: Lab) -> Iterator[None]:
    request.node.stash[LAB] = lab
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setenv("ZK_HOSTS", lab.hosts)
        monkeypatch.setenv("ZKLAB_LAB", lab.name)
        yield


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
