"""Refuses functions and results that can be used only once: a coroutine, a generator, an open file.

A function that shows it isn't called. If only its result shows it, the caller that ran the function gets the result,
and all others get ``NotKept``.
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

DEEP = 100  # exceptions that led to one another

AWAIT = "have it awaited by table.aio.run, which takes a coroutine function"


def check_function(fn: Callable[[], Any]) -> None:
    """For ``run``, which calls the function."""
    flags = _flags(fn)
    if not flags & ONCE:
        return
    if flags & _COROUTINE:
        raise TypeError(f"{_name(fn)} is a coroutine function: {AWAIT}: await table.aio.run(key, fn)")
    _refuse_generator(fn)


def check_async_function(fn: Callable[[], Any]) -> None:
    """For ``aio.run``, which awaits what the function returns."""
    flags = _flags(fn)
    if flags & ONCE and not flags & _COROUTINE:
        _refuse_generator(fn)


async def finished(fn: Callable[[], Awaitable[T]]) -> T:
    """Calls the function, and awaits its result if that can be awaited. A plain function has done its work by then."""
    made: Any = fn()
    value: T = await made if inspect.isawaitable(made) else made
    return value


def is_coroutine_function(fn: Callable[..., Any]) -> bool:
    """Also recognises a ``partial`` of one, and an object with an ``async __call__``."""
    return inspect.iscoroutinefunction(fn) or bool(_flags(fn) & _COROUTINE)


def is_time_limit(error: BaseException) -> bool:
    """Whether a signal's handler has raised an exception, as for the soft time limit of Celery.

    Only a handler that is still in place counts: the function would have removed its own by now.
    """
    if threading.current_thread() is not threading.main_thread():
        return False
    handlers = [signal.getsignal(number) for number in signal.valid_signals()]
    codes = {getattr(handler, "__code__", None) for handler in handlers} - {None}
    seen: Optional[BaseException] = error
    for _ in range(DEEP if codes else 0):  # the function may have put it into an exception of its own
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
    """Refuses a result that another caller has used up."""
    advice = used_up(value) if _may_be_used_up(cast(Hashable, type(value))) else None
    if advice is not None:
        raise NotKept(f"the work was done, and only the caller that did it can use its result: {advice}")


@functools.lru_cache(maxsize=256)
def _may_be_used_up(kind: Any) -> bool:
    return (
        kind.__module__ == "tempfile"
        or is_response(kind)
        or any(hasattr(kind, method) for method in ("__next__", "__anext__", "__await__"))
    )


def used_up(value: Any) -> Optional[str]:
    """Says what to return instead of a value that can be used only once."""
    kind = type(value)
    if isinstance(value, io.IOBase) or (kind.__module__ == "tempfile" and hasattr(value, "read")):
        return "it is an open file; return what it reads, or its path"
    if is_response(cast(Hashable, kind)) and is_streamed(value):
        return "it is a streamed response; share what it is made from, or return a response with the whole body"
    if hasattr(kind, "__await__") and hasattr(kind, "send"):
        return f"it is a coroutine; {AWAIT}"
    # A mock has every method, but isn't its own iterator.
    if hasattr(kind, "__next__") and iter(value) is value:
        return f"it is an iterator ({kind.__name__}); return a list"
    if hasattr(kind, "__anext__") and value.__aiter__() is value:
        return f"it is an asynchronous iterator ({kind.__name__}); return a list"
    return None


def _refuse_generator(fn: Callable[[], Any]) -> None:
    raise TypeError(f"{_name(fn)} is a generator function: only one caller could use its result; return a list")


def _flags(fn: Any) -> int:
    while isinstance(fn, functools.partial):
        fn = fn.func
    code = getattr(fn, "__code__", None) or getattr(type(fn).__call__, "__code__", None)
    flags: int = code.co_flags if code is not None else 0
    return flags


def _name(fn: Any) -> str:
    return getattr(fn, "__qualname__", None) or repr(fn)
