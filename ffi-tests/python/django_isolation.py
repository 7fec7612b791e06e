"""Tests that the user is valid in the view's transaction. django_cases.py runs them."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from types import SimpleNamespace
from unittest import mock, skipUnless

import django_views
from asgiref.sync import async_to_sync
from django import urls
from django.conf import settings
from django.contrib.admin.models import ADDITION, LogEntry
from django.contrib.auth.backends import ModelBackend
from django.contrib.auth.models import Group, User
from django.db import DatabaseError, OperationalError, connection, connections, transaction
from django.db.models import Prefetch
from django.http import HttpResponse
from django.utils import timezone
from django.utils.functional import SimpleLazyObject
from django_api import STYLES, Api, authenticator_of, query
from rest_framework.authentication import SessionAuthentication
from rest_framework.exceptions import AuthenticationFailed
from rest_framework.permissions import BasePermission

from onceflight.django import once

on_postgres = skipUnless(connection.vendor == "postgresql", "the statements need Postgres")


def on_another_connection(function):
    def call():
        try:
            return function()
        finally:
            connection.close()

    with ThreadPoolExecutor() as threads:
        return threads.submit(call).result()


def spend_credit():
    """Ada's last name stands for her credit."""
    User.objects.update(last_name="spent")


def load_user():
    return User.objects.get(), None


def wrap_lazy_user(get_response):
    """Like django-otp's middleware, this one adds the result of a query to the user."""

    def verify(user):
        user.is_verified = user.groups.exists()
        return user

    def middleware(request):
        user = request.user
        request.user = SimpleLazyObject(lambda: verify(user))
        return get_response(request)

    return middleware


class OutdatedUsers(Api):
    """A subclass provides ``use_level``, the ``protecting_levels`` with the strictest last, and a ``weak_level``."""

    def prepare(self, load, race=None, style="plain"):
        """Returns the path of a view whose authenticator calls ``load``. ``race`` runs after the first such call."""

        def authenticate(request):
            result = load()
            if race and self.authenticate.call_count == 1:
                on_another_connection(race)
            return result

        User.objects.update(last_name="unspent")
        self.authenticate = mock.Mock(side_effect=authenticate)
        return self.serve(style, [authenticator_of(self.authenticate)])

    def handle(self, request):
        return request.user.last_name

    def count_runs(self, load, race=None):
        self.use_level(self.protecting_levels[-1])
        self.assertEqual(self.post(self.prepare(load, race)).status_code, 201)
        return self.authenticate.call_count

    def test_the_view_sees_that_another_request_has_spent_the_credit(self):
        for level, style in product(self.protecting_levels, STYLES):
            with self.subTest(style, level=level):
                self.use_level(level)
                self.assertEqual(self.post(self.prepare(load_user, spend_credit, style)).json(), "spent")

    def test_the_view_loads_a_sessions_user_in_its_transaction(self):
        def get_user(user_id):
            user = User.objects.get(pk=user_id)
            if not connection.in_atomic_block:
                on_another_connection(spend_credit)
            return user

        self.use_level(self.protecting_levels[-1])
        self.client.force_login(self.ada)
        for style in STYLES:
            with self.subTest(style), mock.patch.object(ModelBackend, "get_user", side_effect=get_user):
                User.objects.update(last_name="unspent")
                path = self.serve(style, [SessionAuthentication])
                self.assertEqual(self.client.post(path, headers={"Idempotency-Key": "k1"}).json(), "spent")

    def test_a_middleware_may_wrap_the_sessions_lazy_user(self):
        *outer, ours = settings.MIDDLEWARE
        with self.settings(MIDDLEWARE=[*outer, f"{__name__}.wrap_lazy_user", ours]):
            self.test_the_view_loads_a_sessions_user_in_its_transaction()
            self.test_a_coroutine_may_be_the_first_to_read_a_sessions_user()

    def test_a_coroutine_may_be_the_first_to_read_a_sessions_user(self):
        async def greet(request):
            return HttpResponse(f"Hello, {request.user.username}")

        name = uuid.uuid4().hex
        django_views.urlpatterns.append(urls.path(name, lambda request: async_to_sync(greet)(request)))
        self.client.force_login(self.ada)
        self.assertContains(self.client.post(f"/{name}", headers={"Idempotency-Key": "k1"}), "Hello, ada")

    def test_a_race_causes_no_second_run_if_the_row_could_change_anyway(self):
        self.use_level(self.weak_level)
        self.post(self.prepare(load_user, spend_credit))
        self.authenticate.assert_called_once()

    def test_a_deleted_token_is_rejected(self):
        def load():
            token = Group.objects.first()
            return token and (self.ada, token)

        Group.objects.create(name="token")
        self.use_level(self.protecting_levels[-1])
        self.assertEqual(self.post(self.prepare(load, Group.objects.all().delete)).status_code, 401)

    def test_an_instance_is_found_within_the_result(self):
        def evaluated_lazy_user():
            user = SimpleLazyObject(User.objects.get)
            self.assertTrue(user.is_active)
            return user

        def on_djangos_request():
            (request,) = self.authenticate.call_args.args
            request._request.account = User.objects.get()

        LogEntry.objects.create(user=self.ada, action_flag=ADDITION)
        self.ada.groups.create(name="customers")
        tokens = {
            "relation": LogEntry.objects.select_related("user").get,
            "prefetched": Group.objects.prefetch_related("user_set").get,
            "prefetched list": Group.objects.prefetch_related(Prefetch("user_set", to_attr="accounts")).get,
            "Django's request": on_djangos_request,
            "dict": lambda: {"account": User.objects.get()},
            "tuple": load_user,
            "attribute": lambda: SimpleNamespace(account=User.objects.get()),
            "lazy object": evaluated_lazy_user,
        }
        for place, load_token in tokens.items():
            with self.subTest(place):
                runs = [self.count_runs(lambda: (User(pk=1), load_token()), race) for race in (None, spend_credit)]
                self.assertEqual(runs, [1, 2])

    def test_a_write_to_another_table_hides_no_race(self):
        def load():
            Group.objects.filter(name__in=User.objects.values("username")).update(name="used")
            return load_user()

        self.assertEqual(self.count_runs(load, spend_credit), 2)

    def test_an_authenticator_runs_once_without_a_race(self):
        def insert_nonce():
            return User.objects.get(), Group.objects.create(name=uuid.uuid4().hex)

        def note_login():
            user = User.objects.get()
            User.objects.update(last_login=timezone.now())
            return user, None

        def use_cached_user():
            return self.ada, Group.objects.first()

        def defer_token():
            return User.objects.get(), SimpleLazyObject(self.fail)

        for load in load_user, insert_nonce, note_login, use_cached_user, defer_token:
            with self.subTest(load.__name__):
                self.assertEqual(self.count_runs(load), 1)

    def test_a_deferred_field_is_not_compared(self):
        self.assertEqual(self.count_runs(lambda: (User.objects.only("username").get(), None), spend_credit), 1)

    def test_a_custom_field_needs_no_equality(self):
        self.handle = lambda _: None
        field = User._meta.get_field("last_name")
        for value_class in Opaque, Array:
            conversion = mock.patch.object(field, "from_db_value", lambda text, *_: value_class(text), create=True)
            with self.subTest(value_class.__name__), conversion:
                self.assertEqual([self.count_runs(load_user, race) for race in (None, spend_credit)], [1, 2])

    def test_a_replay_is_authenticated_once_although_the_user_has_changed(self):
        self.use_level(self.protecting_levels[-1])
        for style in STYLES:
            with self.subTest(style):
                path = self.prepare(load_user, spend_credit, style)
                first = self.post(path)
                User.objects.update(last_name="unspent")
                self.authenticate.reset_mock()
                self.assertEqual(self.post(path).content, first.content)
                self.authenticate.assert_called_once()


class Opaque:
    def __init__(self, text):
        self.text = text


class Array(Opaque):
    def __eq__(self, other):
        raise ValueError("the comparison has a result for each element")


class IsolationLevels(OutdatedUsers):
    protecting_levels = ("REPEATABLE READ", "SERIALIZABLE")
    weak_level = "READ COMMITTED"

    def setUp(self):
        super().setUp()
        atomic_requests = mock.patch.dict(connection.settings_dict, ATOMIC_REQUESTS=True)
        atomic_requests.start()
        self.addCleanup(atomic_requests.stop)
        self.addCleanup(connection.close)

    def use_level(self, level):
        scope = "SESSION" if connection.vendor == "mysql" else "SESSION CHARACTERISTICS AS"
        query(f"SET {scope} TRANSACTION ISOLATION LEVEL {level}")

    def test_only_one_purchase_succeeds_if_the_other_arrives_during_the_view(self):
        def spend_without_waiting():
            with transaction.atomic():
                User.objects.select_for_update(nowait=True).get()
                spend_credit()

        def handle(request):
            on_another_connection(spend_without_waiting)
            spend_credit()

        self.handle = handle
        self.use_level("SERIALIZABLE")
        # Postgres fails the view's purchase, and MySQL the other one.
        self.assertRaisesRegex(OperationalError, "serialize|[Ll]ock", self.post, self.prepare(load_user))

    def create_function(self):
        """Creates ``enter_shop``, which counts its calls, rejects an inactive user, and sets the tenant."""
        query("DROP SEQUENCE IF EXISTS calls; CREATE SEQUENCE calls")
        query(
            """CREATE OR REPLACE FUNCTION enter_shop(is_active bool, shop text) RETURNS text LANGUAGE plpgsql AS $$
            BEGIN
                PERFORM nextval('calls');
                ASSERT is_active;
                RETURN set_config('app.tenant', shop, true);
            END $$"""
        )

    def enter_shop(self, locking=""):
        try:
            (user,) = User.objects.raw(f"SELECT *, enter_shop(is_active, %s) FROM auth_user {locking}", ["books"])
        except DatabaseError as error:
            raise AuthenticationFailed from error
        return user, None

    @on_postgres
    def test_row_level_security_applies_without_a_second_run(self):
        @transaction.atomic
        def enter_with_nonce():
            Group.objects.create(name=uuid.uuid4().hex)
            return self.enter_shop("FOR UPDATE")

        def handle(request):
            query("SET LOCAL ROLE pg_read_all_data")  # Policies don't apply to a superuser.
            shops = query("SELECT array_agg(name) FROM shops")
            query("RESET ROLE")
            return shops

        self.create_function()
        query("CREATE TABLE shops (name) AS VALUES ('books'), ('toys'); ALTER TABLE shops ENABLE ROW LEVEL SECURITY")
        self.addCleanup(query, "DROP TABLE shops")
        query("CREATE POLICY tenant ON shops USING (current_setting('app.tenant') IN (name, ''))")
        self.handle = handle
        for load, style in product((self.enter_shop, enter_with_nonce), STYLES):
            with self.subTest(style, load=load.__name__):
                self.assertEqual(self.post(self.prepare(load, style=style)).json(), ["books"])
                self.authenticate.assert_called_once()

    @on_postgres
    def test_the_permissions_of_a_replay_have_the_setting_of_a_function(self):
        class HasTenant(BasePermission):
            def has_permission(self, request, view):
                return query("SELECT current_setting('app.tenant')") == "books"

        self.create_function()
        for style in STYLES:
            path = self.serve(style, [authenticator_of(lambda _: self.enter_shop())], HasTenant)
            self.assertEqual([self.post(path).status_code for _ in range(2)], [201, 201], style)

    @on_postgres
    def test_the_authenticator_handles_the_error_of_a_repeated_function(self):
        self.create_function()
        path = self.prepare(self.enter_shop, lambda: User.objects.update(is_active=False))
        self.assertEqual(self.post(path).status_code, 401)

    @on_postgres
    def test_the_function_of_a_rejected_request_runs_once(self):
        def reject():
            self.enter_shop()
            raise AuthenticationFailed

        self.create_function()
        self.assertEqual(self.post(self.prepare(reject)).status_code, 401)
        self.assertEqual(query("SELECT currval('calls')"), 1)

    def test_an_ordinary_lookup_is_not_repeated(self):
        def load():
            return User.objects.get(username__iexact="ADA", is_active__in=[True]), None

        def record(execute, sql, *arguments):
            statements.append(sql)
            return execute(sql, *arguments)

        statements = []
        path = self.prepare(load)
        with connection.execute_wrapper(record):
            self.post(path)
        self.assertEqual(sum("auth_user" in sql for sql in statements), 1)


class MysqlSnapshots:
    """Tests when a session's user is loaded at REPEATABLE READ. test_django_races.py tests the effect on a race."""

    def setUp(self):
        options = {"isolation_level": "repeatable read"}
        with connection.cursor() as cursor:
            has_snapshot_isolation = cursor.execute("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'") > 0
        if has_snapshot_isolation:
            options["init_command"] = "SET innodb_snapshot_isolation = OFF"
        patch = mock.patch.dict(connection.settings_dict, OPTIONS=options)
        patch.start()
        self.addCleanup(patch.stop)
        connection.close()
        self.addCleanup(connection.close)
        self.client.force_login(User.objects.create(username="ada"))

    def post(self, handle):
        """Requests a view that calls ``handle`` after another connection has spent the credit."""

        @once(atomic=True)
        def view(request):
            on_another_connection(spend_credit)
            return HttpResponse(handle(request))

        User.objects.update(last_name="unspent")
        name = uuid.uuid4().hex
        django_views.urlpatterns.append(urls.path(name, view))
        return self.client.post(f"/{name}", headers={"Idempotency-Key": "k1"})

    def test_reading_the_user_starts_no_snapshot(self):
        def handle(request):
            self.assertEqual(request.user.last_name, "spent")
            on_another_connection(lambda: Group.objects.create(name="late"))
            return Group.objects.count()

        self.assertEqual(self.post(handle).content, b"1")

    def test_the_user_is_loaded_again_after_a_lock_or_a_read(self):
        def handle(request):
            query(statement)
            return request.user.last_name

        for statement in (
            "SELECT count(*) FROM auth_group FOR UPDATE",
            "SELECT count(*) FROM auth_group",
            "update auth_group set name = name",
            "DELETE FROM auth_group",
            "INSERT INTO auth_group (name) VALUES ('lock')",
            "INSERT INTO auth_group (name) VALUES ('staff') ON DUPLICATE KEY UPDATE name = name",
        ):
            with self.subTest(statement):
                self.assertEqual(self.post(handle).content, b"spent")

    def test_reading_the_user_keeps_an_earlier_snapshot_and_lock(self):
        def handle(request):
            Group.objects.select_for_update().get(pk=group.pk)
            Group.objects.count()
            self.assertEqual(request.user.username, "ada")
            on_another_connection(lambda: Group.objects.create(name="late"))
            with self.assertRaises(OperationalError):
                on_another_connection(lambda: query("SELECT * FROM auth_group FOR UPDATE NOWAIT"))
            return Group.objects.count()

        group = Group.objects.create(name="early")
        self.assertEqual(self.post(handle).content, b"1")

    def test_the_users_row_stays_locked_if_the_view_has_raised_the_level(self):
        def handle(request):
            query("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            name = request.user.username
            with self.assertRaises(OperationalError):
                on_another_connection(lambda: query("SELECT * FROM auth_user FOR UPDATE NOWAIT"))
            return name

        self.assertEqual(self.post(handle).content, b"ada")

    def test_the_user_shows_a_procedures_write(self):
        def handle(request):
            with connection.cursor() as cursor:
                cursor.callproc("refund")  # Django's execute wrappers don't see this call.
            return request.user.last_name

        query("CREATE PROCEDURE refund() UPDATE auth_user SET last_name = 'refunded'")
        self.addCleanup(query, "DROP PROCEDURE refund")
        self.assertEqual(self.post(handle).content, b"refunded")
        self.assertEqual(User.objects.get().last_name, "refunded")

    def test_a_backends_write_commits(self):
        def get_user(backend, user_id):
            user = User.objects.get(pk=user_id)
            user.visit = Group.objects.create(name=uuid.uuid4().hex)
            return user

        with mock.patch.object(ModelBackend, "get_user", get_user):
            response = self.post(lambda request: request.user.visit.name)
        self.assertTrue(Group.objects.filter(name=response.content.decode()).exists())

    def test_the_user_is_loaded_again_in_the_views_own_block(self):
        self.assertEqual(self.post(transaction.atomic(lambda request: request.user.last_name)).content, b"spent")

    def test_the_user_is_loaded_again_after_the_transaction(self):
        self.assertEqual(self.post(lambda request: "").wsgi_request.user.last_name, "spent")

    def read_from_another_alias(self):
        connections["users"] = connection.copy()
        self.addCleanup(connections.__delitem__, "users")
        self.addCleanup(connections["users"].close)
        return self.settings(DATABASE_ROUTERS=[SimpleNamespace(db_for_read=lambda model, **hints: "users")])

    def test_a_user_from_another_database_is_loaded_again(self):
        with self.read_from_another_alias():
            self.assertEqual(self.post(lambda request: request.user.last_name).content, b"spent")

    def test_a_user_from_another_database_is_loaded_again_after_a_failure(self):
        def handle(request):
            self.assertRaises(DatabaseError, User.objects.create, username="ada")
            return request.user.last_name

        with self.read_from_another_alias():
            self.assertEqual(self.post(handle).content, b"spent")

    def test_rest_framework_compares_its_user_without_starting_the_snapshot(self):
        def handle(request):
            on_another_connection(lambda: Group.objects.create(name="late"))
            return Group.objects.count()

        api = OutdatedUsers()
        api.atomic = True
        self.assertEqual(api.post(api.prepare(load_user, spend_credit, "method")).json(), "spent")
        api.handle = handle
        self.assertEqual(api.post(api.prepare(load_user, style="method")).json(), 1)
