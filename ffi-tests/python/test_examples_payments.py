"""Tries to make examples/c/server_microhttpd.c pay twice.

These tests put a gate behind the payment. ffi-tests/c/server_microhttpd_test.py runs the unedited server.
"""

from contextlib import closing
from http.client import HTTPConnection

import pytest
from recipe_builds import build
from recipe_programs import BURST, BURST_KEYS, C_GATE, SHORT_LEASE, RecipeTest, poll
from recipe_text import EXAMPLES, edited, example

from support import PATIENCE, onceflight

PAID = "the bank has paid"
# Each reply is a status and the value of Retry-After.
CREATED = (201, None)
IN_PROGRESS = (409, "1")
BLOCKED = (409, None)
UNAVAILABLE = (503, "1")


def send(server, key="order-7"):
    connection = HTTPConnection(*server.address(), timeout=PATIENCE)
    connection.request("POST", "/payments", "100 cents", {"Idempotency-Key": f'"{key}"'})
    return connection


def reply_to(connection):
    with closing(connection):
        response = connection.getresponse()
        return response.status, response.getheader("Retry-After")


def final_reply(server, key="order-7"):
    """Retries for as long as the server asks for that."""
    poll(lambda: reply_to(send(server, key)) not in (IN_PROGRESS, UNAVAILABLE), "a final response")
    return reply_to(send(server, key))


class Microhttpd(RecipeTest):
    def setUp(self):
        super().setUp()
        self.store_url = f"sqlite:{self.folder}/payments.db"
        self.servers = []

    def serve(self, is_held=False, **options):
        replacements = {
            "options_new();": 'options_new(); onceflight_options_set_lease_ms(options, 1000 * atoi(getenv("LEASE")));',
            "len = snprintf(": f'puts("{PAID}"); fflush(stdout); {C_GATE} len = snprintf(',
        }
        command = build("c", edited(example("c/server_microhttpd.c"), replacements), f"-I{EXAMPLES}/c", "-lmicrohttpd")
        server = self.spawn([*command, "--port", 0, "--store", self.store_url], **options)
        if not is_held:
            server.open_gate()
        self.servers.append(server)
        return server

    def start_payment(self):
        """Returns a server that has paid but not yet stored its receipt, and the client's connection."""
        server = self.serve(is_held=True, lease=SHORT_LEASE)
        connection = send(server)
        self.addCleanup(connection.close)
        return server.wait_for(PAID), connection

    def assert_payments(self, count):
        for server in self.servers:
            server.kill()
        self.assertEqual(sum(server.count(PAID) for server in self.servers), count)

    def test_a_crash_blocks_only_its_own_key_until_that_is_released(self):
        killed, _ = self.start_payment()
        killed.kill()
        restarted = self.serve()
        self.assertEqual([final_reply(restarted), final_reply(restarted, "order-8")], [BLOCKED, CREATED])
        self.assert_payments(2)
        with onceflight.Table(self.store_url) as table:
            table.evict(b"order-7")
        self.assertEqual(final_reply(self.serve()), CREATED)

    @pytest.mark.nightly
    def test_a_paused_server_keeps_its_payment(self):
        self.start_store("redis")  # A paused process could hold SQLite's write lock.
        paused, connection = self.start_payment()
        paused.suspend()
        other = self.serve()
        self.assertEqual(final_reply(other), BLOCKED)
        paused.resume()
        paused.open_gate()
        self.assertEqual([reply_to(connection), final_reply(other)], [CREATED, CREATED])
        self.assert_payments(1)

    @pytest.mark.nightly
    def test_a_slow_payment_outlasts_its_client_and_its_lease(self):
        slow, connection = self.start_payment()
        connection.close()
        other = self.serve()
        self.assertEqual(reply_to(send(other)), IN_PROGRESS)  # The server waits for longer than the short lease.
        slow.open_gate()
        self.assertEqual(final_reply(other), CREATED)
        self.assert_payments(1)

    def test_a_burst_is_paid_at_the_same_time_and_replayed_after_a_restart(self):
        server = self.serve(is_held=True)
        connections = [send(server, key) for key in BURST_KEYS]
        server.wait_for(PAID, BURST).open_gate()
        self.assertEqual({reply_to(connection) for connection in connections}, {CREATED})
        server.kill()
        restarted = self.serve()
        self.assertEqual({reply_to(send(restarted, key)) for key in BURST_KEYS}, {CREATED})
        self.assert_payments(BURST)

    @pytest.mark.nightly
    def test_a_receipt_is_stored_after_a_long_outage(self):
        self.start_store("postgres")
        server, connection = self.start_payment()
        with self.long_outage():
            server.open_gate()
            self.assertEqual([reply_to(connection), reply_to(send(server, "order-8"))], [CREATED, UNAVAILABLE])
        other = self.serve()
        poll(lambda: reply_to(send(other)) == CREATED, "the stored receipt")
        self.assertEqual(final_reply(server, "order-8"), CREATED)
        self.assert_payments(2)
