"""The AI gateway and the dashboard of ``examples/``, the ``openai`` package over our client, and cloudpickle."""

import asyncio
import os
import pickle
import queue
import socket
import sys
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import cloudpickle
import openai
import uvicorn

import onceflight.httpx
from onceflight import Table, dedupe

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
sys.path[:0] = [str(EXAMPLES / "ai_gateway"), str(EXAMPLES / "dashboard")]
PATIENCE = 60


class Examples(unittest.TestCase):
    def serve(self, app):
        listener = socket.create_server(("127.0.0.1", 0))
        server = uvicorn.Server(uvicorn.Config(app, log_level="warning"))
        thread = threading.Thread(target=server.run, args=[[listener]], daemon=True)
        thread.start()
        self.addCleanup(thread.join, PATIENCE)
        self.addCleanup(setattr, server, "should_exit", True)
        return f"http://127.0.0.1:{listener.getsockname()[1]}/v1"

    def model(self):
        """Returns its URL, and what lets it go on after a word."""
        import model

        thoughts = threading.Semaphore(0)
        thinking = mock.patch.object(model, "think", lambda: asyncio.to_thread(thoughts.acquire, timeout=PATIENCE))
        thinking.start()
        self.addCleanup(thinking.stop)
        return self.serve(model.app), thoughts.release

    def two_people_ask(self, client, go_on):
        def ask(text):
            return client.chat.completions.create(model="m", messages=[{"role": "user", "content": text}], stream=True)

        ada = ask("tea or coffee")
        first = next(ada)
        bob = ask("tea or coffee")
        self.assertEqual(next(bob), first)  # the model is still thinking
        ada.close()
        go_on(4)
        self.assertEqual(
            [(it.id, it.choices[0].delta.content) for it in bob], [(first.id, "or "), (first.id, "coffee ")]
        )
        self.assertNotEqual([it.id for it in ask("milk")], [first.id])

    def test_the_gateway_streams_one_answer_to_all(self):
        url, go_on = self.model()
        with mock.patch.dict(os.environ, OPENAI_BASE_URL=url, OPENAI_API_KEY="none"):
            import gateway
        with openai.OpenAI(base_url=self.serve(gateway.app), api_key="none", timeout=PATIENCE) as client:
            self.two_people_ask(client, go_on)

    def test_openai_over_our_client_pays_for_one_answer(self):
        url, go_on = self.model()
        with openai.OpenAI(base_url=url, api_key="none", http_client=onceflight.httpx.Client()) as client:
            self.two_people_ask(client, go_on)

    def folder(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return folder.name

    def test_the_dashboard_never_waits(self):
        store = f"sqlite:{self.folder()}/dashboard.db"
        with mock.patch.dict(os.environ, DASHBOARD_STORE=store, DASHBOARD_FRESH_FOR="0.001"):
            import dashboard
        self.addCleanup(dashboard.table.close)
        rows, browser = queue.Queue(), dashboard.app.test_client()
        with mock.patch.object(dashboard, "query", side_effect=lambda _: rows.get(timeout=PATIENCE)) as query:
            rows.put(1)
            while query.call_count < 2:
                self.assertEqual(browser.get("/sales/north").json["sales"], 1)
            self.assertEqual([browser.get("/sales/north").json["sales"] for _ in range(5)], [1] * 5)
            self.assertEqual(query.call_count, 2)
            for had in (2, 3):
                rows.put(had)
                for renewal in [each for each in threading.enumerate() if each.name == "onceflight-renew"]:
                    renewal.join()
                if had == 2:
                    self.assertEqual(browser.get("/sales/north").json["sales"], 2)

    def test_a_decorated_function_travels_by_cloudpickle(self):
        """As Dask, Ray, Spark and joblib send the functions of a script or a notebook."""
        with Table(f"sqlite:{self.folder()}/once.db") as table:

            @dedupe(table, key=lambda day: day, scope="report")
            def report(day):
                return os.urandom(8)

            self.assertEqual(pickle.loads(cloudpickle.dumps(report))("May"), report("May"))
            pickle.loads(pickle.dumps(table)).close()


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
