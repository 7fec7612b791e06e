"""The server of the overload tests. ../overload/server.rs describes its protocol."""

import asyncio
import io
import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

from onceflight import Closed, Overloaded, StoreFailed, Table, asgi, wsgi

settings = SimpleNamespace(**json.loads(sys.argv[1]))
OPTIONS = settings.options
TIMED = "/timed"
HELD = "/held"
KEYS_PER_BATCH = 8
held_jobs_may_end = threading.Event()
tables = []


def report(event, key, detail=""):
    os.write(sys.stdout.fileno(), f"{event} {key} {detail!r}\n".encode())


def work(path, key):
    report("ran", key)
    if path == TIMED:
        time.sleep(settings.work)
    elif path == HELD:
        held_jobs_may_end.wait()


async def async_work(path, key):
    report("ran", key)
    if path == TIMED:
        await asyncio.sleep(settings.work)
    elif path == HELD:
        await asyncio.to_thread(held_jobs_may_end.wait)


def report_error(key, error):
    report("rejected" if isinstance(error, (Overloaded, StoreFailed, Closed)) else "failed", key, error)


def report_response(key, status, body):
    report({201: "served", 503: "rejected"}.get(status, "failed"), key, body)


def headers_for(key):
    return {"host": "shop.test", "idempotency-key": key, "authorization": "Bearer customer"}


def open_table():
    table = Table(settings.url, scope="overload", **OPTIONS)
    tables.append(table)
    return table


def padded(key):
    return key.ljust(settings.min_key_len, ".")


def threads():
    table = open_table()

    def call(path, key):
        table.run(padded(key), lambda: work(path, key), timeout=settings.timeout)
        report("served", key)

    return on_a_thread(call)


def batches():
    table = open_table()

    def call(path, key):
        def load(keys):
            work(path, key)
            return [None] * len(keys)

        keys = [padded(key), *(f"{key} {number}" for number in range(1, KEYS_PER_BATCH))]
        table.run_many(keys, load, timeout=settings.timeout)
        report("served", key)

    return on_a_thread(call)


def tasks():
    table = open_table()

    async def call(path, key):
        await table.aio.run(padded(key), lambda: async_work(path, key), timeout=settings.timeout)
        report("served", key)

    return in_a_task(call)


def wsgi_middleware():
    def shop(environ, start_response):
        work(environ["PATH_INFO"], environ["HTTP_IDEMPOTENCY_KEY"])
        start_response("201 Created", [("Content-Length", "4")])
        return [b"paid"]

    app = wsgi.Idempotency(shop, settings.url, wait=settings.timeout, **OPTIONS)

    def call(path, key):
        environ = {
            "REQUEST_METHOD": "POST",
            "PATH_INFO": path,
            "CONTENT_LENGTH": "0",
            "wsgi.input": io.BytesIO(),
            **{f"HTTP_{name.upper().replace('-', '_')}": value for name, value in headers_for(key).items()},
        }
        statuses = []
        body = b"".join(app(environ, lambda status, *_: statuses.append(status)))
        report_response(key, int(statuses[0][:3]), body)

    return on_a_thread(call)


def asgi_middleware():
    async def shop(scope, _receive, send):
        await async_work(scope["path"], dict(scope["headers"])[b"idempotency-key"].decode())
        await send({"type": "http.response.start", "status": 201, "headers": [(b"content-length", b"4")]})
        await send({"type": "http.response.body", "body": b"paid"})

    app = asgi.Idempotency(shop, settings.url, wait=settings.timeout, **OPTIONS)

    async def call(path, key):
        headers = [(name.encode(), value.encode()) for name, value in headers_for(key).items()]
        scope = {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": headers}
        incoming, outgoing = asyncio.Queue(), asyncio.Queue()
        incoming.put_nowait({"type": "http.request"})
        await app(scope, incoming.get, outgoing.put)
        report_response(key, outgoing.get_nowait()["status"], outgoing.get_nowait()["body"])

    return in_a_task(call)


async def backend(reader, writer):
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    await async_work(head.split()[1], re.search(r"(?i)\nidempotency-key: (\S+)", head)[1])
    writer.write(b"HTTP/1.1 201 Created\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    writer.close()


def proxy():
    starting = asyncio.start_server(backend, "127.0.0.1", backlog=socket.SOMAXCONN, port=0)
    backend_port = asyncio.run_coroutine_threadsafe(starting, loop).result().sockets[0].getsockname()[1]
    flags = ["--backend", f"http://127.0.0.1:{backend_port}", "--listen", f"127.0.0.1:{settings.port}"]
    flags += ["--store", settings.url, "--at-most-once", "--lease", f"{OPTIONS['lease']}s"]
    flags += ["--wait-ms", str(settings.timeout * 1000)]
    process = subprocess.Popen([settings.program, "proxy", *flags], stdout=sys.stderr)
    children.append(process)
    while not is_listening(settings.port):
        assert process.poll() is None, "the proxy has exited"
        time.sleep(0.05)

    async def call(path, key):
        reader, writer = await asyncio.open_connection("127.0.0.1", settings.port)
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers_for(key).items())
        writer.write(f"POST {path} HTTP/1.1\r\n{fields}connection: close\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
        report_response(key, int(head.split()[1]), body)

    return in_a_task(call)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def on_a_thread(call):
    def run(path, key):
        try:
            call(path, key)
        except Exception as error:
            report_error(key, error)

    return lambda path, key: threading.Thread(target=run, args=(path, key), daemon=True).start()


def in_a_task(call):
    futures = []  # The loop has only weak references to its tasks.

    async def run(path, key):
        try:
            await call(path, key)
        except Exception as error:
            report_error(key, error)

    return lambda path, key: futures.append(asyncio.run_coroutine_threadsafe(run(path, key), loop))


CALLERS = {
    "Threads": threads,
    "Batches": batches,
    "Tasks": tasks,
    "Wsgi": wsgi_middleware,
    "Asgi": asgi_middleware,
    "Proxy": proxy,
}
children = []
loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()
try:
    start_call = CALLERS[settings.caller]()
    for line in sys.stdin:
        if line.startswith("/"):
            start_call(*line.split())
        elif line == "close\n":
            tables[0].close()
        elif line == "exit\n":
            sys.exit()
        else:
            held_jobs_may_end.set()
finally:
    for child in children:
        child.kill()
        child.wait()
# Calls may still be waiting after a test has failed.
os._exit(0)
