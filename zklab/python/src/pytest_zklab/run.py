"""One run of a swept test: its faults, its time limits and its result.

`zklab __sweep` chooses the cases and injects their faults. Its source file, sweep/framework.rs,
describes the protocol.
"""

import contextlib
import logging
import subprocess
import threading
import traceback
import weakref
from collections.abc import Iterator

import pytest

from .errors import (
    CLIENT_ERRORS,
    CONNECTION_ERRORS,
    failed_check,
    is_caused_by,
    is_clean_up_after,
    is_skip,
    type_name,
)
from .lab import Lab, LabError
from .time_limit import REPEAT_INTERVAL, time_limit

# Seconds that fixtures may take, in addition to a multiple of their time without faults.
FIXTURE_LIMIT = 30
_FIXTURE_LIMIT_FACTOR = 4
# Threads that the bodies of earlier runs have left behind. Their labs no longer exist.
_leftover_threads: weakref.WeakSet[threading.Thread] = weakref.WeakSet()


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

    def __init__(self, item: pytest.Item, driver: Driver, description: str, baseline: Run | None) -> None:
        self.description = description
        self.reports: list[pytest.TestReport] = []
        self.is_in_body = False
        self.has_ended = False
        #: "passed", "gave-up", "failed" or "timed-out", and the error that decided it.
        self.status = "passed"
        self.error: BaseException | None = None
        self._item, self._driver, self._baseline = item, driver, baseline
        self._body_limit = 0.0
        self._earlier_threads: list[threading.Thread] | None = None
        self._usual_thread_errors: set[type] = baseline._usual_thread_errors if baseline else set()
        added = [kind for marker in item.iter_markers("zklab_connection_errors") for kind in marker.args]
        added += item.config.getini("zklab_connection_errors")
        self._connection_errors = CONNECTION_ERRORS | set(map(type_name, added))

    def send_result(self) -> None:
        cause = [type(self.error).__name__, *str(self.error).splitlines()[:1]]
        self._driver.send("result", self.status, ": ".join(cause))

    def save(self, labs: list[Lab]) -> None:
        """Has the data of the shared labs saved in the first run, so that later runs start from it."""
        if labs and self._baseline is None:
            # kazoo and aiozk replace an expired session.
            self._driver.send("save", "true", *(lab.name for lab in labs))
            self._driver.receive()

    @contextlib.contextmanager
    def faults(self, lab: Lab) -> Iterator[None]:
        """Injects the faults while the test's body runs."""
        self._driver.send("begin", lab.name)
        self._body_limit = int(self._driver.receive()[1]) / 1000
        self._earlier_threads = threading.enumerate()
        self.is_in_body = True
        try:
            with time_limit(self._item, self._body_limit, self._on_timeout):
                yield
        except BaseException as error:
            self.on_error(error)
            raise
        finally:
            self.is_in_body = False
            self._driver.send("end", self.status)
            self._driver.receive()
            self.has_ended = True

    def fixture_limit(self) -> contextlib.AbstractContextManager[None]:
        """Limits the setup or the teardown. The first run without faults has no limit."""
        usual = sum(report.duration for report in self._baseline.reports) if self._baseline else 0
        seconds = self._body_limit or (FIXTURE_LIMIT if self._baseline else 0)
        if self.status == "timed-out":
            seconds = REPEAT_INTERVAL
        return time_limit(self._item, seconds + _FIXTURE_LIMIT_FACTOR * usual, self._on_timeout)

    @contextlib.contextmanager
    def watching_threads(self) -> Iterator[None]:
        """Records the errors of other threads, from the setup to the teardown."""
        previous_hook, handler = threading.excepthook, _CheckHandler(self)
        threading.excepthook = self._on_thread_error
        logging.root.addHandler(handler)
        try:
            yield
        finally:
            logging.root.removeHandler(handler)
            threading.excepthook = previous_hook
            if self._earlier_threads is not None:
                _leftover_threads.update(set(threading.enumerate()) - set(self._earlier_threads))

    def on_error(self, error: BaseException) -> None:
        """Records an error of the body or the teardown."""
        # Clean-up cannot expect the znodes of a body that did not finish.
        has_given_up = self.status == "gave-up" or is_clean_up_after(error, self._connection_errors)
        allowed = self._connection_errors | (CLIENT_ERRORS if has_given_up else set())
        if (check := failed_check(error)) is not None:
            self._record("failed", check)
        else:
            self._record("gave-up" if is_skip(error) or is_caused_by(error, allowed) else "failed", error)

    def _on_timeout(self, error: BaseException) -> None:
        self._record("timed-out", error)

    def _on_thread_error(self, args: threading.ExceptHookArgs) -> None:
        error = args.exc_value
        if error is None or isinstance(error, SystemExit) or args.thread in _leftover_threads:
            return
        traceback.print_exception(args.exc_type, error, args.exc_traceback)
        if failed_check(error) is not None:
            self.on_error(error)
        elif not self.description:
            self._usual_thread_errors.add(type(error))
        elif type(error) not in self._usual_thread_errors and not is_caused_by(error, self._connection_errors):
            self.on_error(error)

    def _record(self, status: str, error: BaseException) -> None:
        if self.status in ("passed", "gave-up") and status != self.status:
            self.status, self.error = status, error


class _CheckHandler(logging.Handler):
    """Records the failed checks in callbacks and tasks, which these libraries only log."""

    def __init__(self, run: Run) -> None:
        super().__init__()
        self._run = run

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        is_from_library = record.name.startswith(("kazoo", "aiozk", "asyncio", "concurrent"))
        if isinstance(error, AssertionError) and is_from_library and threading.current_thread() not in _leftover_threads:
            self._run.on_error(error)
