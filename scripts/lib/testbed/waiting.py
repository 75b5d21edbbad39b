"""Polls until a condition holds.

The functions differ in what counts as "not yet": a false result for `until`, also a `Failure` for `retry_until`, and a failed assertion
for `eventually`. Any other exception ends the wait at once.
"""

import time
from collections.abc import Callable, Iterator
from typing import TypeVar

from testbed.commands import Failure

T = TypeVar("T")

TIMEOUT_S = 300
RETRY_TIMEOUT_S = 120
INTERVAL_S = 0.4


def attempts(timeout_s: float, interval_s: float = INTERVAL_S) -> Iterator[None]:
    """Yields at once, and then after each pause until the time is up."""
    deadline = time.monotonic() + timeout_s
    yield
    while time.monotonic() < deadline:
        time.sleep(interval_s)
        yield


def until(what: str, condition: Callable[[], T | None], timeout_s: float = TIMEOUT_S, interval_s: float = INTERVAL_S) -> T:
    """Returns the first true result of the condition. `what` completes the phrase "waiting until"."""
    for _ in attempts(timeout_s, interval_s):
        if result := condition():
            return result
    raise Failure(f"timed out after {timeout_s} s waiting until {what}")


def retry_until(what: str, condition: Callable[[], T | None], timeout_s: float = RETRY_TIMEOUT_S, interval_s: float = INTERVAL_S) -> T:
    """Like `until`, but the condition may also raise `Failure` to say "not yet". A timeout reports the last of these failures."""
    cause = ""
    for _ in attempts(timeout_s, interval_s):
        try:
            if result := condition():
                return result
        except Failure as error:
            cause = f": {error}"
    raise Failure(f"timed out after {timeout_s} s waiting until {what}{cause}")


def eventually(attempt: Callable[[], T], timeout_s: float = TIMEOUT_S, interval_s: float = INTERVAL_S) -> T:
    """Repeats a function until its assertions hold and its commands succeed, and returns its result."""
    last_error = None
    for _ in attempts(timeout_s, interval_s):
        try:
            return attempt()
        except AssertionError as error:
            last_error = error
    raise Failure(f"still failing after {timeout_s} s: {last_error}") from last_error
