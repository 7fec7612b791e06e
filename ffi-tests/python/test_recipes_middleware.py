"""Tries to make the applications of docs/http/wsgi-asgi.md lose or repeat an order, under gunicorn and uvicorn."""

import asyncio
import json
import os
import signal
import uuid
from contextlib import closing
from http.client import HTTPConnection
from typing import NamedTuple

import pytest
from recipe_orders import Orders
from recipe_programs import BURST, SHORT_LEASE, RecipeTest
from recipe_text import block_of, edited
from wsgi_servers import Server

from support import PATIENCE, until

KEY = "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"
WITH_SHORT_LEASE = {'keys.db"': f'keys.db", lease={SHORT_LEASE}'}


class Reply(NamedTuple):
    status: int
    problem: str = ""
    is_replayed: bool = False


CREATED = Reply(201)
REPLAYED = Reply(201, is_replayed=True)
IN_PROGRESS = Reply(409, "in-progress")
BLOCKED = Reply(409, "outcome-unknown")


def send(server, item="tea", key=KEY, user="ada", path="/orders"):
    connection = HTTPConnection(server.address, timeout=PATIENCE)
    headers = {"Content-Type": "application/json", "Idempotency-Key": key, "X-API-Key": f"token-of-{user}"}
    connection.request("POST", path, json.dumps({"item": item}), headers)
    return connection


def reply_to(connection):
    with closing(connection):
        response = connection.getresponse()
        response.read()
    headers = response.headers
    return Reply(response.status, headers.get("Onceflight-Problem", ""), "Idempotent-Replayed" in headers)


def post(server, **request):
    return reply_to(send(server, **request))


def final_reply(server):
    """Retries for as long as the first request is in progress, as a client should."""
    until(lambda: post(server) != IN_PROGRESS, "the end of the first request")
    return post(server)


@pytest.mark.nightly
class ServerCases:
    """The tests for both interfaces. A subclass has the `program`, and the `command` of its server."""

    def setUp(self):
        super().setUp()
        self.orders = Orders(self.folder)

    def serve(self, changes=None, flags=()):
        replacements = {
            "sqlite:": f"sqlite:{self.folder}/",
            "orders = []": f"from recipe_orders import Orders\norders = Orders({str(self.folder)!r})",
            **(changes or {}),
        }
        module = f"api_{uuid.uuid4().hex}"
        (self.folder / f"{module}.py").write_text(edited(self.program(), replacements))
        server = Server([*self.command(), *flags, f"{module}:application"])
        self.addCleanup(server.close)
        return server

    def close_gate(self):
        self.orders.gate.touch()
        self.addCleanup(self.open_gate)

    def open_gate(self):
        self.orders.gate.unlink(missing_ok=True)

    def start_slow_order(self, server):
        self.close_gate()
        connection = send(server)
        self.addCleanup(connection.close)
        until(self.orders.items, "the start of the order")
        return connection

    def test_a_second_user_has_separate_keys_and_a_revoked_token_gets_no_replay(self):
        self.assertEqual(post(self.serve()), CREATED)
        server = self.serve({'token-of-ada": "ada"': 'token-of-bob": "bob"'})
        self.assertEqual([post(server, user=user) for user in ("ada", "bob", "bob")], [Reply(401), CREATED, REPLAYED])
        self.assertEqual(self.orders.items(), ["tea"] * 2)

    def test_a_refund_and_a_second_service_can_use_the_key_of_an_order(self):
        shop = self.serve()
        refunds = self.serve({"/orders": "/refunds"})
        warehouse = self.serve({'keys.db"': 'keys.db", secret=b"warehouse secret"'})
        for expected in (CREATED, REPLAYED):
            self.assertEqual([post(shop), post(refunds, path="/refunds"), post(warehouse)], [expected] * 3)
        self.assertEqual(self.orders.items(), ["tea"] * 3)

    def test_a_failure_after_the_order_blocks_its_key(self):
        server = self.serve()
        self.assertEqual([post(server, item="broken") for _ in range(2)], [Reply(500), BLOCKED])
        self.assertEqual(self.orders.items(), ["broken"])

    def test_a_response_that_cannot_be_stored_does_not_repeat_the_order(self):
        server = self.serve({"len(orders)": '"x" * (17 << 20)'})
        self.assertEqual([post(server), final_reply(server)], [CREATED, Reply(409, "response-not-kept")])
        self.assertEqual(self.orders.items(), ["tea"])

    def test_an_order_that_outlasts_its_lease_and_a_retry_runs_once(self):
        second_server = self.serve()
        slow = self.start_slow_order(self.serve(WITH_SHORT_LEASE))
        self.assertEqual(post(second_server), IN_PROGRESS)  # The default `wait` is longer than the short lease.
        self.open_gate()
        self.assertEqual([reply_to(slow), post(second_server)], [CREATED, REPLAYED])
        self.assertEqual(self.orders.items(), ["tea"])

    def test_a_client_that_has_disconnected_gets_the_response_with_its_retry(self):
        server = self.serve()
        self.start_slow_order(server).close()
        retry = send(server)
        self.open_gate()
        self.assertEqual((reply_to(retry), self.orders.items()), (REPLAYED, ["tea"]))

    def test_a_killed_worker_blocks_only_its_own_key(self):
        self.start_slow_order(self.serve(WITH_SHORT_LEASE))
        os.kill(self.orders.first_worker(), signal.SIGKILL)
        self.open_gate()
        server = self.serve()
        self.assertEqual([final_reply(server), post(server, item="milk", key="another")], [BLOCKED, CREATED])
        self.assertEqual(self.orders.items(), ["tea", "milk"])

    def test_a_burst_of_orders_runs_at_the_same_time(self):
        server = self.serve(flags=self.burst_flags)
        self.close_gate()
        keys = [str(uuid.uuid4()) for _ in range(BURST)]
        connections = [send(server, item=key, key=key) for key in keys]
        until(lambda: len(self.orders) == BURST, "the start of every order")
        self.open_gate()
        self.assertEqual([reply_to(connection) for connection in connections], [CREATED] * BURST)
        self.assertEqual([post(server, item=key, key=key) for key in keys], [REPLAYED] * BURST)
        self.assertCountEqual(self.orders.items(), keys)


class Gunicorn(ServerCases, RecipeTest):
    burst_flags = ("--preload", "--workers=2", f"--threads={BURST}")

    def program(self):
        return block_of("http/wsgi-asgi.md", "python", "# api.py")

    def command(self):
        return ["-m", "gunicorn", "--bind", "127.0.0.1:0", "--chdir", str(self.folder)]

    def test_an_order_that_gunicorn_aborts_is_not_repeated(self):
        self.start_slow_order(self.serve(WITH_SHORT_LEASE, flags=["--preload", "--timeout=5"]))
        self.assertEqual((final_reply(self.serve()), self.orders.items()), (BLOCKED, ["tea"]))


class Uvicorn(ServerCases, RecipeTest):
    burst_flags = ()

    def program(self):
        # The gate is on another thread, so that the event loop can notice a disconnect and serve other requests.
        imports = "import asyncio\nfrom concurrent.futures import ThreadPoolExecutor\n"
        on_a_thread = "await asyncio.get_running_loop().run_in_executor(ThreadPoolExecutor(), orders.append, "
        return imports + edited(
            block_of("http/wsgi-asgi.md", "python", "# async_api.py"), {"orders.append(": on_a_thread}
        )

    def command(self):
        return ["-m", "uvicorn", "--port", "0", "--no-access-log", "--app-dir", str(self.folder)]


class WebSockets(RecipeTest):
    def test_only_a_known_user_can_connect(self):
        recipe = {}
        program = block_of("http/wsgi-asgi.md", "python", "# async_api.py")
        exec(edited(program, {"sqlite:": f"sqlite:{self.folder}/"}), recipe)
        sent = []

        async def feed(websocket):
            await websocket.accept()

        async def receive():
            return {"type": "websocket.connect"}

        async def record(message):
            sent.append(message["type"])

        recipe["shop"].router.add_websocket_route("/feed", feed)
        for token in (b"token-of-ada", b"revoked"):
            scope = {"type": "websocket", "path": "/feed", "headers": [(b"x-api-key", token)]}
            asyncio.run(recipe["application"](scope, receive, record))
        self.assertEqual(sent, ["websocket.accept", "websocket.close"])
