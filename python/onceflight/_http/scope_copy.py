"""Gives an ASGI application a changed scope without hiding its own changes from outer middleware.

Routers put the matched route into the scope, where middleware for metrics and tracing reads it.
"""

from __future__ import annotations

from typing import Any, Dict

from .._asgi_response import BODY, Message, Scope, Send

_MISSING = object()


class ScopeCopy:
    """Copies the application's changes to the original scope before the response starts, and when the block ends."""

    def __init__(self, original: Scope, replaced: Dict[str, Any], send: Send) -> None:
        self.scope: Scope = {**original, **replaced}
        self._original = original
        self._replaced = replaced
        self._send = send
        # Only changed entries are copied back, because outer middleware may change the original in the meantime.
        self._published = dict(self.scope)

    def __enter__(self) -> ScopeCopy:
        return self

    def __exit__(self, *_: object) -> None:
        self._publish()

    async def send(self, message: Message) -> None:
        if message["type"] != BODY:
            self._publish()
        await self._send(message)

    def _publish(self) -> None:
        current = dict(self.scope)
        for name, value in current.items():
            if name not in self._replaced and self._published.get(name, _MISSING) is not value:
                self._original[name] = value
        self._published = current
