"""A server on loopback that records requests, and sends the replies that a test has chosen."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

PATIENCE = 60


class Reply(NamedTuple):
    status: int
    chunks: list  # The server sends each string, and waits for each `threading.Event`.
    headers: dict = {"content-type": "application/json"}


class Request(NamedTuple):
    method: str
    path: str
    headers: dict
    body: bytes


NO_REPLY = Reply(0, [])
"""Makes the server wait until the client disconnects."""


class MockApi(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.may_reply = threading.Event()
        self.may_reply.set()
        self.reply_with()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def reply_with(self, *replies):
        """Starts a new recording. The last reply is repeated for all further requests."""
        self.replies = list(replies)
        self.requests = []

    def close(self):
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address):
        """Ignores errors, because an SDK may disconnect after a stream's last event."""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def reply(self):
        api = self.server
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        api.requests.append(Request(self.command, self.path, headers, body))
        reply = api.replies.pop(0) if len(api.replies) > 1 else api.replies[0]
        if reply is NO_REPLY:
            self.rfile.read()
            return
        api.may_reply.wait(PATIENCE)
        self.send_response_only(reply.status)
        # Stripe's SDK sends telemetry only after a response with a request ID.
        for name, value in {**reply.headers, "request-id": "req_1", "transfer-encoding": "chunked"}.items():
            self.send_header(name, value)
        self.end_headers()
        for chunk in [*reply.chunks, ""]:
            if isinstance(chunk, threading.Event):
                assert chunk.wait(PATIENCE)
            else:
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk.encode()), chunk.encode()))

    do_GET = do_POST = reply
