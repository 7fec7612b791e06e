"""Tests the webhook guide's program under gunicorn."""

import http.client
import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from recipe_programs import BURST_KEYS, SHORT_LEASE, RecipeTest, free_port, poll
from recipe_text import block_of

from support import PATIENCE

pytestmark = pytest.mark.nightly

THREADS = 4
HANDLER = """
def handle(event):
    return work(event["id"])
"""


def send(port, event_id):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    connection.request("POST", "/webhooks", json.dumps({"id": event_id}), {"Content-Type": "application/json"})
    return connection


def deliver(port, event_id):
    with closing(send(port, event_id)) as connection:
        return connection.getresponse().status


class Webhooks(RecipeTest):
    def serve(self):
        port = free_port()
        server = self.python("-m", "gunicorn", "--threads", THREADS, "--bind", f"127.0.0.1:{port}", "billing:app")
        return server.wait_for_port(port), port

    def install_webhook(self, lease=None):
        self.install("billing", self.configured(block_of("stores/webhooks.md", "python"), lease=lease) + HANDLER)

    def test_burst_beside_slow_events_is_not_rejected(self):
        self.install_webhook()
        _, port = self.serve()
        for name in ("slow", "slower"):
            self.work.hold(name)
            self.addCleanup(send(port, name).close)
            self.until_recorded("began", name)
        with ThreadPoolExecutor(2 * THREADS) as sender:
            for _ in range(2):
                self.assertEqual(set(sender.map(lambda name: deliver(port, name), BURST_KEYS)), {200})
        for name in BURST_KEYS:
            self.assert_runs(name)

    def test_slow_event_outlasts_its_sender_and_its_lease(self):
        self.install_webhook(SHORT_LEASE)
        _, port = self.serve()
        _, other_port = self.serve()
        self.work.hold("slow")
        with closing(send(port, "slow")):
            self.until_recorded("began", "slow")
        time.sleep(SHORT_LEASE + 1)  # No event shows that the lease would have expired without its heartbeat.
        self.assertEqual([deliver(port, "slow"), deliver(other_port, "slow")], [503, 503])
        self.work.release("slow")
        poll(lambda: deliver(other_port, "slow") == 200, "the acknowledgement")
        self.assert_runs("slow")

    def test_event_of_a_killed_server_is_acknowledged_only_when_handled(self):
        self.install_webhook(SHORT_LEASE)
        server, port = self.serve()
        _, other_port = self.serve()
        self.work.hold("lost")
        with closing(send(port, "lost")):
            self.until_recorded("began", "lost")
            server.kill()
        self.work.release("lost")
        poll(lambda: deliver(other_port, "lost") == 200, "the acknowledgement")
        self.assert_runs("lost", began=2)

    def test_events_are_handled_once_across_a_long_outage_and_a_restart(self):
        self.start_store("postgres")
        self.install_webhook()
        server, port = self.serve()
        self.assertEqual(deliver(port, "before"), 200)
        with self.long_outage():
            self.assertEqual(deliver(port, "during"), 503)
            server.wait_for("rejected event during")
        poll(lambda: deliver(port, "during") == 200, "the acknowledgement")
        server.kill()
        _, port = self.serve()
        for name in ("before", "during"):
            self.assertEqual(deliver(port, name), 200)
            self.assert_runs(name)
