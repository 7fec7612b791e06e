"""Records of `onceflight run` and of the proxy. ONCEFLIGHT_PROGRAM names the program."""

from __future__ import annotations

import getpass
import http.client
import json
import os
import re
import signal
import sqlite3
import subprocess
import threading
import unittest
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from fixtures import Sqlite

PATIENCE = 120
OUTPUT = r"printf 'out \377\n'; printf 'err\n' >&2; exit ${CODE:-9}"
ADA, BOB = {"Authorization": "Bearer ada"}, {"Authorization": "Bearer bob"}
API_KEY = {"X-API-Key": "ada"}
LOGIN = {"Cookie": "sid=ada"}
CART = {"Cookie": "cart=ada"}
SESSION = ["--caller-cookie", "sid"]
MISSING_COMMAND = "/no/such/command"
NOT_FOUND = 127
RANDOM_KEYS = ["6f1c0a5293be4d07a1c40e5b7d28f936", "6F1C0A5293BE4D07A1C40E5B7D28F937", "01KEJ3V9QZ7M2X4TGH8RWD5NPA"]
"""Two UUIDs without hyphens, and a ULID."""
RANDOM_KEY_SENDERS = [([], ADA), ([], LOGIN), ([], {}), (SESSION, {"Cookie": "sid=bob; theme=dark"})]
"""The proxy's flags and the caller's headers for each order with one of those keys."""
GATEWAY_USER = "X-Forwarded-User"
THROUGH_A_GATEWAY = {"16": {}, "17": {"Authorization": "Bearer gateway"}}
"""Maps each key to the credentials that the gateway sends for all of its users."""
MARKER_SCOPE = b"\0onceflight: formats"


def uuid(number: int) -> str:
    return f"6f1c0a52-93be-4d07-a1c4-{number:012}"


def start(store: Sqlite, command: str, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ONCEFLIGHT_")}
    return subprocess.Popen(
        [os.environ["ONCEFLIGHT_PROGRAM"], command, "--store", store.url, *arguments],
        env={**environment, "XDG_STATE_HOME": store.directory.name, **variables},
        cwd="/",
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )


def call(store: Sqlite, command: str, *arguments: str, **variables: str) -> tuple[int, bytes, bytes]:
    with start(store, command, *arguments, **variables) as process:
        output = process.communicate(timeout=PATIENCE)
    return process.returncode, *output


class Backend(BaseHTTPRequestHandler):
    """Responds with the status that the request asks for, and names the release that executed it."""

    server: Any

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["X-Status"] == "never":
            self.server.has_request.set()
            self.rfile.read()
            return
        self.send_response(int(self.headers["X-Status"]))
        self.send_header("Content-Length", "3")
        if self.path == "/login":
            self.send_header("Set-Cookie", "sid=first")
        self.end_headers()
        self.wfile.write(self.server.label)

    def log_message(self, *_: object) -> None:
        pass


class Proxy(NamedTuple):
    address: str
    backend: Any

    def send(self, key: str, caller: dict[str, str], status: object, path: str) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self.address, timeout=PATIENCE)
        headers = {"Host": "shop.example", "Idempotency-Key": key, "X-Status": str(status), **caller}
        connection.request("POST", path, b"one tea", headers)
        return connection

    def order(self, key: str, caller: dict[str, str], status: int = 201) -> str:
        """Returns the status, and the body or the name of the problem."""
        with closing(self.send(key, caller, status, "/orders")) as connection:
            response = connection.getresponse()
            body = response.read().decode()
        problems = [name for name in ("carried-out", "outcome-unknown") if name in body]
        return f"{response.status} {problems[0] if problems else body}"


@contextmanager
def proxy(store: Sqlite, label: bytes, *flags: str) -> Iterator[Proxy]:
    """Runs a proxy, and then kills it."""
    backend: Any = ThreadingHTTPServer(("127.0.0.1", 0), Backend)
    backend.label, backend.has_request = label, threading.Event()
    threading.Thread(target=backend.serve_forever, args=[0.01], daemon=True).start()
    addresses = ["--listen", "127.0.0.1:0", "--backend", f"http://127.0.0.1:{backend.server_port}"]
    with backend, start(store, "proxy", *addresses, *flags) as process:
        try:
            assert process.stdout
            yield Proxy(process.stdout.readline().split()[-1].decode(), backend)
        finally:
            process.kill()
            backend.shutdown()


def write_jobs(store: Sqlite) -> None:
    assert call(store, "run", "--key", "succeeded", "--", "sh", "-c", OUTPUT, CODE="0")[0] == 0
    assert call(store, "run", "--key", "failed", "--", "sh", "-c", OUTPUT, CODE="3")[0] == 3
    assert call(store, "run", "--ttl", "1d", "--", "sh", "-c", OUTPUT, CODE="4")[0] == 4
    for flags in (["--key", "lost"], ["--key", "lost once", "--at-most-once"]):
        with start(store, "run", *flags, "--", "sh", "-c", "echo $$; exec sleep 600") as process:
            assert process.stdout
            job = int(process.stdout.readline())
            process.kill()
            process.wait()
            with suppress(ProcessLookupError):
                os.kill(job, signal.SIGKILL)


def write_last_runs(store: Sqlite) -> None:
    assert call(store, "run", "--key", "uncached", "--ttl", "0", "--", "sh", "-c", OUTPUT, CODE="6")[0] == 6
    assert call(store, "run", "--key", "unstarted", "--", MISSING_COMMAND)[0] == NOT_FOUND
    assert call(store, "run", "--key", "restored", "--", "sh", "-c", OUTPUT, CODE="7")[0] == 7
    assert call(store, "run", "--key", "restored", "--anew", "--", MISSING_COMMAND)[0] == NOT_FOUND


def write_orders(store: Sqlite) -> str:
    """Returns the client ID cookie that the proxy issued."""
    with proxy(store, b"old") as old:
        callers = [ADA, {"Cookie": "sid=ada"}, {}]
        for number, caller in enumerate(callers):
            assert old.order(uuid(number), caller) == old.order("7", caller) == "201 old"
    with proxy(store, b"old", *SESSION) as old:
        assert old.order("8", {"Cookie": "sid=ada; theme=dark"}) == "201 old"
        with closing(old.send("login", {}, 200, "/login")) as connection:
            cookies = connection.getresponse().headers.get_all("Set-Cookie") or []
        client_id = next(it.partition(";")[0] for it in cookies if re.match("onceflight(?!-first-)", it))
        assert old.order("9", {"Cookie": f"sid=first; {client_id}"}) == "201 old"
    return client_id


def write_failed_orders(store: Sqlite) -> None:
    with proxy(store, b"old", "--take-over") as old:
        # Bob retries a UUID that failed for Ada, so the record has Ada's fingerprint and Bob's response.
        assert old.order(uuid(3), ADA, 502) == "502 old"
        assert old.order(uuid(3), BOB) == "201 old"
    with proxy(store, b"old", "--at-most-once") as old:
        connection = old.send(uuid(4), ADA, "never", "/orders")
        assert old.backend.has_request.wait(PATIENCE)
    connection.close()


def write_orders_with_api_key(store: Sqlite) -> None:
    with proxy(store, b"old") as old:
        assert old.order(uuid(5), API_KEY) == old.order("10", API_KEY) == "201 old"
        assert old.order(uuid(6), {**API_KEY, **ADA}) == old.order("11", {**API_KEY, **ADA}) == "201 old"


def write_orders_of_guests(store: Sqlite) -> None:
    with proxy(store, b"old", *SESSION) as old:
        assert old.order(uuid(7), CART) == old.order("12", CART) == "201 old"
        assert old.order(uuid(8), {**API_KEY, **CART}) == old.order("13", {**API_KEY, **CART}) == "201 old"


def write_orders_with_old_names(store: Sqlite) -> None:
    with proxy(store, b"old", "--old-names") as old:
        assert old.order(uuid(9), ADA) == old.order("14", ADA) == "201 old"
    with proxy(store, b"old", "--old-names", *SESSION) as old:
        assert old.order(uuid(10), LOGIN) == old.order("15", LOGIN) == "201 old"


def write_orders_with_random_keys(store: Sqlite) -> None:
    for number, (flags, caller) in enumerate(RANDOM_KEY_SENDERS):
        with proxy(store, b"#%02d" % number, *flags) as old:
            for key in RANDOM_KEYS:
                assert old.order(key, caller) == f"201 #{number:02}"


def write_orders_through_a_gateway(store: Sqlite) -> None:
    with proxy(store, b"old") as old:
        for key, credentials in THROUGH_A_GATEWAY.items():
            assert old.order(key, {**credentials, GATEWAY_USER: "ada"}) == "201 old"


def markers(store: Sqlite) -> list[tuple[bytes, bytes]]:
    """Returns the ID and the key of the record which says that the store was empty at its first request."""
    with closing(sqlite3.connect(store.path)) as database:
        return database.execute("SELECT id, key FROM onceflight_records WHERE scope = ?", [MARKER_SCOPE]).fetchall()


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        client_id = write_orders(store)
        write_failed_orders(store)
        if release not in ("d6d4f8b", "5f91736", "182a19c", "82f168f"):
            write_orders_with_api_key(store)
            if release != "30fc792":
                write_orders_of_guests(store)
        if release == "4992602":
            write_orders_with_old_names(store)
        if release == "9efe570":
            write_orders_with_random_keys(store)
            assert markers(store)
        if release == "d346592":
            write_orders_through_a_gateway(store)
        store.save(f"{release}/proxy", client_id=client_id)
    if release != "d6d4f8b":  # It had no command `run`.
        with closing(Sqlite()) as store:
            write_jobs(store)
            if release != "5f91736":
                assert (
                    call(store, "run", "--key", "uncaptured", "--no-capture", "--", "sh", "-c", OUTPUT, CODE="5")[0]
                    == 5
                )
            if release not in ("5f91736", "182a19c"):
                write_last_runs(store)
            store.save(f"{release}/jobs", user=getpass.getuser())


class Case(unittest.TestCase):
    fixture: str

    def setUp(self) -> None:
        self.store = Sqlite()
        self.addCleanup(self.store.close)
        self.notes = self.store.load(self.fixture)


class Jobs(Case):
    fixture = "5f91736/jobs"

    def job(self, *flags: str) -> tuple[int, bytes, bytes]:
        """A job that is executed exits with 9."""
        return call(self.store, "run", *flags, "--", "sh", "-c", OUTPUT)

    def test_result_is_replayed(self) -> None:
        for key, expected in [("succeeded", 0), ("failed", 3)]:
            code, output, errors = self.job("--key", key, "--ttl", "36500d")
            self.assertEqual((code, output), (expected, b"out \xff\n"))
            self.assertIn(b"err", errors.splitlines())

    def test_job_without_key_is_found_by_its_command_line(self) -> None:
        if getpass.getuser() != self.notes["user"]:
            self.skipTest("the name of the user is part of the key")
        self.assertEqual(self.job("--ttl", "1d")[0], 4)

    def test_stored_failure_can_be_retried(self) -> None:
        self.assertEqual(self.job("--key", "failed", "--retry-failed")[0], 9)

    def test_lost_job_is_taken_over(self) -> None:
        self.assertEqual(self.job("--key", "lost")[0], 9)

    def test_lost_at_most_once_job_is_not_repeated(self) -> None:
        self.assertEqual(self.job("--key", "lost once", "--at-most-once")[0], 122)

    def test_inspect_shows_stored_output(self) -> None:
        self.assertEqual(call(self.store, "inspect", "--key", "failed", "--response")[1], b"out \xff\n")


class JobsOf182a19c(Jobs):
    """That release added the command line, the end of the run, and whether the output was captured."""

    fixture = "182a19c/jobs"

    def test_uncaptured_job_replays_its_exit_code(self) -> None:
        self.assertEqual(self.job("--key", "uncaptured", "--ttl", "36500d", "--no-capture")[:2], (5, b""))

    def test_jobs_are_listed(self) -> None:
        jobs = json.loads(call(self.store, "inspect", "--json")[1])
        exit_codes = {job["key"]: job["exit_code"] for job in jobs}
        self.assertEqual([exit_codes[key] for key in ("succeeded", "failed", "uncaptured")], [0, 3, 5])


class JobsOf82f168f(JobsOf182a19c):
    """That release added a record of each job's last run, and marks a result that was restored."""

    fixture = "82f168f/jobs"

    def test_last_runs_are_listed(self) -> None:
        jobs = json.loads(call(self.store, "inspect", "--json")[1])
        outcomes = {job["key"]: (job["state"], job["exit_code"]) for job in jobs}
        self.assertEqual(outcomes["uncached"], ("completed", 6))
        self.assertEqual(outcomes["unstarted"], ("cancelled", NOT_FOUND))

    def test_restored_result_is_replayed(self) -> None:
        self.assertEqual(self.job("--key", "restored", "--ttl", "36500d")[:2], (7, b"out \xff\n"))


class JobsOf30fc792(JobsOf82f168f):
    fixture = "30fc792/jobs"


class JobsOf181e1ff(JobsOf82f168f):
    fixture = "181e1ff/jobs"


class JobsOfCcb6520(JobsOf82f168f):
    fixture = "ccb6520/jobs"


class JobsOf0de1563(JobsOf82f168f):
    fixture = "0de1563/jobs"


class JobsOf5436e1c(JobsOf82f168f):
    fixture = "5436e1c/jobs"


class JobsOfC19d0c5(JobsOf82f168f):
    fixture = "c19d0c5/jobs"


class JobsOf9e3ecfd(JobsOf82f168f):
    fixture = "9e3ecfd/jobs"


class JobsOfA46b73a(JobsOf82f168f):
    fixture = "a46b73a/jobs"


class JobsOf4992602(JobsOf82f168f):
    fixture = "4992602/jobs"


class JobsOf9efe570(JobsOf82f168f):
    fixture = "9efe570/jobs"


class JobsOfD346592(JobsOf82f168f):
    fixture = "d346592/jobs"


class Orders(Case):
    fixture, has_notes = "5f91736/proxy", True

    def test_uuid_is_replayed_to_its_caller_alone(self) -> None:
        with proxy(self.store, b"new") as new:
            for number, caller in enumerate([ADA, {"Cookie": "sid=ada"}, {}]):
                self.assertEqual(new.order(uuid(number), caller), "201 old")
                self.assertEqual(new.order(uuid(number).upper(), caller), "201 old")
                self.assertEqual(new.order(uuid(number), BOB), "409 carried-out")

    def test_retried_uuid_is_replayed_to_the_caller_that_succeeded(self) -> None:
        with proxy(self.store, b"new") as new:
            self.assertEqual(new.order(uuid(3), BOB), "201 old")
            self.assertEqual(new.order(uuid(3), ADA), "409 carried-out")

    def test_other_keys_belong_to_their_callers(self) -> None:
        with proxy(self.store, b"new") as new:
            for caller in [ADA, {"Cookie": "sid=ada"}, {}]:
                self.assertEqual(new.order("7", caller), "201 old")
            for caller in [BOB, {"Cookie": "sid=bob"}]:
                self.assertEqual(new.order("7", caller), "201 new")

    def test_key_is_found_by_caller_cookie_or_client_id(self) -> None:
        with proxy(self.store, b"new", *SESSION) as new:
            self.assertEqual(new.order("8", {"Cookie": "sid=ada; theme=light"}), "201 old")
            self.assertEqual(new.order("9", {"Cookie": f"sid=first; {self.notes['client_id']}"}), "201 old")
            self.assertEqual(new.order("9", {"Cookie": "sid=first"}), "201 new")

    def test_lost_request_is_listed_and_not_repeated(self) -> None:
        _, listing, _ = call(self.store, "inspect", "--unknown")
        [line] = [line for line in listing.decode().splitlines() if uuid(4) in line]
        self.assertEqual("shop.example/orders" in line, self.has_notes, line)
        with proxy(self.store, b"new", "--at-most-once") as new:
            self.assertEqual(new.order(uuid(4), ADA), "409 outcome-unknown")


class OrdersOf182a19c(Orders):
    fixture = "182a19c/proxy"


class OrdersOf82f168f(Orders):
    fixture = "82f168f/proxy"


class OrdersOf30fc792(Orders):
    fixture = "30fc792/proxy"

    def test_order_with_an_api_key_is_replayed(self) -> None:
        with proxy(self.store, b"new") as new:
            for key in (uuid(5), "10"):
                self.assertEqual(new.order(key, API_KEY), "201 old")
            for key in (uuid(6), "11"):
                self.assertEqual(new.order(key, {**API_KEY, **ADA}), "201 old")

    def test_order_without_a_credentials_mark_is_not_executed_for_other_callers(self) -> None:
        """That release stored nothing about the API key, so its record can't tell these callers from the first."""
        with proxy(self.store, b"new") as new:
            for key in (uuid(5), "10"):
                for caller in ({"X-API-Key": "bob"}, {}):
                    self.assertEqual(new.order(key, caller), "201 old")
            self.assertEqual(new.order(uuid(5), {**API_KEY, "Cookie": "sid=bob"}), "409 carried-out")


class OrdersOf181e1ff(Orders):
    """That release marked a response with the request's credential headers, but not with its cookies."""

    fixture = "181e1ff/proxy"

    def test_order_with_an_api_key_is_replayed_to_that_key_alone(self) -> None:
        with proxy(self.store, b"new") as new:
            for key in (uuid(5), "10"):
                self.assertEqual(new.order(key, API_KEY), "201 old")
                for caller in ({"X-API-Key": "bob"}, {}):
                    self.assertEqual(new.order(key, caller), "409 carried-out")

    def test_order_of_a_guest_is_replayed(self) -> None:
        with proxy(self.store, b"new", *SESSION) as new:
            for key in (uuid(7), "12"):
                self.assertEqual(new.order(key, CART), "201 old")
            for key in (uuid(8), "13"):
                self.assertEqual(new.order(key, {**API_KEY, **CART}), "201 old")
                self.assertEqual(new.order(key, CART), "409 carried-out")


class OrdersOfCcb6520(OrdersOf181e1ff):
    """That release marked a guest's response with the request's cookies."""

    fixture = "ccb6520/proxy"

    def test_order_of_a_guest_is_not_replayed_to_another_guest(self) -> None:
        with proxy(self.store, b"new", *SESSION) as new:
            for key in (uuid(7), "12"):
                self.assertEqual(new.order(key, {"Cookie": "cart=bob"}), "409 carried-out")


class OrdersOf0de1563(OrdersOfCcb6520):
    fixture = "0de1563/proxy"


class OrdersOf5436e1c(OrdersOfCcb6520):
    fixture = "5436e1c/proxy"


class OrdersOfC19d0c5(OrdersOfCcb6520):
    fixture = "c19d0c5/proxy"


class OrdersOf9e3ecfd(OrdersOfCcb6520):
    fixture = "9e3ecfd/proxy"


class OrdersOfA46b73a(OrdersOfCcb6520):
    fixture = "a46b73a/proxy"


class OrdersOf4992602(OrdersOfCcb6520):
    """That release was the last to store a copy of a UUID's record, and to have the flag `--old-names`."""

    fixture = "4992602/proxy"

    def test_evicted_uuid_is_free_despite_its_copy(self) -> None:
        with proxy(self.store, b"new", "--at-most-once") as new:
            # The first copy is completed, and a crash has left the second in progress.
            for key in (uuid(0), uuid(4)):
                self.assertEqual(call(self.store, "evict", "--url", "http://shop.example/orders", "--key", key)[0], 0)
                self.assertEqual(new.order(key, ADA), "201 new")

    def test_order_with_an_old_name_is_replayed(self) -> None:
        with proxy(self.store, b"new") as new:
            for key in (uuid(9), "14"):
                self.assertEqual(new.order(key, ADA), "201 old")
        with proxy(self.store, b"new", *SESSION) as new:
            for key in (uuid(10), "15"):
                self.assertEqual(new.order(key, LOGIN), "201 old")


class OrdersOf9efe570(OrdersOfCcb6520):
    """That release marked a new store, and named hex UUIDs and ULIDs like any key that isn't unique."""

    fixture = "9efe570/proxy"

    def test_new_store_gets_the_same_marker(self) -> None:
        with closing(Sqlite()) as store:
            # With this flag, the proxy writes the marker before it listens.
            with proxy(store, b"new", *SESSION) as new:
                self.assertEqual(new.order("7", LOGIN), "201 new")
            self.assertEqual(markers(store), markers(self.store))

    def test_each_caller_of_a_random_key_receives_its_own_response(self) -> None:
        for number, (flags, caller) in enumerate(RANDOM_KEY_SENDERS):
            with proxy(self.store, b"new", *flags) as new:
                for key in RANDOM_KEYS:
                    self.assertEqual(new.order(key, caller), f"201 #{number:02}")


class OrdersOfD346592(OrdersOfCcb6520):
    """That release added the gateway's headers to its marks."""

    fixture = "d346592/proxy"

    def test_order_through_a_gateway_is_replayed_to_its_user_alone(self) -> None:
        with proxy(self.store, b"new") as new:
            for key, credentials in THROUGH_A_GATEWAY.items():
                self.assertEqual(new.order(key, {**credentials, GATEWAY_USER: "ada"}), "201 old")
                self.assertEqual(new.order(key, {**credentials, GATEWAY_USER: "bob"}), "409 carried-out")


class OrdersOfD6d4f8b(Orders):
    """That release stored a UUID under its caller's name, like any other key, and wrote no notes."""

    fixture, has_notes = "d6d4f8b/proxy", False

    def test_uuid_is_replayed_to_its_caller_alone(self) -> None:
        with proxy(self.store, b"new") as new:
            for number, caller in enumerate([ADA, {"Cookie": "sid=ada"}, {}]):
                self.assertEqual(new.order(uuid(number), caller), "201 old")
            self.assertEqual(new.order(uuid(0), BOB), "201 new")

    def test_retried_uuid_is_replayed_to_the_caller_that_succeeded(self) -> None:
        with proxy(self.store, b"new") as new:
            self.assertEqual(new.order(uuid(3), BOB), "201 old")
