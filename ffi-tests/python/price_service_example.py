"""Runs the price service in ``examples/`` with four workers, through a change of a price and an outage."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
from recipe_programs import RecipeTest, free_port, poll
from recipe_text import EXAMPLES, edited

from support import PATIENCE, Thread

WORKERS = 4
EXAMPLE = EXAMPLES / "price_service"


class Upstream(ThreadingHTTPServer):
    """Serves `prices`, or fails while that is None. `requests` lists the products that it was asked for."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.prices = {"tea": 350}
        self.requests = []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        product = self.path.rpartition("/")[2]
        prices = self.server.prices
        self.server.requests.append(product)
        if prices is None or product not in prices:
            self.send_error(503 if prices is None else 404)
            return
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % prices[product])


class PriceService(RecipeTest):
    def start(self, upstream):
        # Failures last for an hour, so that the number of requests does not depend on the machine's speed.
        patient = {"HTTPError: 5}": "HTTPError: 3600}", "timeout=2)": f"timeout={PATIENCE})"}
        (self.folder / "prices.py").write_text(edited((EXAMPLE / "prices.py").read_text(), patient))
        port = free_port()
        variables = [
            f"PRICES_UPSTREAM=http://127.0.0.1:{upstream.server_port}",
            "PRICES_STORE=sqlite:prices.db",
            "PRICES_FRESH_FOR=0.2",
            "no_proxy=127.0.0.1",
        ]
        server = ["-m", "gunicorn", "--workers", WORKERS, "--bind", f"127.0.0.1:{port}", "prices:app"]
        workers = self.spawn(["env", *variables, sys.executable, *server]).wait_for_port(port)
        client = httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=PATIENCE, trust_env=False)
        self.addCleanup(client.close)
        return workers, client

    def test_workers_share_prices_invalidations_and_failures(self):
        upstream = Upstream()
        self.addCleanup(upstream.server_close)
        Thread(upstream.serve_forever)
        self.addCleanup(upstream.shutdown)
        workers, client = self.start(upstream)

        def ask(product):
            callers = [Thread(lambda: client.get(f"/prices/{product}")) for _ in range(2 * WORKERS)]
            responses = [caller.result() for caller in callers]
            return {response.json()["cents"] if response.is_success else response.status_code for response in responses}

        self.assertEqual((ask("tea"), ask("milk")), ({350}, {404}))
        upstream.prices = {"tea": 380}
        client.post("/prices/tea/changed").raise_for_status()
        self.assertEqual(ask("tea"), {380})

        def has_failed_to_refresh():
            self.assertEqual(ask("tea"), {380})
            return workers.count("the stale result is served")

        upstream.prices = None
        poll(has_failed_to_refresh, "a failed refresh")
        upstream.requests.clear()
        for _ in range(3):
            self.assertEqual((ask("tea"), ask("coffee")), ({380}, {503}))
        self.assertEqual((upstream.requests.count("tea"), upstream.requests.count("coffee")), (0, 1))

        upstream.prices = {"coffee": 420}
        client.post("/prices/coffee/changed").raise_for_status()
        self.assertEqual(ask("coffee"), {420})

    def test_the_example_upstream_has_the_prices_of_the_guide(self):
        port = free_port()
        self.python("-m", "flask", "--app", EXAMPLE / "upstream.py", "run", "--port", port).wait_for_port(port)
        self.assertEqual(
            httpx.get(f"http://127.0.0.1:{port}/prices/tea", timeout=PATIENCE, trust_env=False).text, "350"
        )
