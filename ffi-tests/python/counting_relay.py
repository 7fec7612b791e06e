"""A relay on the loopback interface that counts round trips."""

import socket
import threading
from contextlib import suppress


class CountingRelay:
    """Counts how often the server replies to a client that has sent something, and with how many bytes."""

    def __init__(self, server_port):
        self.round_trips = 0
        self.reply_bytes = 0
        self._server_port = server_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.create_connection(("127.0.0.1", self._server_port))
                has_request = threading.Event()
                for ends in (client, server, has_request, False), (server, client, has_request, True):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, target, has_request, is_reply):
        with suppress(OSError), source:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if not is_reply:
                    has_request.set()
                elif has_request.is_set():
                    has_request.clear()
                    self.round_trips += 1
                if is_reply:
                    self.reply_bytes += len(data)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
