"""Detects a call of a plain ``def`` endpoint that never ran.

With ``@once``, such a call returns a coroutine. A caller that discards it would confirm a payment that wasn't made.
"""

from __future__ import annotations

from typing import Any, Awaitable, Callable, Dict, Tuple
from weakref import ref

NOT_AWAITED = (
    "{0} was called but has not run, because with @once it returns a coroutine. Write `await {0}(...)` in an"
    " `async def` endpoint, or call it from a plain `def` endpoint that has @once too"
)


class UnawaitedCalls:
    """The coroutines of one request that haven't started."""

    def __init__(self) -> None:
        self._calls: Dict[object, Tuple[str, ref[Any]]] = {}

    def track(self, name: str, call: Callable[[], Awaitable[Any]]) -> Awaitable[Any]:
        """Returns a coroutine that awaits ``call()``."""
        token = object()

        async def run() -> Any:
            del self._calls[token]
            return await call()

        coroutine = run()
        self._calls[token] = name, ref(coroutine)
        return coroutine

    def check(self) -> None:
        """Raises RuntimeError if a coroutine was discarded. One that still exists may belong to a task."""
        for name, coroutine in list(self._calls.values()):
            if coroutine() is None:
                raise RuntimeError(NOT_AWAITED.format(name))
