"""Sessions that are short enough for a test to wait for their end.

A stall of the host can end such a session at any time, and the server is right to end it. A test
therefore never relies on one short session staying alive: it repeats the step that needs it. The
simulator checks in virtual time that no session ends early.
"""

import contextlib
from collections.abc import Callable
from typing import TypeVar

from wire import NO_NODE, NODE_EXISTS, Closed, Raw, eventually

SHORT_MS = 2000
EPHEMERAL = 1
SESSION_EXPIRED = -112
Result = TypeVar("Result")


def until_uninterrupted(what: str, step: Callable[[], Result]) -> Result:
    """Repeats `step` while it loses a connection. Any other failure ends the test."""
    results: list[Result] = []

    def attempt() -> bool:
        with contextlib.suppress(Closed):
            results.append(step())
        return bool(results)

    eventually(what, attempt, 90)
    return results[0]


def ephemeral_owner(host: str, path: str, timeout_ms: int = SHORT_MS) -> Raw:
    """Returns a client that has created the ephemeral znode `path`."""

    def create() -> Raw:
        client = Raw(host, timeout_ms=timeout_ms)
        error, _ = client.create(path, flags=EPHEMERAL)
        # The znode exists while the session of an interrupted attempt has not expired.
        if error in (SESSION_EXPIRED, NODE_EXISTS):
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
