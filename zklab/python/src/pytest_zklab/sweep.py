"""Runs each test once for each case of its sweep.

`zklab __sweep` chooses the cases, injects their faults and classifies the failures. Its source
file, sweep/framework.rs, describes the protocol.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import shlex
import signal
import subprocess
import threading
import traceback
import unittest
from collections.abc import Callable, Generator, Iterator
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from .lab import Lab, LabError, program

LAB = pytest.StashKey[Lab]()
RUN = pytest.StashKey["Run"]()
# Names of the report property that holds the summary of a complete or an incomplete sweep.
_COMPLETE, _INCOMPLETE = "zklab_sweep", "zklab_sweep_incomplete"


class Driver:
    """The zklab process that sweeps one test."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin and process.stdout
        self._input, self._output = process.stdin, process.stdout

    def send(self, *fields: str) -> None:
        print(*(" ".join(f.replace("\t", " ").splitlines()) for f in fields), sep="\t", file=self._input)
        self._input.flush()

    def receive(self) -> list[str]:
        fields = self._output.readline().rstrip("\n").split("\t")
        if fields[0] in ("", "error"):
            raise LabError("the sweep failed: " + ("".join(fields[1:]) or "zklab has exited"), 5)
        return fields


class Run:
    """One run of a test, with the faults that `description` names."""

    def __init__(self, driver: Driver, description: str) -> None:
        self.description = description
        self.reports: list[pytest.TestReport] = []
        self.errors: list[str] = []
        self.is_in_body = False
        self.has_ended = False
        self.has_failed_in_teardown = False
        self._driver = driver
        self._status = "passed"

    @contextlib.contextmanager
    def faults(self, lab: Lab) -> Iterator[None]:
        """Injects the faults while the test's body runs."""
        self._driver.send("begin", lab.name)
        limit = int(self._driver.receive()[1]) / 1000
        previous_hook = threading.excepthook
        if self.description:
            threading.excepthook = self._on_thread_error
        self.is_in_body = True
        try:
            with self._time_limit(limit):
                yield
        except BaseException as error:
            if self._status == "passed" and not _is_skip(error):
                self._status = "failed"
            self.errors += _describe(error)
            raise
        finally:
            self.is_in_body = False
            threading.excepthook = previous_hook
            self._driver.send("end", self._status)
            self._driver.receive()
            self.has_ended = True

    def on_teardown_error(self, error: BaseException) -> None:
        """Counts a failed check of a fixture. Other clean-up may fail after a fault."""
        if self._status == "passed" and _is_failed_check(error):
            self.has_failed_in_teardown = True
            self.errors += _describe(error)

    def _on_thread_error(self, args: threading.ExceptHookArgs) -> None:
        traceback.print_exception(args.exc_type, args.exc_value, args.exc_traceback)
        if args.exc_value:
            *causes, error = _describe(args.exc_value)[::2]
            self.errors += [f'Exception in thread "" {error}', *(f"Caused by: {one}" for one in causes)]

    @contextlib.contextmanager
    def _time_limit(self, seconds: float) -> Iterator[None]:
        """Fails the test where it hangs. SIGALRM is left to other plugins."""
        if not seconds or threading.current_thread() is not threading.main_thread():
            yield
            return

        def fail(*_: object) -> None:
            self._status = "timed-out"
            pytest.fail(f"the test still runs after {seconds:.0f} s")

        previous = signal.signal(signal.SIGUSR2, fail)
        timer = threading.Timer(seconds, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR2])
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()
            signal.signal(signal.SIGUSR2, previous)


def _is_skip(error: BaseException) -> bool:
    return isinstance(error, (pytest.skip.Exception, pytest.xfail.Exception, unittest.SkipTest))


def _is_failed_check(error: BaseException) -> bool:
    # testtools reports an exception other than the expected one as a mismatch of classes.
    return isinstance(error, (AssertionError, pytest.fail.Exception)) and " is not a <class " not in str(error)


def _describe(error: BaseException) -> list[str]:
    """Returns one line for the error, after those for the errors that it wraps."""
    lines: list[str] = []
    chain = [error]
    while True:
        name = "AssertionError" if _is_failed_check(error) else type(error).__name__
        lines.insert(0, ": ".join([name, *str(error).splitlines()[:1]]))
        earlier = error.__cause__ or error.__context__
        if earlier is None or any(earlier is one for one in chain):
            return lines
        lines.insert(0, "was the direct cause of" if error.__cause__ else "During handling of the above exception")
        chain.append(error := earlier)


class SweepPlugin:
    """Hooks that are registered with --zklab-sweep or --zklab-inject."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._summaries: list[tuple[str, str, object]] = []

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        if "zklab" not in getattr(item, "fixturenames", ()):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        try:
            with subprocess.Popen(
                [program(), "__sweep"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                encoding="utf-8",
                errors="replace",
            ) as process:
                *reports, teardown = self._sweep(item, Driver(process))
        except (OSError, LabError) as error:
            pytest.exit(f"{program()}: {error}", pytest.ExitCode.USAGE_ERROR)
        # The runs have kept the fixtures of wider scopes.
        finish = functools.partial(item.session._setupstate.teardown_exact, nextitem)
        call = pytest.CallInfo.from_call(finish, "teardown")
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
        driver.send("sweep", allows_errors, option("--zklab-faults"), *option("--zklab-inject"))
        runs: list[Run] = []
        while (message := driver.receive())[0] == "run":
            run = _run_once(item, Run(driver, message[1]))
            runs.append(run)
            is_ordinary = all(report.passed for report in run.reports)
            if not run.has_ended or not (is_ordinary or run.description):
                return run.reports
            if run.has_failed_in_teardown:
                driver.send("teardown-failed")
                run.reports[1].longrepr = run.reports[-1].longrepr
            driver.send("output", *run.errors)
        findings = []
        while message[0] == "finding":
            _, number, text, *injections = message
            findings.append(self._explain(item, runs[int(number)].reports[1], text, injections))
            message = driver.receive()
        setup, call, teardown = runs[0].reports
        if not findings:
            # A single case may have given up.
            call.outcome, call.longrepr = "passed", None
        if runs[0].has_failed_in_teardown:
            teardown.outcome, teardown.longrepr = "passed", None
        summary = (_COMPLETE if message[1] == "complete" else _INCOMPLETE, message[2])
        call.user_properties.append(summary)
        # JUnit XML takes the properties from this report.
        teardown.user_properties.append(summary)
        return [setup, *(findings or [call]), teardown]

    def _explain(
        self, item: pytest.Item, report: pytest.TestReport, text: str, injections: list[str]
    ) -> pytest.TestReport:
        """Adds the faults and the command that repeats them to the report of a failed run."""
        words = ["pytest", self._config.cwd_relative_nodeid(item.nodeid)]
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
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, object]:
        if RUN not in item.stash or LAB not in item.stash:
            return (yield)
        faults = functools.partial(item.stash[RUN].faults, item.stash[LAB])
        if isinstance(item, pytest.Function) and isinstance(item.instance, unittest.TestCase):
            # unittest runs setUp and tearDown in this phase too.
            item.obj = _within(faults, item.obj)
            return (yield)
        with faults():
            return (yield)

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if not call.excinfo or RUN not in item.stash:
            return
        if item.stash[RUN].is_in_body and not _is_skip(call.excinfo.value):
            # A subtest has failed. End the run, or pytest would report the failure unclassified.
            raise call.excinfo.value
        if call.when == "teardown":
            item.stash[RUN].on_teardown_error(call.excinfo.value)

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
    run.reports = runtestprotocol(item, log=False, nextitem=item.parent)
    return run
