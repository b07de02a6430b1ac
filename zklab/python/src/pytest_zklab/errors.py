"""Classifies exceptions by their types and causes.

Types are compared by their qualified names, so that no client library has to be installed.
"""

import ast
import linecache
import traceback
import unittest
from collections.abc import Collection

import pytest

CONNECTION_ERRORS = frozenset(
    {
        "kazoo.exceptions.ConnectionDropped",
        "kazoo.exceptions.ConnectionLoss",
        "kazoo.exceptions.OperationTimeoutError",
        "kazoo.exceptions.SessionExpiredError",
        "kazoo.exceptions.SessionMovedError",
        "kazoo.handlers.threading.KazooTimeoutError",
        "kazoo.retry.RetryFailedError",
        "aiozk.exc.ConnectError",
        "aiozk.exc.ConnectionLoss",
        "aiozk.exc.FailedRetry",
        "aiozk.exc.NoServersError",
        "aiozk.exc.OperationTimeout",
        "aiozk.exc.SessionExpired",
        "aiozk.exc.SessionLost",
        "aiozk.exc.SessionMoved",
        "aiozk.exc.TimeoutError",
    }
)
# Base types of all errors of the client libraries.
CLIENT_ERRORS = frozenset({"kazoo.exceptions.KazooException", "aiozk.exc.ZKError"})
_FRAMEWORK_MODULES = ("_pytest.", "unittest.")


def type_name(kind: type | str) -> str:
    return kind if isinstance(kind, str) else f"{kind.__module__}.{kind.__qualname__}"


def is_skip(error: BaseException) -> bool:
    return isinstance(error, (pytest.skip.Exception, pytest.xfail.Exception, unittest.SkipTest))


def failed_check(error: BaseException) -> BaseException | None:
    """Returns the failed check that an error is, wraps, or has replaced in a `finally` block."""
    related = [error]
    for one in related:
        if isinstance(one, (AssertionError, pytest.fail.Exception)) and not is_skip(one) and _wrapped(one) is None:
            return one
        others = [one.__cause__, one.__context__, *_members(one)]
        related += [other for other in others if other is not None and other not in related]
    return None


def is_caused_by(error: BaseException, types: Collection[str]) -> bool:
    """Returns whether an error or one of its explicit causes has one of these types."""
    chain = [error]
    for one in chain:
        if members := _members(one):
            return all(is_caused_by(member, types) for member in members)
        if any(type_name(base) in types for base in type(one).__mro__):
            return not _is_recipe_timeout(one)
        chain += [cause for cause in (one.__cause__, _wrapped(one)) if cause is not None and cause not in chain]
    return False


def is_clean_up_after(error: BaseException, types: Collection[str]) -> bool:
    """Returns whether an error is from clean-up that followed an error of one of these types."""
    # pytest groups the errors of several fixtures.
    if members := _members(error):
        return any(is_caused_by(member, types) for member in members)
    earlier = error.__context__
    return earlier is not None and is_caused_by(earlier, types) and _is_from_finally(error, earlier)


def _is_from_finally(error: BaseException, earlier: BaseException) -> bool:
    """Returns whether a `finally` block raised `error`, as opposed to a handler of `earlier`."""
    if (caught := earlier.__traceback__) is None:
        return False
    line = dict(traceback.walk_tb(error.__traceback__)).get(caught.tb_frame, 0)
    try:
        module = ast.parse("".join(linecache.getlines(caught.tb_frame.f_code.co_filename)))
    except (SyntaxError, SystemError):
        return False
    blocks = (node for node in ast.walk(module) if isinstance(node, ast.Try) and node.finalbody)
    return any(one.lineno <= caught.tb_lineno < one.finalbody[0].lineno <= line <= (one.end_lineno or 0) for one in blocks)


def _wrapped(error: BaseException) -> BaseException | None:
    """Returns the exception that a block such as `pytest.raises` or `pytest.warns` has rejected with `error`."""
    for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):
        if not frame.f_globals.get("__name__", "").startswith(_FRAMEWORK_MODULES):
            break
        # Without an exception of the block, the context is merely one that is being handled.
        if frame.f_code.co_name == "__exit__" and any(local is error.__context__ for local in frame.f_locals.values()):
            return error.__context__
    return None


def _members(error: BaseException) -> tuple[BaseException, ...]:
    is_group = any(base.__name__ == "BaseExceptionGroup" for base in type(error).__mro__)
    return getattr(error, "exceptions", ()) if is_group else ()


def _is_recipe_timeout(error: BaseException) -> bool:
    """Returns whether a wait for a lock timed out, for which aiozk uses a connection error's type."""
    modules = ["", *(frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__))]
    return type_name(type(error)) == "aiozk.exc.TimeoutError" and modules[-1].startswith("aiozk.recipes")
