"""Tests that the HTTP clients honour the settings and the wrappers of the clients that they replace."""

import gzip
import os
import pickle
import socket
import threading
import unittest
from contextlib import nullcontext
from itertools import product
from unittest import mock

import requests
import urllib3
from client_cases import PATIENCE, Server
from http_clients import KEYED, LONG
from httpx_library import httpx, once_httpx

import onceflight.requests
from onceflight.client import Coalesce, known, wish


class Settings(unittest.TestCase):
    def setUp(self):
        self.server, self.proxy = Server(), Server()
        for each in (self.server, self.proxy):
            self.addCleanup(each.server_close)
            self.addCleanup(each.shutdown)
            each.respond(200, b"straight" if each is self.server else b"by the proxy")

    def test_environment_proxies_are_used(self):
        with mock.patch.dict(os.environ, {"http_proxy": self.proxy.url, "no_proxy": "", "NO_PROXY": ""}):
            clients = [
                httpx.Client(transport=once_httpx.Transport()),
                once_httpx.Client(),
                onceflight.requests.Session(),
            ]
            for client in clients:
                self.proxy.respond(200, b"by the proxy")
                self.assertEqual(client.get(self.server.url).content, b"by the proxy")
                client.close()
            direct = once_httpx.Client(trust_env=False)
            self.assertEqual(direct.get(self.server.url).content, b"straight")

    def test_proxy_and_mount_arguments_are_used(self):
        mounted = httpx.MockTransport(lambda request: httpx.Response(200, text="mounted"))
        with once_httpx.Client(proxy=self.proxy.url, mounts={"all://shop.example": mounted}) as client:
            self.assertEqual(client.get(self.server.url).content, b"by the proxy")
            self.assertEqual(client.get("http://shop.example").text, "mounted")
        transport = once_httpx.Transport(trust_env=False, limits=httpx.Limits(max_connections=1))
        self.assertEqual(httpx.Client(transport=transport).get(self.server.url).content, b"straight")
        with self.assertRaisesRegex(TypeError, "verify"):
            once_httpx.Transport(transport=mounted, verify=False)

    def test_proxy_error_counts_as_possibly_sent(self):
        """A proxy may have forwarded the request before its connection broke, so a retry could pay twice."""
        session = onceflight.requests.Session(Coalesce(at_most_once=True))
        session.trust_env = False
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))  # The socket doesn't listen, so connections are refused.
            for was_sent in (True, False):
                self.proxy.queued[:] = [(0, b"", {})]
                proxy = self.proxy.url if was_sent else f"http://127.0.0.1:{closed.getsockname()[1]}"
                with self.assertRaises(requests.exceptions.ProxyError) as caught, wish(retry_for=0.1):
                    session.post(self.server.url, headers=KEYED, proxies={"http": proxy}, timeout=PATIENCE)
                self.assertEqual(known(caught.exception).sent, was_sent)
        self.assertEqual(len(self.proxy.received), 1)

    def test_urllib3_timeouts_apply(self):
        sessions = [onceflight.requests.Session(Coalesce(within=within)) for within in (None, PATIENCE)]
        self.server.respond()
        for total in (PATIENCE, 0.1):
            for session in sessions:
                session.trust_env = False
                with self.assertRaises(requests.Timeout) if total < 1 else nullcontext():
                    session.get(self.server.url, timeout=urllib3.Timeout(total=total))
        for session in sessions:
            self.server.respond()
            with self.assertRaises(ValueError):
                session.get(self.server.url, timeout=(1, 2, 3))

    def test_pickled_session_keeps_its_options(self):
        session = onceflight.requests.Session(Coalesce(ttl=LONG, at_most_once=True))
        copied = pickle.loads(pickle.dumps(session)).get_adapter("http://").coalesce
        self.assertEqual((copied.ttl, copied.at_most_once), (LONG, True))


class Wrappers(unittest.TestCase):
    """Mocking and logging libraries replace or wrap ``HTTPAdapter.send``."""

    def test_the_caller_gets_the_wrappers_response_and_a_follower_its_content(self):
        server, send, seen = Server(), requests.adapters.HTTPAdapter.send, []
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)

        def logged(*arguments, **extra):
            response = send(*arguments, **extra)
            seen.append((response, response.text if reads else None, threading.get_ident(), extra["stream"]))
            return response

        for reads, stream in product((True, False), repeat=2):
            session = onceflight.requests.Session(Coalesce(mutation_ttl=LONG))
            self.addCleanup(session.close)
            server.respond(201, gzip.compress(page := os.urandom(100_000).hex().encode()), content_encoding="gzip")
            with mock.patch.object(requests.adapters.HTTPAdapter, "send", logged):
                first = session.post(server.url, stream=stream, timeout=PATIENCE)
                self.assertEqual(first.content, page)
                self.assertEqual(session.post(server.url, timeout=PATIENCE).content, page)
            self.assertEqual(seen.pop(), (first, page.decode() if reads else None, threading.get_ident(), stream))
