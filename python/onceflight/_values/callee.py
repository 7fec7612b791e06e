"""Rejects functions and results that can be consumed only once, such as coroutines, generators and open files.

A coroutine function or generator function is rejected without being called. If only the result reveals the problem, the
leader gets the result and all other callers get ``NotKept``.
"""

from __future__ import annotations

import functools
import inspect
import io
import signal
import threading
from typing import Any, Awaitable, Callable, Hashable, Optional, TypeVar, cast

from ..errors import NotKept
from .copies import is_response, is_streamed

T = TypeVar("T")

ONCE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
_COROUTINE = inspect.CO_COROUTINE | inspect.CO_ITERABLE_COROUTINE

MAX_CHAIN_LEN = 100  # This limits the length of an exception chain that is searched.

_SIGNALS = tuple(signal.valid_signals())
# The public function converts each handler to an enum, which takes twenty times as long as looking it up.
_getsignal = getattr(signal, "_signal", signal).getsignal

AWAIT = "have it awaited by table.aio.run, which takes a coroutine function"


def check_function(fn: Callable[[], Any]) -> None:
    """Validates a function for ``run``, which calls it."""
    flags = _flags(fn)
    if not flags & ONCE:
        return
    if flags & _COROUTINE:
        raise TypeError(f"{_name(fn)} is a coroutine function: {AWAIT}: await table.aio.run(key, fn)")
    _reject_generator(fn)


def check_async_function(fn: Callable[[], Any]) -> None:
    """Validates a function for ``aio.run``, which awaits its result."""
    flags = _flags(fn)
    if flags & ONCE and not flags & _COROUTINE:
        _reject_generator(fn)


async def finished(fn: Callable[[], Awaitable[T]]) -> T:
    """Calls the function, and awaits its result if that is awaitable."""
    returned: Any = fn()
    value: T = await returned if inspect.isawaitable(returned) else returned
    return value


def is_coroutine_function(fn: Callable[..., Any]) -> bool:
    """Like ``inspect.iscoroutinefunction``, but also accepts a ``partial`` and an object with an ``async __call__``."""
    return inspect.iscoroutinefunction(fn) or bool(_flags(fn) & _COROUTINE)


def is_time_limit(error: BaseException) -> bool:
    """Returns whether a signal handler raised the exception, as with Celery's soft time limit.

    Only handlers that are still installed count. If the user's function installed a handler for its own timeout, that
    handler has been removed by now, so its exception is an ordinary failure.
    """
    if threading.current_thread() is not threading.main_thread():
        return False
    handlers = filter(callable, map(_getsignal, _SIGNALS))
    codes = {getattr(handler, "__code__", None) for handler in handlers} - {None}
    seen: Optional[BaseException] = error
    for _ in range(MAX_CHAIN_LEN if codes else 0):  # The function may have wrapped the exception.
        if seen is None:
            break
        trace = seen.__traceback__
        while trace is not None:
            if trace.tb_frame.f_code in codes:
                return True
            trace = trace.tb_next
        seen = seen.__cause__ or seen.__context__
    return False


def check_shareable(value: Any) -> None:
    """Rejects a result that another caller has consumed."""
    advice = single_use_advice(value) if _may_be_single_use(cast(Hashable, type(value))) else None
    if advice is not None:
        raise NotKept(f"the work was done, and only the caller that did it can use its result: {advice}")


@functools.lru_cache(maxsize=256)
def _may_be_single_use(kind: Any) -> bool:
    return (
        kind.__module__ == "tempfile"
        or is_response(kind)
        or any(hasattr(kind, method) for method in ("__next__", "__anext__", "__await__"))
    )


def single_use_advice(value: Any) -> Optional[str]:
    """Returns advice for a value that can be consumed only once, and None for any other value."""
    kind = type(value)
    if isinstance(value, io.IOBase) or (kind.__module__ == "tempfile" and hasattr(value, "read")):
        return "it is an open file; return what it reads, or its path"
    if is_response(cast(Hashable, kind)) and is_streamed(value):
        return "it is a streamed response; share what it is made from, or return a response with the whole body"
    if hasattr(kind, "__await__") and hasattr(kind, "send"):
        return f"it is a coroutine; {AWAIT}"
    if hasattr(kind, "__next__") and _is_own_iterator(value, "__iter__"):
        return f"it is an iterator ({kind.__name__}); return a list"
    if hasattr(kind, "__anext__") and _is_own_iterator(value, "__aiter__"):
        return f"it is an asynchronous iterator ({kind.__name__}); return a list"
    return None


def _is_own_iterator(value: Any, method: str) -> bool:
    """``__next__`` alone does not make an iterator. Mocks have it, and so does PyMongo's client, which is not
    iterable.
    """
    try:
        return getattr(type(value), method)(value) is value
    except Exception:  # The method may be missing, be None, or raise an error of its own choice.
        return False


def _reject_generator(fn: Callable[[], Any]) -> None:
    raise TypeError(f"{_name(fn)} is a generator function: only one caller could use its result; return a list")


def _flags(fn: Any) -> int:
    while isinstance(fn, functools.partial):
        fn = fn.func
    code = getattr(fn, "__code__", None) or getattr(type(fn).__call__, "__code__", None)
    flags: int = code.co_flags if code is not None else 0
    return flags


def _name(fn: Any) -> str:
    return getattr(fn, "__qualname__", None) or repr(fn)
