"""Tests the AI gateway in ``examples/``, and the ``openai`` package with the deduplicating httpx client."""

import asyncio
import os
import socket
import sys
import threading
import unittest
from contextvars import Context
from pathlib import Path
from unittest import mock

import openai
import uvicorn

import onceflight.httpx
from onceflight.client import wish

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples" / "ai_gateway"))
PATIENCE = 60


class Gateway(unittest.TestCase):
    def serve(self, app):
        listener = socket.create_server(("127.0.0.1", 0))
        server = uvicorn.Server(uvicorn.Config(app, log_level="warning"))
        thread = threading.Thread(target=server.run, args=[[listener]], daemon=True)
        thread.start()
        self.addCleanup(thread.join, PATIENCE)
        self.addCleanup(setattr, server, "should_exit", True)
        return f"http://127.0.0.1:{listener.getsockname()[1]}/v1"

    def model(self):
        """Starts the fake model. Returns its URL and a function that lets it produce more words."""
        import model

        permits = threading.Semaphore(0)
        patch = mock.patch.object(
            model, "wait_for_next_word", lambda: asyncio.to_thread(permits.acquire, timeout=PATIENCE)
        )
        patch.start()
        self.addCleanup(patch.stop)
        return self.serve(model.app), permits.release

    def assert_stream_is_shared(self, client, allow_words):
        def ask(text):
            with wish(reads=True, wait=600):
                return client.chat.completions.create(
                    model="m", messages=[{"role": "user", "content": text}], stream=True
                )

        ada = Context().run(ask, "tea or coffee")  # Ada and Bob are different callers.
        first = next(ada)
        bob = ask("tea or coffee")
        self.assertEqual(next(bob), first)  # The model hasn't produced its second word yet.
        ada.close()
        allow_words(4)
        self.assertEqual(
            [(it.id, it.choices[0].delta.content) for it in bob], [(first.id, "or "), (first.id, "coffee ")]
        )
        self.assertNotEqual([it.id for it in ask("milk")], [first.id])

    def test_the_gateway_streams_one_response_to_all_clients(self):
        url, allow_words = self.model()
        with mock.patch.dict(os.environ, OPENAI_BASE_URL=url, OPENAI_API_KEY="none"):
            import gateway
        with openai.OpenAI(base_url=self.serve(gateway.app), api_key="none", timeout=PATIENCE) as client:
            self.assert_stream_is_shared(client, allow_words)

    def test_openai_over_our_client_sends_one_request(self):
        url, allow_words = self.model()
        with openai.OpenAI(base_url=url, api_key="none", http_client=onceflight.httpx.Client()) as client:
            self.assert_stream_is_shared(client, allow_words)


if __name__ == "__main__":
    unittest.main()
