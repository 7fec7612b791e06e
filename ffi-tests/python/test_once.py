"""Tests the framework-independent rules of @once, in onceflight/_once."""

import contextlib
import json
import logging
import re
import sqlite3
import threading
import unittest
import uuid
from unittest import mock

from onceflight import NothingHappened, sql
from onceflight._http.rules import Answer, Keyed
from onceflight._once import corrections, leases, recovery, responses
from onceflight._once.bodies import from_bytes
from onceflight._once.callers import caller_of
from onceflight._once.forms import FORM, hidden_field
from onceflight._once.naming import Head, NamedRequest
from onceflight._once.options import Options
from onceflight._once.policy import Policy, Route
from onceflight._once.records import Records
from onceflight._once.work import LeaseLost, Work

from stores import PATIENCE, Sqlite
from support import onceflight

ORDER = Route("pay", "order 7")
PAID = Answer(200, [], b"paid")
ULID = "01KEJ3V9QZ7M2X4TGH8RWD5NPA"


class Lifecycle(Sqlite, unittest.TestCase):
    """The test case itself implements the `Database` protocol for each `Work`."""

    log = logging.getLogger("onceflight.test")
    log.addHandler(logging.NullHandler())
    log.propagate = False
    dialect = "sqlite"

    def setUp(self):
        super().setUp()
        self.options, self.file, self.records = Options(wait=0), self.path, Records("sqlite", self.execute)
        self.options.has_warned_no_user = True
        self.connection = sqlite3.connect(self.path, isolation_level=None, timeout=0)
        self.connection.execute("PRAGMA synchronous = OFF")
        self.addCleanup(self.connection.close)
        self.transact(Records.create_tables)

    def transact(self, use, **_):
        self.connection.execute("BEGIN")
        with self.connection:
            return use(self.records)

    def execute(self, sql, values):
        cursor = self.connection.execute(sql, values)
        return cursor.rowcount if cursor.description is None else cursor.fetchall()

    def begin(self, key="k1", *, user=5, guest="", body=b"a=1", kind=FORM, token=None, session_id="", **headers):
        policy = Policy(
            **{name: headers.pop(name) for name in ("only_database", "repeatable", "lock") if name in headers}
        )
        head = Head("POST", "https", "shop.example", "/pay", "", headers.get)
        caller = caller_of(user, guest, headers.get, None if isinstance(key, Route) else key, guest)
        request = NamedRequest(self.options, head, from_bytes(body, kind), caller, key, token, policy.lock)
        if session_id:
            request.link_to_session_cookie(session_id, key)
        work = Work(request, policy, self)
        work.wait_for_lead()
        if work.early_response is None:
            work.enter()
            self.addCleanup(work._lease.end)
        return work

    def problem(self, *key, **options):
        return dict(self.begin(*key, **options).early_response.headers).get("Onceflight-Problem")

    @contextlib.contextmanager
    def without_lease(self):
        with mock.patch.object(leases, "LEASE", -1), mock.patch.object(leases, "scheduler"):
            yield

    def listed(self):
        return recovery.unknown_outcomes(self.records, self.file)

    def test_one_request_leads_and_the_others_get_its_response(self):
        work = self.begin()
        self.assertEqual(self.problem(), "in-progress")
        work.settle(PAID)
        self.assertEqual(self.begin().early_response.body, b"paid")
        self.assertEqual(self.begin(body=b"a=2", key="k1").early_response.code, 422)
        self.assertIsNone(self.begin(user=6, key="k1").early_response)

    def test_a_route_key_is_shared_but_its_response_is_private(self):
        self.begin(ORDER).settle(Answer(302, [("Location", "/7/")], b""))
        replayed = self.begin(ORDER, body=b"another card").early_response
        self.assertEqual(replayed.headers, [("Location", "/7/"), ("Idempotent-Replayed", "true")])
        other = self.begin(ORDER, user=6).early_response
        self.assertEqual((other.code, "Location" in dict(other.headers)), (409, False))

    def test_a_duplicate_of_a_correction_never_removes_its_response(self):
        put_row = Records.put_row

        def let_duplicate_overtake(*arguments):
            with mock.patch.object(Records, "put_row", put_row):
                self.begin(body=b"a=2").settle(PAID)
            put_row(*arguments)

        rejected = self.begin()
        rejected.note_binding_rows()
        rejected.settle(Answer(400, [], b"invalid"))
        # Both requests use one connection, on which their transactions could not overlap.
        self.transact = lambda use, **_: use(self.records)
        with mock.patch.object(corrections, "CORRECTION_DELAY", 0):
            with mock.patch.object(Records, "put_row", let_duplicate_overtake):
                self.assertEqual(self.begin(body=b"a=2").early_response.body, b"paid")

    def test_a_uuid_is_case_insensitive(self):
        for first, again in (str.lower, str.upper), (str.upper, str.lower):
            key = str(uuid.uuid4())
            self.begin(first(key)).settle(PAID)
            self.assertEqual(self.begin(again(key)).early_response.body, b"paid")
            self.assertEqual(self.begin(again(key), body=b"a=2").early_response.code, 422)
            self.assertEqual(self.problem(again(key), user=None, authorization="another"), "carried-out")

    def test_a_uuid_is_one_order_unless_another_user_sends_it(self):
        key = str(uuid.uuid4())
        self.begin(key).settle(PAID)
        self.assertEqual(self.problem(key, user=None, body=b"a=2"), "carried-out", "after a logout")
        self.begin(key, user=6).settle(Answer(200, [], b"paid by 6"))
        self.assertEqual([self.begin(key, user=user).early_response.body for user in (5, 6)], [b"paid", b"paid by 6"])

    def test_a_hex_uuid_or_a_ulid_is_one_order_after_a_renewal(self):
        for key in uuid.uuid4().hex, ULID:
            self.begin(key, user=None, authorization="old").settle(PAID)
            self.assertEqual(self.problem(key, user=None, authorization="new"), "carried-out")
            self.assertEqual(self.begin(key, user=None, authorization="old").early_response.body, b"paid")

    def test_a_session_cookie_finds_its_record_after_unique_keys_is_set(self):
        self.begin("k1", session_id="first").settle(PAID)
        self.begin("k2", user=None, guest="second").settle(PAID)
        self.options = Options(wait=0, unique_keys=True)
        self.options.has_warned_no_user = True
        self.assertEqual(self.begin("k1", session_id="first").early_response.body, b"paid")
        self.assertEqual(self.problem("k1", user=None, session_id="first"), "carried-out")
        self.assertEqual(self.problem("k2", user=None, session_id="second"), "carried-out")

    def test_a_released_or_blocked_uuid_applies_to_all_callers(self):
        key = str(uuid.uuid4())
        for name in "aba":
            work = self.begin(key, user=None, authorization=name)
            self.assertIsNone(work.early_response)
            work.settle(Answer(402, [], b"declined"))
        self.begin(key, user=None, authorization="a").fail(ValueError())
        self.assertEqual([self.problem(key, user=None, authorization=name) for name in "ba"], ["outcome-unknown"] * 2)

    def test_resubmit_form_has_the_fields_and_a_new_key(self):
        key, token = str(uuid.uuid4()), '<input name="token" value="new">'
        self.begin(key).settle(PAID)

        def page(body, kind):
            work = self.begin(key, user=None, body=body, kind=kind, token=token, accept="text/html")
            return work.early_response.body.decode()

        form = page(f"note=%22%3E%3Cb%3E&token=old&idempotency_key={key}".encode(), FORM)
        self.assertIn(f'{token}<input type="hidden" name="note" value="&quot;&gt;&lt;b&gt;"', form)
        self.assertRegex(form, 'name="idempotency_key" value="[-0-9a-f]{36}"')
        self.assertNotRegex(form, f'{key}|"old"')
        self.assertNotIn("<form", page(b"{}", "application/json"))

    def test_a_users_response_to_a_guest_form_is_hidden_from_the_next_guest(self):
        guest = uuid.uuid4().hex
        key = re.search('value="(.+?)"', hidden_field(guest))[1]
        self.begin(key, guest=guest).settle(PAID)
        self.assertEqual(self.begin(key, guest=guest).early_response.body, b"paid")
        self.assertEqual(self.problem(key, user=None, guest=guest), "carried-out")

    def test_a_leaked_guest_key_discloses_nothing_to_another_guest(self):
        guest = uuid.uuid4().hex
        key = re.search('value="(.+?)"', hidden_field(guest))[1]
        self.begin(key, user=None, guest=guest).settle(PAID)
        self.assertEqual(self.begin(key, user=None, guest=guest).early_response.body, b"paid")
        self.assertEqual(self.problem(key, user=None, guest=uuid.uuid4().hex), "carried-out")

    def test_a_missing_user_is_logged_once(self):
        self.options = Options(wait=0)
        with self.assertLogs("onceflight") as logged:
            for user in 5, None, None:
                self.begin(user=user, key="k")
        self.assertEqual([record.args for record in logged.records], [("POST", "/pay")])

    def test_rejections_of_a_route_key_never_suggest_a_new_key(self):
        self.begin(ORDER).fail(ValueError())
        document = json.loads(self.begin(ORDER).early_response.body)
        self.assertIn("operator can allow you to send it again", document["detail"])
        self.assertNotIn("key", document["detail"])
        page = self.begin(ORDER, accept="text/html").early_response
        self.assertIn(b"You may have been charged", page.body)

    def test_an_exception_blocks_or_releases_the_key(self):
        for key, error, only_database, is_released in (
            ("k1", ValueError(), False, False),
            ("k2", ValueError(), True, True),
            ("k3", NothingHappened(), False, True),
            ("k4", ValueError(), None, False),
        ):
            with self.subTest(key, error=error):
                self.begin(key=key, only_database=only_database).fail(error)
                self.assertEqual(self.begin(key=key, only_database=only_database).early_response is None, is_released)

    def test_work_that_outlives_its_lease_is_in_progress_while_it_has_its_lock(self):
        with self.without_lease():
            work = self.begin()
        self.assertEqual(self.problem(), "in-progress")
        work._lease._files[0].close()  # This releases the file lock, as the death of its process would.
        self.assertEqual(self.problem(), "outcome-unknown")

    def test_work_that_was_taken_over_cant_commit(self):
        with self.without_lease():
            late = self.begin(key="k1", only_database=True)
        late._lease.end()
        self.begin(key="k1", only_database=True).settle(PAID)
        self.assertRaises(LeaseLost, late.mark, self.records)
        late.settle(Answer(200, [], b"late"))
        self.assertEqual(self.begin().early_response.body, b"paid")

    def test_a_mark_preserves_a_dead_leaders_verdict(self):
        def after(key, status):
            with self.without_lease():
                work = self.begin(key=key, only_database=True)
            if status is not None:
                work.set_response(Answer(status, [], b"paid"))
            work.mark(self.records)
            work._lease.end()
            return self.begin(key=key, only_database=True).early_response

        self.assertEqual((after("k1", 200).body, after("k2", 402), after("k3", None).code), (b"paid", None, 409))

    def crash(self, key, status=None, **policy):
        """Simulates a crash after the bank's response, or after a commit with ``status``. Returns the provider key."""
        with self.without_lease():
            work = self.begin(key, **policy)
        sent = work.provider_key()
        if status is not None:
            work.set_response(Answer(status, [], b"paid"))
            work.mark(self.records)
        work._lease.end()
        return sent

    def test_a_crash_changes_the_provider_key_only_if_the_result_was_committed(self):
        policy = {"lock": "order 7", "repeatable": True}
        ends = ("k1", None), (None, None), ("k2", 402), ("k3", None), ("k4", 200), (None, None)
        sent = [self.crash(key, status, **policy) for key, status in ends]
        self.assertEqual([sent.index(key) for key in sent], [0, 0, 0, 3, 3, 5])
        self.assertEqual((self.begin("k4", **policy).early_response.body, self.listed()), (b"paid", []))

    def test_a_leader_that_was_taken_over_cant_change_the_provider_key(self):
        with self.without_lease():
            late = self.begin(None, lock="order 7", repeatable=True)
        late._lease.end()
        sent = [late.provider_key(), self.crash(None, lock="order 7", repeatable=True)]
        late.settle(Answer(402, [], b"declined"))
        self.assertEqual([*sent, self.crash(None, lock="order 7", repeatable=True)], sent[:1] * 3)

    def test_the_provider_key_of_a_uuid_survives_a_renewed_token(self):
        key = str(uuid.uuid4())
        self.assertEqual(*(self.crash(key, user=None, authorization=token, repeatable=True) for token in "ab"))
        self.assertNotEqual(*(self.crash(key, user=user, repeatable=True) for user in (5, 6)))

    def test_the_provider_key_of_a_hex_uuid_or_a_ulid_survives_a_renewed_token(self):
        for key in uuid.uuid4().hex, ULID:
            self.assertEqual(*(self.crash(key, user=None, authorization=token, repeatable=True) for token in "ab"))
            self.assertNotEqual(*(self.crash(key, user=user, repeatable=True) for user in (5, 6)))

    def test_the_provider_key_of_a_ulid_is_that_of_an_ordinary_key(self):
        """A failed attempt of 0.2.0, to which a ULID was an ordinary key, has sent that provider key."""
        with mock.patch.object(Keyed, "is_unique", False):
            sent = self.crash(ULID, user=None, authorization="a", repeatable=True)
        self.assertEqual(self.crash(ULID, user=None, authorization="a", repeatable=True), sent)
        self.options = Options(wait=0, unique_keys=True)
        self.assertEqual(self.crash(ULID, user=None, authorization="b", repeatable=True), sent)

    def test_provider_keys_differ_between_orders_and_between_databases(self):
        sent = {self.crash(None, lock=f"order {number}", repeatable=True) for number in (7, 8)}
        self.records.clear()
        self.assertEqual(len(sent | {self.crash(None, lock="order 7", repeatable=True)}), 3)

    def test_a_crash_blocks_a_lock_that_isnt_repeatable(self):
        self.crash("k1", lock="order 7")
        self.assertEqual([self.problem(key, lock="order 7") for key in ("k1", "k2", None)], ["outcome-unknown"] * 3)
        self.assertEqual([it.key for it in recovery.unknown_outcomes(self.records, self.file, 0)], ["order 7"])

    def test_only_a_request_with_the_holders_key_is_offered_its_response(self):
        """Any other request has to be sent again in full, so that the view can run."""
        self.begin("k1", lock="order 7")
        pages = [self.begin(key, lock="order 7", token="", accept="text/html") for key in ("k1", "k2", None)]
        self.assertEqual([page.early_response.code for page in pages], [409] * 3)
        self.assertEqual([b"<form" in page.early_response.body for page in pages], [True, False, False])
        self.assertIsNone(self.begin("k2", lock="order 8").early_response)

    def test_a_guest_needs_the_cookies_that_the_first_request_arrived_or_left_with(self):
        cookies = [("Set-Cookie", "receipt=7; Path=/"), ("Set-Cookie", 'cart=""; Max-Age=0')]
        for key in "k1", str(uuid.uuid4()):
            self.begin(key, user=None, cookie="login=ada; cart=1").settle(PAID._replace(headers=cookies))
            retries = "login=ada; cart=1; _ga=5", "receipt=7; login=ada", "login=bob; cart=1", ""
            problems = [self.problem(key, user=None, cookie=cookie) for cookie in retries]
            self.assertEqual(problems, [None, None, "carried-out", "carried-out"])

    def test_a_uuid_tolerates_a_new_load_balancer_cookie_but_not_after_a_logout(self):
        for set_cookie, retry, problem in (
            ("login=renewed", "login=ada; AWSALB=2", None),
            ("login=renewed", "login=renewed; AWSALB=2", None),
            ("login=; Max-Age=0", "login=ada; AWSALB=2", None),
            ("login=; Max-Age=0", "AWSALB=2", "carried-out"),
        ):
            with self.subTest(set_cookie, retry=retry):
                key, response = str(uuid.uuid4()), PAID._replace(headers=[("Set-Cookie", set_cookie)])
                self.begin(key, user=None, cookie="login=ada; AWSALB=1").settle(response)
                self.assertEqual(self.problem(key, user=None, cookie=retry), problem)

    def test_a_guests_response_that_was_stored_without_readers_is_replayed(self):
        with mock.patch.object(responses, "ownership", return_value=[]):
            self.begin(user=None, guest="g").settle(PAID)
        self.assertEqual(self.begin(user=None, guest="g", cookie="a=1").early_response.body, b"paid")

    def test_a_template_is_rejected_only_if_all_its_values_are_none(self):
        names = {"user": None, "cart": 7}
        self.assertEqual(Policy(lock="{user} {cart}").lock_name(names), "None 7")
        self.assertEqual(Policy(lock="import").lock_name(names), "import")
        for template in "cart {user}", lambda user, cart: user:
            self.assertRaises(ValueError, Policy(lock=template).lock_name, names)
            self.assertRaises(ValueError, Policy(template).route, "pay", names)
        self.assertRaisesRegex(TypeError, "either key= or lock=", Policy, key="a", lock="b")

    def test_renewals_stop_before_the_view_completes_the_record(self):
        """On another node of a cluster, a renewal would abort the view's transaction."""
        self.file, renewals = None, []

        def states():
            return self.execute("SELECT state FROM onceflight_records ORDER BY state", {})

        with mock.patch.object(leases, "scheduler"):
            work = self.begin(key="k1", only_database=True)
            work.set_response(PAID)
            self.send_heartbeat = renewals.append
            work._lease._heartbeat()
            work.mark(self.records)
            work._lease._heartbeat()
            self.assertEqual((len(renewals), states()), (1, [(2,)]))

            work = self.begin(key="k2", only_database=True)
            work.set_response(PAID)
            self.send_heartbeat = lambda _: work.mark(self.records)  # The view commits while a renewal is in flight.
            work._lease._heartbeat()
            self.assertEqual((work._has_mark, states()[0]), (True, (1,)))

    def test_operators_list_and_decide_unknown_outcomes(self):
        self.begin()
        self.assertEqual(self.listed(), [], "the request may still be running")
        self.begin(key="k2").fail(ValueError())
        (found,) = self.listed()
        self.assertEqual((found.request, found.key, found.has_committed), ("POST /pay, user 5", "k2", None))
        self.assertTrue(recovery.decide(self.records, self.file, found, False))
        self.assertEqual(self.listed(), [])
        self.assertIsNone(self.begin(key="k2").early_response)

    def test_decide_rejects_a_key_that_matches_two_views(self):
        for view in "pay", "refund":
            self.begin(Route(view, "order 7", "shop")).fail(ValueError())
        with self.assertRaisesRegex(onceflight.InvalidArgument, "shop.refund: order 7; .*shop.pay: order 7"):
            recovery.decide(self.records, self.file, "order 7", True)
        self.assertTrue(recovery.decide(self.records, self.file, "pay: order 7", True))

    def test_a_long_running_view_is_logged(self):
        warned = threading.Event()
        with mock.patch.object(leases, "SLOW_VIEW_WARNING", -1), mock.patch.object(leases, "LEASE", 0.03):
            with mock.patch.object(self.log, "warning", lambda *_: warned.set()):
                self.work = self.begin()
                self.assertTrue(warned.wait(PATIENCE))

    def test_requests_purge_expired_records(self):
        """Requests are sampled by token, because some servers generate only odd epochs."""
        for key in ("k1", "k2"):
            with mock.patch("os.urandom", return_value=bytes(15) + b"1"):
                self.begin(key=key).settle(PAID)
            self.execute("UPDATE onceflight_records SET expires = 1, lease_until = NULL", {})
        self.assertEqual(self.execute("SELECT count(*) FROM onceflight_records", {}), [(1,)])

    def test_a_clock_change_expires_no_response(self):
        self.begin().settle(PAID)
        self.execute("UPDATE onceflight_records SET expires = 1", {})
        self.records.purge()
        self.assertEqual(self.begin().early_response.body, b"paid")

    def test_a_response_too_large_for_mysql_keeps_the_order(self):
        response, is_stored = Answer(200, [], bytes(10 << 20)), []
        for self.dialect in "sqlite", "mysql":
            is_stored.append(len(self.begin(self.dialect).set_response(response).data) > len(response.body))
        self.assertEqual(is_stored, [True, False])

    def test_dropped_tables_are_reported_on_each_request(self):
        """A shared exception object would keep the stack frames of all requests alive."""
        self.connection.execute("DROP TABLE onceflight_records")
        self.connection.execute("DROP TABLE onceflight_meta")
        errors = []
        for _ in range(2):
            with self.assertRaisesRegex(onceflight.StoreFailed, "run DROP VIEW onceflight_keys") as caught:
                self.records.create_tables()
            errors.append(caught.exception)
        self.assertIsNot(*errors)

    def test_a_table_can_share_the_database(self):
        self.begin().settle(PAID)
        with self.table() as table:
            self.assertEqual(table.run("k", lambda: 1), 1)
        self.assertEqual(self.begin().early_response.body, b"paid")

    def test_statements_are_generated_offline_and_unsupported_databases_rejected(self):
        for statement in ("claim", "complete", "release", "abandon", "purge", "schema"):
            self.assertNotIn("{", sql("postgres:", statement).replace("{}", ""))
        with self.assertRaisesRegex(onceflight.InvalidArgument, "this database is oracle"):
            Records("oracle", self.execute)
        with self.assertRaisesRegex(onceflight.StoreFailed, "needs SQLite 3.37 or newer"):
            Records("sqlite", lambda *_: [("3.34.1", 0, 0)]).create_tables()


if __name__ == "__main__":
    unittest.main()
