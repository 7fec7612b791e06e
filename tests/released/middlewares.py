"""Repeats a payment whose response 31359f1 stored, and expects a replay: middlewares.py DATABASE MIDDLEWARE...

A middleware is wsgi, asgi, or the program whose proxy it is.
"""

import asyncio
import io
import math
import subprocess
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, Dict, List, MutableMapping, Tuple

STATUS, BODY = 201, b"paid \xff\x00"
HEADERS = [("X-Repeated", "1"), ("X-Repeated", "2"), ("Content-Type", "text/x-receipt")]
PAYLOAD = b"100 cents to Bob"

Response = Tuple[int, List[Tuple[str, str]], bytes]
executed = 0


def pay() -> None:
    global executed
    executed += 1


def wsgi(url: str) -> Response:
    from onceflight.wsgi import Idempotency

    told: List[Any] = []

    def app(environ: Dict[str, Any], start_response: Any) -> List[bytes]:
        pay()
        start_response(f"{STATUS} Created", HEADERS)
        return [BODY]

    environ = {
        "REQUEST_METHOD": "POST", "SCRIPT_NAME": "", "PATH_INFO": "/payments", "QUERY_STRING": "from=ada",
        "HTTP_IDEMPOTENCY_KEY": '"of wsgi"', "HTTP_AUTHORIZATION": "Bearer ada",
        "CONTENT_LENGTH": str(len(PAYLOAD)), "wsgi.input": io.BytesIO(PAYLOAD),
    }  # fmt: skip
    middleware = Idempotency(app, url, completed_ttl=math.inf)
    body = b"".join(middleware(environ, lambda status, headers, *_: told.extend([status, headers])))
    return int(told[0].split()[0]), told[1], body


def asgi(url: str) -> Response:
    from onceflight.asgi import Idempotency

    told: List[MutableMapping[str, Any]] = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        pay()
        headers = [(name.lower().encode(), value.encode()) for name, value in HEADERS]
        await send({"type": "http.response.start", "status": STATUS, "headers": headers})
        await send({"type": "http.response.body", "body": BODY})

    async def receive() -> Dict[str, Any]:
        return {"type": "http.request", "body": PAYLOAD, "more_body": False}

    async def send(message: MutableMapping[str, Any]) -> None:
        told.append(message)

    scope = {
        "type": "http", "method": "POST", "path": "/payments", "query_string": b"from=ada",
        "headers": [(b"idempotency-key", b'"of asgi"'), (b"authorization", b"Bearer ada")],
    }  # fmt: skip
    asyncio.run(Idempotency(app, url, completed_ttl=math.inf)(scope, receive, send))
    got = [(name.decode(), value.decode()) for name, value in told[0]["headers"]]
    return told[0]["status"], got, b"".join(message.get("body", b"") for message in told[1:])


class Backend(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        pay()
        self.send_response(STATUS)
        for name, value in [*HEADERS, ("Content-Length", str(len(BODY)))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(BODY)

    def log_message(self, *_: Any) -> None:
        pass


def proxy(program: str, url: str) -> Response:
    backend = HTTPServer(("127.0.0.1", 0), Backend)
    threading.Thread(target=backend.serve_forever, daemon=True).start()
    flags = ["--backend", f"http://127.0.0.1:{backend.server_port}", "--listen", "127.0.0.1:0"]
    command = [program, "proxy", *flags, "--store", url, "--ttl", "36500d"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            address = process.stdout.readline().split()[-1]
            request = urllib.request.Request(f"http://{address}/payments?from=ada", PAYLOAD)
            request.add_header("Host", "shop.example")
            request.add_header("Idempotency-Key", '"of the proxy"')
            request.add_header("Authorization", "Bearer ada")
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(request, timeout=60) as response:
                return response.status, response.getheaders(), response.read()
        finally:
            process.terminate()


def main() -> int:
    database, *middlewares = sys.argv[1:]
    ours = {"wsgi": wsgi, "asgi": asgi}
    url = f"sqlite:{database}"
    for name in middlewares:
        status, headers, body = ours[name](url) if name in ours else proxy(name, url)
        wanted = [*HEADERS, ("Idempotent-Replayed", "true")]
        names = {name.lower() for name, _ in wanted}
        got = sorted((name.lower(), value) for name, value in headers if name.lower() in names)
        right = got == sorted((name.lower(), value) for name, value in wanted)
        if not right or (status, body) != (STATUS, BODY) or executed:
            print(f"{name}: executed {executed} times: {status} {headers} {body!r}")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
