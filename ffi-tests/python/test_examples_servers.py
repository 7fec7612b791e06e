"""Tries to stop or stall the C and C++ example servers that share a backend call.

These tests put a gate into the backend. ffi-tests/c/server_test.c runs the unedited servers, also under sanitizers.
"""

import os
import resource
import socket
import struct

import pytest
from recipe_builds import build
from recipe_programs import BURST, BURST_KEYS, C_GATE, RecipeTest, poll
from recipe_text import EXAMPLES, edited, example

from support import PATIENCE

CALLING = "calling the backend"
ANNOUNCE = f'puts("{CALLING}"); fflush(stdout);'
MAX_DESCRIPTORS = BURST // 2
ASIO_GATE = """
    for (pollfd input{0, POLLIN, 0}; ::poll(&input, 1, 0) == 0; latency.expires_after(20ms))
        co_await latency.async_wait(use_awaitable);
"""


def status_of(client):
    """Returns the status of the response, or None if the server has dropped the connection."""
    with client, client.makefile() as response:
        try:
            line = response.readline()
        except ConnectionResetError:
            return None
    return int(line.split()[1]) if line else None


def reset(client):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


class ServerCases:
    """The tests for every server. A subclass names its `source`."""

    include = '#include "http.h"'
    short_timeout = {"WAIT_MS 30000": "WAIT_MS 3000"}
    timeout_status = 504

    def command(self, changes):
        header = edited(example("c/http.h"), {"delay.tv_sec =": f"{ANNOUNCE} {C_GATE} delay.tv_sec ="})
        program = edited(example(self.source), {self.include: header, **changes})
        command = build(self.source.split("/")[0], program, f"-I{EXAMPLES}/c")
        return [*command, "--port", 0, "--delay-ms", 0, "--window-ms", 600_000]

    def serve(self, changes=None):
        self.server = self.spawn(self.command(changes or {}))
        self.address = self.server.address()

    def get(self, page):
        client = socket.create_connection(self.address, PATIENCE)
        self.addCleanup(client.close)
        client.sendall(f"GET /{page} HTTP/1.0\r\n\r\n".encode())
        return client

    def descriptors(self):
        return len(os.listdir(f"/proc/{self.server.process.pid}/fd"))

    def assert_backend_calls(self, count):
        self.server.kill()
        self.assertEqual(self.server.count(CALLING), count)

    def test_a_burst_of_pages_is_served_at_the_same_time(self):
        self.serve()
        clients = [self.get(page) for page in BURST_KEYS]
        self.server.wait_for(CALLING, BURST).open_gate()
        self.assertEqual([status_of(client) for client in clients], [200] * BURST)

    def test_a_stampede_that_uses_up_the_descriptors_is_served(self):
        self.serve()
        clients = [self.get("report")]
        process = self.server.wait_for(CALLING).process
        resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (MAX_DESCRIPTORS, MAX_DESCRIPTORS))
        clients += [self.get("report") for _ in range(BURST)]
        poll(lambda: process.poll() is not None or self.descriptors() == MAX_DESCRIPTORS, "the last descriptor")
        self.server.open_gate()
        self.assertEqual({status_of(client) for client in clients}, {200})
        self.assert_backend_calls(1)

    def test_a_half_closed_follower_is_served_after_the_leaders_client_has_left(self):
        self.serve()
        leader = self.get("report")
        self.server.wait_for(CALLING)
        follower = self.get("report")
        follower.shutdown(socket.SHUT_WR)
        reset(leader)
        self.server.open_gate()
        self.assertEqual(status_of(follower), 200)
        self.assert_backend_calls(1)

    def test_a_failure_is_not_cached(self):
        self.serve()
        self.server.open_gate()
        self.assertEqual([status_of(self.get("fail")) for _ in range(2)], [502, 502])
        self.assert_backend_calls(2)

    @pytest.mark.nightly
    def test_a_backend_that_outlasts_the_timeout_leaves_its_page_available(self):
        self.serve(self.short_timeout)
        self.get("report")
        self.server.wait_for(CALLING)
        self.assertEqual(status_of(self.get("report")), self.timeout_status)
        self.server.open_gate()
        poll(lambda: status_of(self.get("report")) == 200, "the page")


class ThreadedServerCases(ServerCases):
    def test_a_lack_of_threads_drops_only_the_new_connection(self):
        self.serve()
        leader = self.get("report")
        with self.server.wait_for(CALLING).without_new_threads():
            self.assertIsNone(status_of(self.get("report")))
        self.server.open_gate()
        self.assertEqual([status_of(leader), status_of(self.get("report"))], [200, 200])
        self.server.process.terminate()
        self.assertEqual(self.server.process.wait(PATIENCE), 0)


class ThreadsInC(ThreadedServerCases, RecipeTest):
    source = "c/server_threads.c"


@pytest.mark.nightly
class ThreadsInCpp(ThreadedServerCases, RecipeTest):
    source = "cpp/server.cpp"
    include = '#include "../c/http.h"'
    short_timeout = {"30s": "3s"}


class Epoll(ServerCases, RecipeTest):
    source = "c/server_epoll.c"

    def test_a_queued_job_is_skipped_after_its_client_has_left(self):
        self.serve({"WORKERS 64": "WORKERS 1", "submit(work);": 'submit(work); puts("queued"); fflush(stdout);'})
        self.get("first")
        self.server.wait_for(CALLING)
        descriptors = self.descriptors()
        client = self.get("unwanted")
        self.server.wait_for("queued", 2)
        reset(client)
        poll(lambda: self.descriptors() == descriptors, "the end of the connection")
        self.server.open_gate()
        self.assertEqual(status_of(self.get("last")), 200)
        self.assert_backend_calls(2)


@pytest.mark.nightly
class Asio(ServerCases, RecipeTest):
    short_timeout = {"30s": "3s"}
    timeout_status = 502

    def command(self, changes):
        replacements = {
            "request_count = 200": "request_count = 0",
            "co_await latency.async_wait(use_awaitable);": ANNOUNCE + ASIO_GATE,
            'path != "/tea"': 'path == "/fail"',
            "context.run();": 'std::cout << "listening on " << acceptor.local_endpoint() << std::endl; context.run();',
            **changes,
        }
        return build("cpp", edited(example("cpp/asio_server.cpp"), replacements), "-std=c++20")
