"""Interrupts a test where it hangs."""

import contextlib
import os
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import NoReturn

import pytest

from .lab import Lab

# Seconds between two interruptions. A `finally` block or the next fixture may hang too.
REPEAT_INTERVAL = 5
# Number of interruptions after which the code is assumed to catch them all.
_INTERRUPTIONS_MAX = 12


@contextlib.contextmanager
def time_limit(item: pytest.Item, seconds: float, on_timeout: Callable[[BaseException], None]) -> Iterator[None]:
    """Raises a failure in the main thread after `seconds`, unless that is 0."""
    if not seconds or threading.current_thread() is not threading.main_thread():
        yield
        return
    done, main_thread = threading.Event(), threading.get_ident()

    def interrupt(_signal: int, frame: FrameType | None) -> None:
        is_closing_lab = any(one.f_code is Lab.close.__code__ for one, _ in traceback.walk_stack(frame))
        if not done.is_set() and not is_closing_lab:
            error = pytest.fail.Exception(f"the test still runs after {seconds:.0f} s")
            on_timeout(error)
            raise error

    def watch() -> None:
        for delay in [seconds, *[REPEAT_INTERVAL] * _INTERRUPTIONS_MAX]:
            if done.wait(delay):
                return
            # SIGALRM is left to other plugins.
            signal.pthread_kill(main_thread, signal.SIGUSR2)
        _abort(item)

    previous = signal.signal(signal.SIGUSR2, interrupt)
    watchdog = threading.Thread(target=watch, daemon=True)
    watchdog.start()
    try:
        yield
    finally:
        done.set()
        watchdog.join()
        signal.signal(signal.SIGUSR2, previous)


def _abort(item: pytest.Item) -> NoReturn:
    if capture := item.config.pluginmanager.getplugin("capturemanager"):
        capture.suspend_global_capture()
    os.write(2, f"\nFAILED {item.nodeid}: the test hangs under a fault and cannot be interrupted\n".encode())
    os._exit(pytest.ExitCode.TESTS_FAILED)
