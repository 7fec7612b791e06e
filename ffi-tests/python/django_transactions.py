"""Tests of a view's own transactions, errors after a write, and users under a lock. django_cases.py runs them."""

import pickle
from contextlib import suppress
from copy import deepcopy
from functools import wraps
from unittest import mock, skipIf

import django
import django_views
import once_cases
from django.conf import settings
from django.contrib import messages
from django.contrib.auth.models import Group, Permission, User
from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, connection, models, transaction
from django.shortcuts import render
from django.template.response import TemplateResponse
from django.test import Client
from shop.models import Order

from onceflight import InvalidArgument, NothingHappened
from onceflight._once.records import Records
from onceflight._once.sql import bare_text, may_write
from onceflight.django import decide, once, unknown_outcomes
from onceflight.django.reload import STORED_VALUES


def atomic_requests():
    return mock.patch.dict(connection.settings_dict, ATOMIC_REQUESTS=True)


class OwnTransactions(once_cases.Views):
    def statuses(self, view, **policy):
        path = self.serve(view, **policy)
        return [self.pay(path).status for _ in range(2)]

    def test_a_committed_order_survives_a_failed_email(self):
        def view(what):
            with transaction.atomic(durable=True):
                self.add(what)
            raise ConnectionRefusedError

        self.assertEqual((self.statuses(view), len(self.orders())), ([500, 409], 1))
        self.assertEqual([outcome.has_committed for outcome in unknown_outcomes()], [True])

    def test_an_atomic_request_commits_before_its_template_fails(self):
        def view(what):
            self.add(what)
            return TemplateResponse(self.request, "missing.html")

        with atomic_requests():
            self.assertEqual((self.statuses(view), len(self.orders())), ([500, 409], 1))

    def test_an_atomic_request_that_is_rolled_back_stores_no_response(self):
        def view(what):
            response = self.order(what)
            transaction.set_rollback(True)
            return response

        with atomic_requests():
            self.assertEqual((self.statuses(view), len(self.orders())), ([200, 409], 0))

    def test_no_statement_is_added_to_the_transaction_of_an_atomic_request(self):
        """On MySQL, one on the records could deadlock with the table locks of a backup."""

        def note_statement(execute, sql, *arguments):
            if connection.in_atomic_block:
                statements.append(sql)
            return execute(sql, *arguments)

        statements = []
        with atomic_requests(), connection.execute_wrapper(note_statement):
            self.assertEqual(self.statuses(self.order, lock="order {number}"), [200, 200])
        self.assertEqual([sql.split()[0] for sql in statements], ["INSERT"])

    def test_nothing_happened_blocks_the_key_only_if_a_row_has_committed(self):
        def roll_back():
            with suppress(LookupError), transaction.atomic():
                self.add("undone")
                raise LookupError

        def commit_and_roll_back():
            self.add("tea")
            roll_back()

        def change_no_row():
            Order.objects.filter(books=0).update(books=1)

        def fail_to_insert():
            with suppress(IntegrityError):
                User.objects.create(username="ada")

        def view_with(step):
            def view(what):
                step()
                raise NothingHappened

            return view

        User.objects.create(username="ada")
        for step in roll_back, transaction.atomic(roll_back), change_no_row, fail_to_insert:
            with self.subTest(step.__name__):
                self.assertEqual(self.statuses(view_with(step)), [503, 503])
        for step in commit_and_roll_back, transaction.atomic(commit_and_roll_back):
            self.assertEqual(self.statuses(view_with(step)), [503, 409])
            self.assertEqual(self.statuses(view_with(step), atomic=False), [503, 503])

    def statuses_after_sql(self, sql):
        def view(what):
            with connection.cursor() as cursor:
                cursor.execute(sql)
            raise NothingHappened

        return self.statuses(view)

    def test_nothing_happened_blocks_the_key_after_a_raw_write(self):
        insert = "INSERT INTO auth_group (name) VALUES ('{}')"
        writes = [f"/* SELECT */ {insert}", f"-- it's traced\n{insert}"]
        if connection.vendor == "postgresql":
            writes += [f"WITH added AS ({insert} RETURNING id) SELECT * FROM added", f"SELECT 1; {insert}"]
            writes += [f"DO $$ BEGIN {insert}; END $$"]
        else:
            writes += [insert.replace("INSERT", "REPLACE")]
        if connection.vendor != "mysql":
            writes += [f"WITH one AS (SELECT 1) {insert}"]
        for number, sql in enumerate(writes):
            with self.subTest(sql):
                self.assertEqual(self.statuses_after_sql(sql.format(number)), [503, 409])

    def test_nothing_happened_releases_the_key_after_a_raw_read(self):
        for sql in "/* UPDATE */ SELECT 1", "WITH one AS (SELECT 'DELETE; it' AS a) SELECT * FROM one":
            with self.subTest(sql):
                self.assertEqual(self.statuses_after_sql(sql), [503, 503])

    def test_the_query_types_of_psycopg_are_classified(self):
        if connection.vendor != "postgresql":
            self.skipTest("needs Postgres")
        from django.db.backends.postgresql.psycopg_any import sql

        self.assertEqual(self.statuses_after_sql(sql.SQL("SELECT 1")), [503, 503])
        self.assertEqual(self.statuses_after_sql(sql.SQL("INSERT INTO auth_group (name) VALUES ('a')")), [503, 409])

    def test_only_known_statements_count_as_reads(self):
        for sql in (
            "(SELECT 1) UNION (SELECT 2);",
            "# traced\nselect 1 for update",
            'WITH a AS (SELECT "update", replace(b, c, d) FROM t FOR NO KEY UPDATE) SELECT * FROM a FOR UPDATE',
            "SET LOCAL lock_timeout = 1; SHOW ALL",
            "PRAGMA foreign_keys",
            "/* traced */ BEGIN",
            'RELEASE SAVEPOINT "s1"',
        ):
            self.assertFalse(may_write(bare_text(sql)), sql)
        for sql in "CALL pay()", "WITH a AS (SELECT 1) MERGE INTO t", "EXPLAIN ANALYZE DELETE FROM t", "/*! DO 1 */":
            self.assertTrue(may_write(bare_text(sql)), sql)

    def test_the_write_of_a_decorator_does_not_block_the_key(self):
        @once
        def view(request, number):
            raise NothingHappened

        path = self.route(wraps(view)(lambda request, number: self.add("audit") or view(request, number)))
        self.assertEqual([self.pay(path).status for _ in range(2)], [503, 503])

    def test_an_unknown_commit_is_no_decision(self):
        self.statuses(lambda what: 1 / 0)
        (outcome,) = unknown_outcomes()
        with self.assertRaisesRegex(InvalidArgument, "pass True or False"):
            decide(outcome, happened=outcome.has_committed)
        self.assertEqual(unknown_outcomes(), [outcome])

    def test_contradictory_options_are_an_error(self):
        self.client = Client()
        for view in (
            once(atomic=True)(transaction.non_atomic_requests(lambda request, number: None)),
            once(atomic=False, repeatable=True)(lambda request, number: None),
        ):
            with self.assertRaisesRegex(ImproperlyConfigured, "needs a transaction"):
                self.pay(self.route(view))


class ErrorsAfterWrites(once_cases.Views):
    def shows_another_form(self, what):
        self.add(what)
        form = django_views.OrderForm({})
        self.assertFalse(form.is_valid())
        return render(self.request, "choose.html", {"form": form})

    def reports_an_error(self, what):
        self.add(what)
        messages.error(self.request, "the mail couldn't be sent")
        return self.redirect("/done/")

    def ttls(self, **policy):
        """Sends a request twice to each view. Returns for how long their responses are stored."""
        found = []
        self.client.get("/form/")  # This starts the guest's session.
        for view in self.shows_another_form, self.reports_an_error:
            self.charged.clear()
            path = self.serve(view, **policy)
            with mock.patch.object(Records, "settle", autospec=True, side_effect=Records.settle) as settle:
                self.pay(path)
            _, _, verdict, default_ttl = settle.call_args.args
            found.append(verdict.ttl or default_ttl)
            self.assertIn("Idempotent-Replayed", self.pay(path).headers)
            self.assertEqual(self.charged, ["tea"])
        return found

    def test_a_client_key_keeps_its_response(self):
        for policy in {}, {"repeatable": True}, {"lock": "order {number}"}:
            with self.subTest(**policy):
                self.assertEqual(self.ttls(**policy), [once_cases.OPTIONS["keep_for"]] * 2)

    def test_an_error_message_after_a_write_without_effect_repeats_no_charge(self):
        def change_no_row():
            Order.objects.filter(books=0).update(books=1)

        def fail_to_insert():
            with suppress(IntegrityError):
                User.objects.create(username="ada")

        def roll_back():
            with suppress(IntegrityError), transaction.atomic():
                User.objects.create(username="bob")
                User.objects.create(username="ada")

        def view(what):
            self.charged.append(what)
            step()
            messages.error(self.request, "the payment couldn't be recorded")
            return self.redirect("/done/")

        User.objects.create(username="ada")
        self.client.get("/form/")
        for step in change_no_row, fail_to_insert, roll_back:
            policy = {"atomic": False} if step is roll_back else {}
            for path in self.serve_plain(view), self.serve(view, **policy):
                with self.subTest(step.__name__):
                    self.charged.clear()
                    self.assertEqual(([self.pay(path).status for _ in range(2)], self.charged), ([302, 302], ["tea"]))

    def test_a_route_key_accepts_a_corrected_form_after_ten_seconds(self):
        self.assertEqual(self.ttls(key=lambda request, number: request.path), [10, 10])


class Profile(models.Model):
    user = models.OneToOneField(User, models.CASCADE)
    balance = models.IntegerField(default=10)
    may_pay = models.BooleanField(default=True)

    class Meta:
        app_label = "auth"  # The tests create the tables of this app without migrations.


def early_middleware(get_response):
    def middleware(request):
        early_middleware.prepare(request)
        User.objects.update(last_name="spent")  # The previous holder of the lock does this.
        return get_response(request)

    return middleware


class UsersUnderLocks(once_cases.Views):
    def seen_by_view(self, prepare, *, is_async=False):
        """Returns the view's user after a middleware has called ``prepare(request)``."""

        def view(request, number):
            users.append(request.user)
            return self.respond("", 200)

        async def async_view(request, number):
            return view(request, number)

        users = []
        early_middleware.prepare = prepare
        *outer, ours = settings.MIDDLEWARE
        with self.settings(MIDDLEWARE=[*outer, f"{__name__}.early_middleware", ours]):
            self.client = Client()
            self.client.force_login(User.objects.create(username="ada", last_name="unspent", is_staff=True))
            self.pay(self.route(once(lock="wallet")(async_view if is_async else view)))
        return users[0]

    def test_a_sessions_user_is_reloaded(self):
        self.assertEqual(self.seen_by_view(lambda request: request.user.pk).last_name, "spent")

    def test_the_user_of_an_async_view_is_reloaded(self):
        self.assertEqual(self.seen_by_view(lambda request: request.user.pk, is_async=True).last_name, "spent")

    def test_the_user_of_a_custom_login_is_reloaded(self):
        def log_in(request):
            request.user = User.objects.get()

        self.assertEqual(self.seen_by_view(log_in).last_name, "spent")

    def test_only_unsaved_changes_are_kept(self):
        def change_user(request):
            request.user.is_staff = False
            request.user.last_name = "topped up"
            request.user.save(update_fields=["last_name"])

        user = self.seen_by_view(change_user)
        self.assertEqual((user.is_staff, user.last_name), (False, "spent"))

    def test_a_related_object_is_reloaded_and_keeps_its_unsaved_changes(self):
        def load_profile(request):
            Profile.objects.create(user_id=request.user.pk)
            request.user.profile.may_pay = False
            profiles.append(request.user.profile)
            Profile.objects.update(balance=0)

        profiles = []
        user = self.seen_by_view(load_profile, is_async=True)
        with self.assertNumQueries(0):
            self.assertIs(user.profile, profiles[0])
            self.assertEqual((user.profile.balance, user.profile.may_pay, user.profile.user), (0, False, user))

    @skipIf(django.VERSION < (6, 1), "fetch modes need Django 6.1")
    def test_a_user_who_forbids_lazy_queries_is_reloaded(self):
        def log_in(request):
            Profile.objects.create(user=User.objects.get())
            request.user = User.objects.select_related("profile").fetch_mode(models.FETCH_RAISE).get()
            Profile.objects.update(balance=0)

        user = self.seen_by_view(log_in)
        self.assertEqual((user.last_name, user.profile.balance), ("spent", 0))
        self.assertEqual([instance._state.fetch_mode for instance in (user, user.profile)], [models.FETCH_RAISE] * 2)

    def test_a_related_object_that_was_replaced_is_loaded(self):
        def load_profile(request):
            Profile.objects.create(user_id=request.user.pk)
            self.assertEqual(request.user.profile.balance, 10)
            Profile.objects.all().delete()
            Profile.objects.create(user_id=request.user.pk, balance=3)

        user = self.seen_by_view(load_profile)
        with self.assertNumQueries(0):
            self.assertEqual(user.profile.balance, 3)

    def test_a_related_object_that_was_deleted_is_gone(self):
        def load_profile(request):
            Profile.objects.create(user_id=request.user.pk)
            self.assertEqual(request.user.profile.balance, 10)
            Profile.objects.all().delete()

        user = self.seen_by_view(load_profile)
        with self.assertNumQueries(0):
            self.assertFalse(hasattr(user, "profile"))

    def test_a_prefetch_is_repeated_with_its_filter_and_its_nested_relations(self):
        def log_in(request):
            groups = User.objects.get().groups
            kept, left, _ = (groups.create(name=name) for name in ("shop 1", "shop 2", "bank"))
            shops = models.Prefetch("groups", Group.objects.filter(name__startswith="shop").order_by("name"))
            request.user = User.objects.prefetch_related(shops, "groups__permissions").get()
            groups.remove(left)
            groups.create(name="shop 3")
            kept.permissions.add(Permission.objects.first())

        user = self.seen_by_view(log_in)
        with self.assertNumQueries(0):
            self.assertEqual([group.name for group in user.groups.all()], ["shop 1", "shop 3"])
            self.assertEqual(len(user.groups.all()[0].permissions.all()), 1)

    def test_a_pickle_or_a_deep_copy_has_no_stored_values(self):
        def log_in(request):
            request.user = User(username="bob", password="a hash", last_name=memoryview(b"binary"))
            request.user.password = request.user.last_name = ""

        user = self.seen_by_view(log_in)
        self.assertEqual(getattr(user._state, STORED_VALUES)["password"], "a hash")
        self.assertNotIn(b"a hash", pickle.dumps(user))
        self.assertFalse(getattr(deepcopy(user)._state, STORED_VALUES))

    def test_a_views_own_users_are_not_tracked(self):
        def view(request, number):
            users.append(User())
            return self.respond("", 200)

        users = []
        self.pay(self.route(once(lock="wallet")(view)))
        self.assertFalse(hasattr(users[0]._state, STORED_VALUES))
        self.assertEqual(self.seen_by_view(lambda request: request.user.pk).last_name, "spent")
