"""Tests that ``onceflight.httpx`` and ``onceflight.httpx2`` work separately and in one program."""

import asyncio
import sys
import unittest
from itertools import permutations

import httpx
import httpx2

import onceflight.httpx
import onceflight.httpx2
from onceflight.client import Coalesce, Options, wish

from support import PATIENCE, python

URL = "http://127.0.0.1/"  # Only mock transports receive the requests.
LIBRARIES = [(httpx, onceflight.httpx), (httpx2, onceflight.httpx2)]

ALONE = """
import sys
sys.modules["httpx{missing}"] = sys.modules["httpcore{missing}"] = None
from httpx{installed} import MockTransport, Response
from onceflight.httpx{installed} import Client
assert Client(transport=MockTransport(lambda _: Response(201))).post("{url}").status_code == 201
"""


class Libraries(unittest.TestCase):
    def test_each_module_works_without_the_other_library(self):
        for installed, missing in permutations(("", "2")):
            process = python("-c", ALONE.format(installed=installed, missing=missing, url=URL), program=sys.executable)
            _, output = process.communicate(timeout=PATIENCE)
            self.assertEqual(process.returncode, 0, output)

    def test_modules_have_the_same_names(self):
        self.assertEqual(onceflight.httpx.__all__, onceflight.httpx2.__all__)
        for _, module in LIBRARIES:
            self.assertEqual((module.Coalesce, module.Options), (Coalesce, Options))

    def test_shared_response_has_the_class_of_its_callers_library(self):
        coalesce = Coalesce(ttl=3600)
        for library, module in LIBRARIES:
            api = library.MockTransport(lambda _: library.Response(200, text=library.__name__))
            with module.Client(coalesce=coalesce, transport=api) as client, wish(key="rates"):
                response = client.get(URL)
            self.assertEqual((type(response), response.text), (library.Response, "httpx"))

    def test_transport_in_the_other_librarys_client_names_the_right_module(self):
        for (library, right), (other, wrong) in permutations(LIBRARIES):
            api = other.MockTransport(lambda _: self.fail("the request was sent"))
            with self.assertRaisesRegex(TypeError, f"from {right.__name__}$"):
                library.Client(transport=wrong.Transport(transport=api)).post(URL)
            with self.assertRaisesRegex(TypeError, f"from {right.__name__}$"):
                asyncio.run(library.AsyncClient(transport=wrong.AsyncTransport(transport=api)).post(URL))
