"""``ttl=`` as a function of the result.

The request of such a call has a TTL of 0, and the leader passes the result's TTL when it completes. A completion that
cannot pass one therefore caches nothing, instead of using the table's TTL.

If the function returns 0 during a refresh, as for a row that was deleted, the old result is outdated and is removed. If
the function fails, the new result may be an error document, so the old result stays.
"""

from __future__ import annotations

import logging
from typing import Any, Callable

from .._common.checks import Duration, in_seconds
from .._native import to_ms
from .._values.callee import is_coroutine_function, is_time_limit
from .._values.names import printable
from ..errors import InvalidArgument

TtlFunction = Callable[[Any], Duration]

logger = logging.getLogger("onceflight")


def check_ttl_function(ttl_of: TtlFunction, at_most_once: bool) -> TtlFunction:
    """Returns the function, or raises if it cannot be used."""
    if at_most_once:
        raise InvalidArgument(
            "a ttl function may cache nothing, so that the work is repeated, which at_most_once forbids: pass a number"
        )
    if is_coroutine_function(ttl_of):
        raise TypeError("ttl is a coroutine function, and nobody would await it: pass a plain function")
    return ttl_of


def result_ttl_ms(ttl_of: TtlFunction, name: bytes, result: object) -> int | None:
    """Returns the result's TTL. If the function fails, logs that and returns None, because the work itself has
    succeeded and its callers still need the result.
    """
    try:
        return _to_ttl_ms(ttl_of(result))
    except Exception as error:
        if is_time_limit(error):
            raise
        logger.warning(
            "the result of %r is not cached, because its ttl function failed: %s: %s",
            printable(name),
            type(error).__name__,
            error,
            exc_info=error,
        )
        return None


def _to_ttl_ms(duration: Any) -> int:
    seconds = in_seconds(duration)
    # The message omits the value, which may be a part of the result, such as a token.
    if isinstance(seconds, bool) or not hasattr(type(seconds), "__float__"):
        raise TypeError(f"it returned a {type(duration).__name__}: return a number of seconds, or a timedelta")
    return 0 if seconds <= 0 else to_ms(seconds, 0)
