"""A TCP relay on loopback that makes a database seem distant."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from selectors import SelectSelector
from threading import Thread

BUFFER_LEN = 1 << 16


class Relay:
    """Forwards `port` to the server, and delays each reply by `delay` seconds. It runs until the process exits."""

    def __init__(self, server_port: int, delay: float) -> None:
        self._server_port = server_port
        self._delay = delay
        # The default selector would round each delay up to a millisecond.
        self._loop = loop = asyncio.SelectorEventLoop(SelectSelector())
        server = loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port: int = server.sockets[0].getsockname()[1]
        Thread(target=loop.run_forever, daemon=True).start()

    async def _serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self._server_port)
        await asyncio.gather(self._copy(from_client, to_server, 0), self._copy(from_server, to_client, self._delay))

    async def _copy(self, source: asyncio.StreamReader, target: asyncio.StreamWriter, delay: float) -> None:
        """Delays each chunk from its own arrival, so that a reply of several chunks takes only one round trip."""
        with suppress(OSError):
            while data := await source.read(BUFFER_LEN):
                self._loop.call_later(delay, target.write, data)
        self._loop.call_later(delay, target.close)
