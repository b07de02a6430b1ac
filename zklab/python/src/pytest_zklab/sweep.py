"""Runs each test once for each case of its sweep."""

import contextlib
import functools
import gc
import inspect
import os
import shlex
import subprocess
import unittest
from collections.abc import Callable, Generator, Iterator
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from .errors import is_skip
from .lab import Lab, LabError, program
from .run import FIXTURE_LIMIT, Driver, Run
from .time_limit import time_limit

LAB = pytest.StashKey[Lab]()
RUN = pytest.StashKey[Run]()
SHARED_FIXTURES = ("zklab_module", "zklab_session")
# Names of the report property that holds the summary of a complete or an incomplete sweep.
_COMPLETE, _INCOMPLETE = "zklab_sweep", "zklab_sweep_incomplete"


class SweepPlugin:
    """Hooks that are registered with --zklab-sweep or --zklab-inject."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._summaries: list[tuple[str, str, object]] = []

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        if {"zklab", *SHARED_FIXTURES}.isdisjoint(getattr(item, "fixturenames", ())):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        try:
            with subprocess.Popen(
                [program(), "__sweep"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                encoding="utf-8",
                errors="replace",
                # Ctrl-C must reach only pytest. zklab exits when its input ends.
                start_new_session=True,
            ) as process:
                *reports, teardown = self._sweep(item, Driver(process))
        except (OSError, LabError) as error:
            pytest.exit(f"{program()}: {error}", pytest.ExitCode.USAGE_ERROR)
        except KeyboardInterrupt:
            self._summaries.append((item.nodeid, _INCOMPLETE, "the sweep was interrupted"))
            raise
        # The runs have kept the fixtures of wider scopes.
        finish = functools.partial(item.session._setupstate.teardown_exact, nextitem)
        limit = functools.partial(time_limit, item, 4 * FIXTURE_LIMIT, lambda _: None)
        call = pytest.CallInfo.from_call(_within(limit, finish), "teardown")
        if call.excinfo:
            teardown = pytest.TestReport.from_item_and_call(item, call)
        for report in [*reports, teardown]:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _sweep(self, item: pytest.Item, driver: Driver) -> list[pytest.TestReport]:
        """Returns the reports of the first run, with those of the findings for its call."""
        option = self._config.getoption
        allows_errors = "false" if option("--zklab-fail-on-errors") else "true"
        waivers = list(item.iter_markers("zklab_waive"))
        waived = sorted({f"-{name.strip()}" for one in waivers for names in one.args for name in names.split(",")})
        driver.send("sweep", allows_errors, ",".join([option("--zklab-faults"), *waived]), *option("--zklab-inject"))
        runs: list[Run] = []
        while (message := driver.receive())[0] == "run":
            run = _run_once(item, Run(item, driver, message[1], runs[0] if runs else None))
            runs.append(run)
            is_baseline = len(runs) == 1 and not run.description
            if not run.has_ended or (is_baseline and not all(report.passed for report in run.reports)):
                return run.reports
            run.send_result()
        findings = []
        while message[0] == "finding":
            _, number, text, *injections = message
            findings.append(self._explain(item, runs[int(number)], text, injections))
            message = driver.receive()
        setup, call, teardown = runs[0].reports
        if not findings:
            # A single case may have given up.
            call.outcome, call.longrepr = "passed", None
        teardown.outcome, teardown.longrepr = "passed", None
        reasons = "".join(f"; reason for the waiver: {one.kwargs['reason']}" for one in waivers if "reason" in one.kwargs)
        summary = (_COMPLETE if message[1] == "complete" else _INCOMPLETE, message[2] + reasons)
        call.user_properties.append(summary)
        # JUnit XML takes the properties from this report.
        teardown.user_properties.append(summary)
        return [setup, *(findings or [call]), teardown]

    def _explain(self, item: pytest.Item, run: Run, text: str, injections: list[str]) -> pytest.TestReport:
        """Returns the report of a failed run, with its faults and the command that repeats them."""
        report = run.reports[1]
        if (error := run.error) is not None and error.__traceback__:
            # The error may be that of the teardown or of another thread.
            info = pytest.ExceptionInfo.from_exc_info((type(error), error, error.__traceback__))
            report.longrepr = item.repr_failure(info)
        path = os.path.relpath(item.path, self._config.invocation_params.dir)
        words = ["pytest", f"{path}::{item.nodeid.partition('::')[2]}"]
        words += [f"--zklab-inject={injection}" for injection in injections]
        if self._config.getoption("--zklab-fail-on-errors"):
            words.append("--zklab-fail-on-errors")
        if server := self._config.getoption("--zklab-server"):
            words.append(f"--zklab-server={server}")
        explanation = f"the test {text}\nreproduce: {shlex.join(words)}"
        if add_section := getattr(report.longrepr, "addsection", None):
            add_section("zklab sweep", explanation)
        else:
            report.longrepr = f"{report.longreprtext}\n{explanation}"
        report.outcome = "failed"
        return report

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, object, object]:
        __tracebackhide__ = True
        with item.stash[RUN].fixture_limit() if RUN in item.stash else contextlib.nullcontext():
            return (yield)

    pytest_runtest_teardown = pytest_runtest_setup

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, object]:
        if RUN not in item.stash or LAB not in item.stash:
            return (yield)
        run, lab = item.stash[RUN], item.stash[LAB]
        if not (isinstance(item, pytest.Function) and isinstance(item.instance, unittest.TestCase)):
            with run.faults(lab):
                return (yield)

        # unittest runs setUp and tearDown in this phase too.
        @contextlib.contextmanager
        def body() -> Iterator[None]:
            limit.close()
            try:
                with run.faults(lab):
                    yield
            finally:
                limit.enter_context(run.fixture_limit())

        item.obj = _within(body, item.obj)
        if add_handler := getattr(item.instance, "addOnException", None):
            add_handler(lambda info: run.on_error(info[1]))
        with contextlib.ExitStack() as limit:
            limit.enter_context(run.fixture_limit())
            return (yield)

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if not call.excinfo or RUN not in item.stash:
            return
        if item.stash[RUN].is_in_body:
            if is_skip(call.excinfo.value):
                return
            # A subtest has failed. End the run, or pytest would report the failure unclassified.
            raise call.excinfo.value
        # unittest may have several errors. testtools turns them into text, after `addOnException`.
        for info in [call.excinfo, *(vars(item).pop("_excinfo", None) or [])]:
            if "_StringException" not in info.exconly():
                item.stash[RUN].on_error(info.value)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        for name, summary in report.user_properties:
            if name in (_COMPLETE, _INCOMPLETE) and report.when == "teardown":
                self._summaries.append((report.nodeid, name, summary))

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        """Keeps a test whose sweep is incomplete out of the number of passed tests."""
        if report.when == "call" and report.passed and _INCOMPLETE in dict(report.user_properties):
            return "incomplete", "i", "INCOMPLETE"
        return None

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fails a session in which no sweep is complete, like one that has run no test."""
        if hasattr(self._config, "workerinput") or self._config.getoption("collectonly"):
            return
        if session.exitstatus == pytest.ExitCode.OK and not self._has_complete_sweep():
            session.exitstatus = pytest.ExitCode.NO_TESTS_COLLECTED

    def _has_complete_sweep(self) -> bool:
        return any(name == _COMPLETE for _, name, _ in self._summaries)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        terminalreporter.section("zklab sweep")
        for test, name, summary in self._summaries:
            terminalreporter.line(f"{'INCOMPLETE ' if name == _INCOMPLETE else ''}{test}: {summary}")
        if not self._summaries:
            terminalreporter.line("no test was swept; a test must use the fixture `zklab` and pass")
        elif not self._has_complete_sweep():
            terminalreporter.line("no sweep is complete, so this run does not count as passed")


def _within(context: Callable[[], Any], function: Callable[..., Any]) -> Callable[..., object]:
    @functools.wraps(function)
    def wrapper(*args: object, **kwargs: object) -> object:
        with context():
            return function(*args, **kwargs)

    @functools.wraps(function)
    async def async_wrapper(*args: object, **kwargs: object) -> object:
        with context():
            return await function(*args, **kwargs)

    return async_wrapper if inspect.iscoroutinefunction(function) else wrapper


def _run_once(item: Any, run: Run) -> Run:
    """Runs a test with new function-scoped fixtures, without logging its reports."""
    item.stash[RUN] = run
    item._report_sections.clear()
    if getattr(item, "cls", None):
        # A test method needs a new instance of its class.
        vars(item).pop("_instance", None)
        item._obj = None
    # asyncio logs the errors of earlier runs' tasks when they are collected.
    gc.collect()
    with run.watching_threads(), pytest.MonkeyPatch.context() as patch:
        if run.description:
            # Only findings need pytest's own style, which parses the source of every frame.
            patch.setattr(item.config.option, "tbstyle", "native")
        run.reports = runtestprotocol(item, log=False, nextitem=item.parent)
    return run
