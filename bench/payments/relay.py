"""A TCP relay on loopback that makes a database seem distant.

It uses blocking threads, because an event loop takes several times the CPU time, and so lengthens the delay under load.
"""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from threading import Thread

BUFFER_LEN = 1 << 16


class Relay:
    """Forwards `port` to the server, and delays each reply by `delay` seconds. It runs until the process exits."""

    def __init__(self, server_port: int, delay: float) -> None:
        self._server_port = server_port
        self.delay = delay
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            server = socket.create_connection(("127.0.0.1", self._server_port))
            for each in client, server:
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            Thread(target=self._copy, args=(client, server, False), daemon=True).start()
            Thread(target=self._copy, args=(server, client, True), daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket, is_reply: bool) -> None:
        with suppress(OSError), source:
            while data := source.recv(BUFFER_LEN):
                if is_reply:
                    time.sleep(self.delay)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
