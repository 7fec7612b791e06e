"""Sends the same requests, each with a new key, to an ASGI application with and without onceflight."""

import tempfile
import unittest
from pathlib import Path

import pytest
import telemetry
from asgi_host import FastApiShop, StarletteShop

import onceflight.asgi
import onceflight.fastapi
import onceflight.starlette

import support  # noqa: F401 # This puts the package on the path.


class Comparisons:
    """``protected_shops`` yields the variants that must behave like the plain shop."""

    shop_class = None

    def shop(self, *protection, **options):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        shop = self.shop_class(Path(folder.name, "shop.db"), *protection, **options)
        self.addCleanup(shop.engine.dispose)
        return shop

    def observe(self, shop):
        return [shop.send(method, path, **options) for method, path, options in shop.requests]

    def without_known_differences(self, observed):
        return observed

    def test_responses_rows_and_hooks_are_the_same(self):
        plain = self.observe(self.shop())
        self.assertIn("tea for grace", plain[-1].rows)
        self.assertIn(("receipt.html", "template"), [observed.template for observed in plain])
        for name, shop in self.protected_shops():
            for request, expected, actual in zip(shop.requests, plain, self.observe(shop)):
                with self.subTest(name, request=str(request)[:80]):
                    self.assertEqual(self.without_known_differences(actual), self.without_known_differences(expected))
            self.assert_replays(shop)

    def assert_replays(self, shop):
        """Shows that onceflight was active."""
        headers = {"Idempotency-Key": "repeated", "Authorization": "ada"}
        responses = [shop.client.post("/orders/7", headers=headers, json={"what": "tea"}) for _ in range(2)]
        self.assertEqual([response.headers.get("idempotent-replayed") for response in responses], [None, "true"])

    @pytest.mark.nightly
    def test_sentry_gets_the_same_reports(self):
        import sentry_sdk

        def reports_of(shop):
            shop.identify = lambda customer: sentry_sdk.set_user({"id": customer})
            with telemetry.sentry() as reports:
                self.observe(shop)
                return reports.errors(), reports.requests()

        with telemetry.sentry():  # Sentry patches only the routes that are created after its first start.
            pass
        errors, requests = reports_of(self.shop())
        self.assertIn(("ZeroDivisionError", "/orders/{number}", "ada"), errors)
        self.assertIn(("/orders/{number}", "ok"), requests)
        for name, shop in self.protected_shops():
            with self.subTest(name):
                self.assertEqual(reports_of(shop), (errors, requests))
                with telemetry.sentry():
                    self.assert_replays(shop)

    @pytest.mark.nightly
    def test_opentelemetry_gets_the_same_spans(self):
        def spans_of(shop):
            traces = telemetry.Traces()
            with shop.instrumented(traces):
                self.observe(shop)
            # onceflight reads the request earlier, and may send the response in fewer messages.
            messages = ("http receive", "http send", "response is sent")
            return sorted((span for span in traces.spans() if not span[0].endswith(messages)), key=repr)

        plain = spans_of(self.shop())
        self.assertIn(("POST /orders/{number}", None, "ERROR", ["exception"]), plain)
        for name, shop in self.protected_shops():
            with self.subTest(name):
                self.assertEqual(spans_of(shop), plain)


class Once(Comparisons):
    module = None

    def protected_shops(self):
        for options in ({}, {"lock": lambda **_: "orders", "repeatable": True}):
            yield (
                f"once with {list(options)}",
                self.shop(self.module.once(**options), (self.module.IdempotencyMiddleware, {})),
            )

    def without_known_differences(self, observed):
        if observed.exception is ZeroDivisionError:  # `@once` sends its own response to an unhandled exception.
            hooks = [hook for hook in observed.hooks if hook != ("response is sent",)]
            return observed._replace(headers={}, body=b"", hooks=hooks)
        observed.headers.pop("vary", None)  # `@once` reads the session, which then adds `Vary: Cookie`.
        return observed


class Middleware(Comparisons):
    def protected_shops(self):
        yield "middleware", self.shop(middleware=(onceflight.asgi.Idempotency, {"url": "memory:"}))


class OnceInFastApi(Once, unittest.TestCase):
    shop_class, module = FastApiShop, onceflight.fastapi


class OnceInStarlette(Once, unittest.TestCase):
    shop_class, module = StarletteShop, onceflight.starlette


class MiddlewareInFastApi(Middleware, unittest.TestCase):
    shop_class = FastApiShop


class MiddlewareInStarlette(Middleware, unittest.TestCase):
    shop_class = StarletteShop
