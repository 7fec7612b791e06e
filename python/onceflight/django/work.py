"""Runs one Django view. With ``@once``, its writes and its response commit atomically."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Any, Dict, Iterator, Optional, Tuple

from django.db import DatabaseError, connections, transaction
from django.http import HttpRequest
from django.http.response import HttpResponseBase

from .._http.rules import HAS_BEGUN, KEEP, KEEP_HEADER, Answer, Verdict
from .._once.policy import DEFAULT_POLICY
from .._once.records import RELEASED
from .._once.work import LeaseLost, Work
from . import streams
from .conf import database
from .database import DjangoDatabase, records
from .isolation import read_defeats_locks
from .late_begin import LateBegin
from .users import unload_session_user, user_id_of

WRITES = ("INSERT", "UPDATE", "DELETE")
SESSIONS = "django_session"
"""Django's session table. A write to it doesn't show that the view has done its work."""


class DjangoWork(Work):
    relay: Optional[streams.Relay] = None
    has_reached_view = False
    """Whether the request has passed the decorators above ``@once``."""

    def start(self, *, uses_transaction: bool) -> None:
        """Waits for the lead. Afterwards the view may run, unless ``early_response`` is set."""
        self.wait_for_lead()
        if self.early_response is None:
            self.transaction = view = ViewTransaction(self)
            try:
                view.start(uses_transaction)
            except BaseException as error:
                self.fail(error)
                raise
            self.enter()

    def unload_user(self, request: HttpRequest) -> None:
        """Lets the view load the session's user again, within its transaction and lock."""
        assert isinstance(self.transaction, ViewTransaction), "only a request that runs its view has a transaction"
        unload_session_user(request, self.transaction.without_snapshot)

    def reach_view(self, request: HttpRequest) -> None:
        """Records that the request has passed the decorators above ``@once``, which may have set its user."""
        # A replay ends at the outermost of several wrappers, so only the user at that wrapper can be compared.
        if not self.has_reached_view and self.request.initial_digest is not None:
            self.request.reader.user = user_id_of(getattr(request, "user", None)) or ""
        self.has_reached_view = True

    def finish(self, response: HttpResponseBase) -> None:
        """Commits the transaction and settles the record. Raises LeaseLost if another request has taken over."""
        headers = [*response.items(), *(("Set-Cookie", cookie.OutputString()) for cookie in response.cookies.values())]
        captured = Answer(response.status_code, headers, b"" if response.streaming else response.content)
        verdict = self.set_response(captured, is_complete=not response.streaming, flags=HAS_BEGUN * response.streaming)
        if response.streaming and verdict.keep == KEEP:
            self.begin(captured)
            self.relay = streams.record(response, captured, self)
        else:
            self.end_and_settle(verdict)
        response.headers.pop(KEEP_HEADER, None)
        if verdict.keep_header:
            response.headers["Onceflight-Keep"] = verdict.keep_header

    def _classify(self) -> Verdict:
        """Releases the key if a decorator has rejected the request, whatever the status of that rejection."""
        return super()._classify() if self.has_reached_view or self.policy is DEFAULT_POLICY else RELEASED


class ViewTransaction:
    """Implements the `Transaction` protocol of a `Work` on the request's own connection."""

    has_written = False
    """Whether the view has made a write that wasn't rolled back to a savepoint."""

    def __init__(self, work: DjangoWork) -> None:
        self._work = work
        self._atomic: Optional[transaction.Atomic] = None
        self._savepoints: Dict[str, bool] = {}  # This maps each savepoint to ``has_written`` at that point.
        self._wrappers: Tuple[Any, ...] = ()
        # Whether the `atomic` block of ATOMIC_REQUESTS, which is nested in this transaction, was rolled back.
        self._inner_block_rolled_back = False
        self._has_statements = False

    def start(self, uses_transaction: bool) -> None:
        connection = connections[database()]
        begins_late = uses_transaction and connection.vendor == "sqlite" and not connection.in_atomic_block
        if begins_late:
            self._wrap(LateBegin())
        if uses_transaction:
            atomic = transaction.atomic(using=database())
            atomic.__enter__()
            self._atomic = atomic
        if not begins_late:
            self._wrap()

    @property
    def is_rolled_back(self) -> bool:
        return self._atomic is not None and (
            self._inner_block_rolled_back or transaction.get_rollback(using=database())
        )

    @contextmanager
    def without_snapshot(self) -> Iterator[None]:
        """Keeps the block's queries from starting MySQL's snapshot, which would defeat a row lock that follows.

        A rollback to a savepoint discards the snapshot if the transaction had not used a table before that savepoint.
        The savepoint is omitted after any statement, which may have raised the isolation level or used an engine
        without savepoints.
        """
        connection = connections[database()]
        if self._atomic is None or self._has_statements or not read_defeats_locks(connection):
            yield
            return
        savepoint = connection.savepoint()
        yield
        if not self.has_written:  # An authentication backend may have written a row.
            connection.savepoint_rollback(savepoint)

    def end(self, *, rolls_back: bool, is_streaming: bool = False) -> None:
        error: Optional[BaseException] = self._work.error
        try:
            if self._atomic is None:
                return
            if rolls_back or error is not None or self.is_rolled_back:
                return self._roll_back(error or LeaseLost())
            try:
                self._work.mark(records())
            except BaseException as failure:
                self._roll_back(failure)
                raise
            atomic, self._atomic = self._atomic, None
            atomic.__exit__(None, None, None)
        finally:
            installed = connections[database()].execute_wrappers
            installed[:] = [wrapper for wrapper in installed if wrapper not in self._wrappers]

    def _roll_back(self, error: BaseException) -> None:
        atomic, self._atomic = self._atomic, None
        assert atomic is not None, "only an open transaction is rolled back"
        try:
            atomic.__exit__(type(error), error, error.__traceback__)
        except DatabaseError:
            DjangoDatabase.log.exception(
                "%s: the connection failed, so the view's writes are rolled back", self._work.request.note
            )

    def _wrap(self, *wrappers: Any) -> None:
        """Installs ``_track_writes`` so that it sees each of the view's statements before ``wrappers`` do."""
        self._wrappers = (self._track_writes, *wrappers)
        connections[database()].execute_wrappers.extend(self._wrappers)

    def _track_writes(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        self._has_statements = True
        text = sql if isinstance(sql, str) else ""  # Drivers also accept their own query types.
        if text.startswith("SAVEPOINT "):
            self._savepoints[text.split()[-1]] = self.has_written
        elif text.startswith("ROLLBACK TO SAVEPOINT "):
            savepoint = text.split()[-1]
            self.has_written = self._savepoints.get(savepoint, False)
            # ATOMIC_REQUESTS puts the first savepoint around the whole view.
            is_atomic = context["connection"].settings_dict["ATOMIC_REQUESTS"]
            self._inner_block_rolled_back = (
                self._inner_block_rolled_back or is_atomic and savepoint == next(iter(self._savepoints), "")
            )
        elif text.lstrip()[:6].upper() in WRITES and SESSIONS not in text:
            self.has_written = True
        return execute(sql, params, many, context)
