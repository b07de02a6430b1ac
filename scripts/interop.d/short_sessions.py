"""Sessions that are short enough for a test to wait for their end.

A stall of the host can end such a session at any time, and the server is right to end it. A test
therefore never relies on one short session staying alive: it repeats the step after a measured
stall. The simulator checks in virtual time that no session ends early.
"""

import os
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from wire import NO_NODE, NODE_EXISTS, Closed, Raw, eventually

SHORT_MS = 2000
STALL_MIN_S = 0.2
EPHEMERAL = 1
SESSION_EXPIRED = -112


def longest_stall_s(stop: threading.Event) -> float:
    """Returns the longest time that a short sleep and an fsync have taken until `stop` is set."""
    longest, last = 0.0, time.monotonic()
    with tempfile.TemporaryFile(buffering=0) as file:
        while not stop.is_set():
            stop.wait(0.02)
            file.write(b"x")
            os.fdatasync(file)
            now = time.monotonic()
            longest, last = max(longest, now - last), now
    return longest


def until_uninterrupted[Result](what: str, step: Callable[[], Result]) -> Result:
    """Repeats `step` if it loses a connection while the host stalls. Any other failure ends the test."""
    deadline = time.monotonic() + 90
    with ThreadPoolExecutor(1) as pool:
        while True:
            stop = threading.Event()
            stall_s = pool.submit(longest_stall_s, stop)
            try:
                return step()
            except Closed:
                stop.set()
                if stall_s.result() < STALL_MIN_S or time.monotonic() > deadline:
                    raise
                print(f"  {what}: repeated after a host stall of {stall_s.result():.1f} s", flush=True)
            finally:
                stop.set()


def ephemeral_owner(host: str, path: str, timeout_ms: int = SHORT_MS) -> Raw:
    """Returns a client that has created the ephemeral znode `path`."""

    def create() -> Raw:
        client = Raw(host, timeout_ms=timeout_ms)
        error, _ = client.create(path, flags=EPHEMERAL)
        # The znode exists while the session of an interrupted attempt has not expired.
        if error == NODE_EXISTS:
            eventually(f"{path} is deleted", lambda: client.exists(path) == NO_NODE)
            error, _ = client.create(path, flags=EPHEMERAL)
        if error == SESSION_EXPIRED:
            client.close()
            raise Closed(f"error {error}")
        assert error == 0, f"create {path} gave error {error}"
        return client

    return until_uninterrupted(f"a session creates {path}", create)


def await_timeout(witness: Raw, path: str, timeout_ms: int = SHORT_MS) -> None:
    """Keeps `witness` busy until the leader has expired a silent session with this timeout."""
    # An earlier session's znode has another name, so this does not wait for its deletion.
    path = f"{path}-clock-{witness.session:x}"
    ephemeral_owner(witness.host, path, timeout_ms).abandon()
    eventually("a silent session expires", lambda: witness.exists(path) == NO_NODE)
