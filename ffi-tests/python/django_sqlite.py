"""Tests of SQLite's transaction modes beside another writer. django_cases.py runs them."""

import sqlite3
import tempfile
from contextlib import contextmanager, suppress
from itertools import product
from unittest import mock

from django.contrib.auth.models import User
from django.db import OperationalError, connection, connections, transaction
from django_api import STYLES, ScopedToken
from django_isolation import OutdatedUsers, load_user, spend_credit

MODES = (None, "DEFERRED", "IMMEDIATE", "EXCLUSIVE")


class TransactionModes(OutdatedUsers):
    """Each test runs on a file with a copy of the test database, which is in memory."""

    protecting_levels = (None, "IMMEDIATE")
    test_a_race_causes_no_second_run_if_the_row_could_change_anyway = None  # SQLite has no such level.

    def setUp(self):
        super().setUp()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        file = f"{folder.name}/shop.db"
        self.other = sqlite3.connect(file, timeout=0, isolation_level=None)
        self.addCleanup(self.other.close)
        connection.connection.backup(self.other)
        patches = (
            mock.patch.dict(connection.settings_dict, NAME=file),
            mock.patch.multiple(connections["default"], connection=None, transaction_mode=None),
        )
        for patch in patches:
            patch.start()
            self.addCleanup(patch.stop)
        self.addCleanup(connection.close)

    def configure(self, mode, *, atomic_requests):
        connection.close()
        options = {"transaction_mode": mode, "timeout": 0, "init_command": "PRAGMA synchronous = OFF"}
        connection.settings_dict.update(OPTIONS=options, ATOMIC_REQUESTS=atomic_requests)

    def use_level(self, level):
        self.configure(level, atomic_requests=True)

    @contextmanager
    def other_writer(self):
        with self.other:
            self.other.execute("BEGIN IMMEDIATE")
            yield

    def is_locked(self):
        with suppress(sqlite3.OperationalError), self.other_writer():
            return False
        return True

    def order(self, style="method"):
        return self.post(self.serve(style, [ScopedToken])).json()

    def test_an_atomic_request_holds_the_lock_from_its_start(self):
        self.handle = lambda _: self.is_locked()
        for mode, (style, self.atomic) in product(MODES, [*product(STYLES, [None]), ("method", True)]):
            with self.subTest(style, mode=mode, atomic=self.atomic):
                self.configure(mode, atomic_requests=True)
                self.assertIs(self.order(style), True)

    def test_a_block_that_only_reads_holds_the_lock_until_its_end(self):
        def handle(request):
            locks = [self.is_locked()]
            with transaction.atomic():
                with transaction.atomic():
                    User.objects.count()
                locks.append(self.is_locked())
            locks.append(self.is_locked())
            with suppress(LookupError), transaction.atomic():
                locks.append(self.is_locked())
                raise LookupError
            return [*locks, self.is_locked()]

        self.handle = handle
        for mode, (style, self.atomic) in product(MODES, [("plain", None), ("method", None), ("method", True)]):
            with self.subTest(style, mode=mode, atomic=self.atomic):
                self.configure(mode, atomic_requests=False)
                self.assertEqual(self.order(style), [False, True, False, True, False])

    def test_the_writes_of_blocks_commit_with_the_response_unless_they_are_rolled_back(self):
        def committed_names():
            return [name for (name,) in self.other.execute("SELECT username FROM auth_user ORDER BY username")]

        def handle(request):
            with transaction.atomic():
                with suppress(LookupError), transaction.atomic():
                    User.objects.create(username="eve")
                    raise LookupError
                User.objects.create(username="bob")
            return committed_names()

        self.handle = handle
        self.atomic = True
        self.configure("IMMEDIATE", atomic_requests=False)
        self.assertEqual(self.order(), ["ada"])
        self.assertEqual(committed_names(), ["ada", "bob"])

    def test_a_view_may_retry_its_block_after_a_lock_timeout(self):
        def handle(request):
            block = transaction.atomic(self.is_locked)
            with self.other_writer():
                self.assertRaises(OperationalError, block)
            return [block(), self.is_locked()]

        self.handle = handle
        self.configure("IMMEDIATE", atomic_requests=False)
        for self.atomic in None, True:
            self.assertEqual(self.order(), [True, False])

    def test_a_lock_timeout_before_the_view_releases_the_key(self):
        def lock_at_start_of_block(execute, sql, *arguments):
            if not sql.startswith(("BEGIN IMMEDIATE", "SAVEPOINT")):
                return execute(sql, *arguments)
            with self.other_writer():
                return execute(sql, *arguments)

        for style, decorator in ("plain", None), ("method", None), ("function", transaction.atomic):
            with self.subTest(style):
                self.configure("IMMEDIATE", atomic_requests=decorator is None)
                path = self.serve(style, [ScopedToken], decorator=decorator)
                with connection.execute_wrapper(lock_at_start_of_block):
                    self.assertRaisesRegex(OperationalError, "locked", self.post, path)
                self.assertEqual(self.post(path).status_code, 201)

    def test_a_race_causes_no_second_run_if_the_view_starts_without_the_lock(self):
        self.configure("IMMEDIATE", atomic_requests=False)
        self.post(self.prepare(load_user, spend_credit, "method"))
        self.authenticate.assert_called_once()
