"""Sends concurrent requests to an example server: server_test.py COMMAND..., where PORT stands for a free port."""

import os
import resource
import signal
import socket
import struct
import subprocess
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

BURST = 60
LARGE = 20_000_000  # This exceeds the default size limit of a response in a store.
HAS_STORE = "HAS_STORE" in os.environ  # The caller sets this if the server's table has a store.


def export(port, size):
    """Requests an export, and returns the status and the body."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/export?bytes={size}", timeout=60) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def threads_of(group):
    """Returns the number of threads in a process group."""
    count = 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if os.getpgid(int(process.name)) == group:
                count += len(list((process / "task").iterdir()))
        except OSError:
            pass  # The process has exited.
    return count


def concurrent_callers_share_one_result(port, callers):
    responses = list(callers.map(lambda _: export(port, 1000), range(16)))
    assert {status for status, _ in responses} == {200}, responses
    assert len({body for _, body in responses}) == 1, "the work ran more than once"
    assert len(responses[0][1]) == 1000
    assert export(port, 1000) == responses[0], "the result was not cached"


def large_result_is_computed_once(port, callers):
    """An in-memory table shares a result of any size. With a store, only the leader receives one above the limit."""
    responses = list(callers.map(lambda _: export(port, LARGE), range(4)))
    responses.append(export(port, LARGE))
    bodies = [body for status, body in responses if status == 200]
    assert [len(body) for body in bodies] == [LARGE] * (1 if HAS_STORE else 5), f"{len(bodies)} callers have a result"
    assert len(set(bodies)) == 1, "the work ran more than once"


def failed_work_releases_the_key(port, callers):
    first, second = export(port, "x"), export(port, "x")
    assert first[0] != 200, first
    assert first == second, f"{first}, and then {second}"


def requests_do_not_leak_threads(port, callers, group):
    counts = []
    for batch in (range(100, 120), range(200, 500)):
        assert all(status == 200 for status, _ in callers.map(lambda size: export(port, size), batch))
        counts.append(threads_of(group))
    assert counts[1] <= counts[0] + 10, f"from {counts[0]} to {counts[1]} threads"


def send(port, target):
    client = socket.create_connection(("127.0.0.1", port), timeout=60)
    client.sendall(f"GET {target} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n".encode())
    return client


def burst_of_keys_is_served(port):
    sizes = range(2000, 2000 + BURST)
    with ThreadPoolExecutor(BURST) as callers:
        responses = [(status, len(body)) for status, body in callers.map(lambda size: export(port, size), sizes)]
    assert responses == [(200, size) for size in sizes], responses


def disconnected_client_does_not_stop_the_server(port):
    with send(port, f"/export?bytes={LARGE + 1}") as client:
        client.recv(1)  # The rest of the response exceeds the socket's buffers, so the server is still sending it.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    assert export(port, 3000)[0] == 200


def invalid_url_does_not_stop_the_server(port):
    with send(port, "//") as client:
        client.recv(1)
    assert export(port, 3001)[0] == 200


def stampede_that_uses_up_the_descriptors_does_not_stop_the_server(port, pid):
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    open_descriptors = len(os.listdir(f"/proc/{pid}/fd"))
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (open_descriptors + BURST // 4, limits[1]))
    with ExitStack() as stack, suppress(ConnectionError):  # A server may drop the connections that it cannot serve.
        clients = [stack.enter_context(send(port, "/export?bytes=3002")) for _ in range(BURST)]
        clients[0].recv(1)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    assert export(port, 3002)[0] == 200


def lack_of_threads_does_not_stop_the_server(port, switch):
    """The server has preloaded no_threads.c. There are more clients than threads that it could reuse."""
    switch.touch()
    with ExitStack() as stack, suppress(ConnectionError):
        for client in [stack.enter_context(send(port, "/export?bytes=3003")) for _ in range(2 * BURST)]:
            client.recv(1)
    switch.unlink()
    assert export(port, 3003)[0] == 200


def main():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [part.replace("PORT", str(port)) for part in sys.argv[1:]]
    server = subprocess.Popen(command, start_new_session=True)
    try:
        while True:
            assert server.poll() is None, "the server has exited"
            try:
                socket.create_connection(("127.0.0.1", port)).close()
                break
            except ConnectionRefusedError:
                time.sleep(0.05)
        with ThreadPoolExecutor(16) as callers:
            concurrent_callers_share_one_result(port, callers)
            large_result_is_computed_once(port, callers)
            failed_work_releases_the_key(port, callers)
            requests_do_not_leak_threads(port, callers, server.pid)
        burst_of_keys_is_served(port)
        disconnected_client_does_not_stop_the_server(port)
        invalid_url_does_not_stop_the_server(port)
        stampede_that_uses_up_the_descriptors_does_not_stop_the_server(port, server.pid)
        if "NO_THREADS" in os.environ:
            lack_of_threads_does_not_stop_the_server(port, Path(os.environ["NO_THREADS"]))
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()


main()
