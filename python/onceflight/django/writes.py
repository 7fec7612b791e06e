"""Observes whether a view's writes survive, without changing its statements or transactions."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from enum import IntEnum
from typing import Any, Dict, Iterator

from .._once.sql import bare_text, has_changed_no_rows, may_write
from .patches import replaced, wrapped

SESSIONS = "django_session"
"""Django's session table. A write to it doesn't show that the view has done its work."""


class Effect(IntEnum):
    """The effect of statements. ``ATTEMPTED`` means that a write has failed or changed no rows."""

    NONE, ATTEMPTED, WRITTEN = range(3)


class WriteTracker:
    effect = Effect.NONE
    """The greatest effect that wasn't rolled back."""
    has_rolled_back_write = False
    """Whether a whole transaction was rolled back after a write."""
    has_statements = False
    is_request_rolled_back = False
    """Whether the block of ATOMIC_REQUESTS was rolled back."""
    has_failed_to_begin = False
    """Whether the block of ATOMIC_REQUESTS couldn't begin, so that Django never called the view."""

    def __init__(self, connection: Any, *, is_atomic_request: bool) -> None:
        """``is_atomic_request`` means that Django will put the view into a block for ATOMIC_REQUESTS."""
        self._connection = connection
        self._commit = connection.commit
        self._rollback = connection.rollback
        self._is_in_request_block = is_atomic_request
        # Within another transaction, the block of ATOMIC_REQUESTS is the first savepoint.
        self._is_request_a_savepoint = is_atomic_request and connection.in_atomic_block
        self._committed = Effect.NONE
        self._savepoints: Dict[str, Effect] = {}  # This maps each savepoint to ``effect`` at that point.

    @contextmanager
    def installed(self) -> Iterator[None]:
        with ExitStack() as stack:
            stack.enter_context(wrapped(self._connection, self._note_statement))
            # No execute wrapper sees the end of a transaction, and the application's tests count `on_commit` callbacks.
            stack.enter_context(replaced(self._connection, "commit", self._note_commit))
            stack.enter_context(replaced(self._connection, "rollback", self._note_rollback))
            yield

    def note_enclosing_block(self) -> None:
        """Records that the statements so far have begun the block of ``@once``, and are not the view's."""
        self.has_statements = False
        self._is_request_a_savepoint = self._is_in_request_block
        self._savepoints.clear()

    def forget_writes(self) -> None:
        self.effect = Effect.NONE
        self.has_rolled_back_write = False
        self._committed = Effect.NONE
        self._savepoints = dict.fromkeys(self._savepoints, Effect.NONE)

    def _note_commit(self) -> None:
        self._commit()
        self._committed = self.effect
        self._is_in_request_block = False

    def _note_rollback(self) -> None:
        self.has_rolled_back_write = self.has_rolled_back_write or self.effect > self._committed
        self.effect = self._committed
        self.is_request_rolled_back = self.is_request_rolled_back or self._is_in_request_block
        self._is_in_request_block = False
        self._rollback()

    def _note_statement(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        text = bare_text(_as_text(sql, context["cursor"]))
        is_first = not self.has_statements
        self.has_statements = True
        is_write = may_write(text) and SESSIONS not in text
        if is_write:
            self._note_effect(Effect.ATTEMPTED)
        try:
            result = execute(sql, params, many, context)
        except Exception:
            if is_first and self._is_in_request_block and text.startswith("BEGIN"):
                self.has_failed_to_begin = True
            raise
        if text.startswith("SAVEPOINT "):
            self._savepoints[text.split()[-1]] = self.effect
        elif text.startswith("ROLLBACK TO SAVEPOINT "):
            self._note_savepoint_rollback(text.split()[-1])
        elif is_write and not has_changed_no_rows(text, context["cursor"]):
            self._note_effect(Effect.WRITTEN)
        return result

    def _note_effect(self, effect: Effect) -> None:
        self.effect = max(self.effect, effect)
        if self._connection.autocommit:
            self._committed = self.effect

    def _note_savepoint_rollback(self, savepoint: str) -> None:
        self.effect = self._savepoints.get(savepoint, self._committed)
        if self._is_request_a_savepoint and savepoint == next(iter(self._savepoints), None):
            self.is_request_rolled_back = True


def _as_text(sql: Any, cursor: Any) -> str:
    """Drivers also accept bytes, and psycopg accepts its own query types."""
    if hasattr(sql, "as_string"):
        sql = sql.as_string(cursor.cursor)
    return sql.decode("latin-1") if isinstance(sql, bytes) else str(sql)
