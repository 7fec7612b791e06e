"""One view at work. What it writes and what it answers commit together, or neither does."""

from __future__ import annotations

import logging
import time
from typing import Any, Callable, Dict, Optional, Tuple, Union

from django.db import DatabaseError, connections, transaction
from django.http.response import HttpResponseBase

from .._http_rules import (
    HAS_BEGUN,
    HAS_FAILED,
    HAS_WRITTEN,
    KEEP,
    NOTHING_HAPPENED,
    SAYS,
    SHOWS_ERRORS,
    TELLS_OF_AN_ERROR,
    Answer,
    Verdict,
)
from .._once import BUSY, Asked, Lost, Streaming
from .._records_in_sql import Lead, Steps, run
from . import streams
from .conf import database, rules
from .database import Locked, execute, in_short_transaction, lock_errors
from .late_begin import LateBegin

EXECUTION = "_onceflight_execution"
"""A request's attribute while its view works."""

WRITES = ("INSERT", "UPDATE", "DELETE")
SESSIONS = "django_session"
"""Django's table of sessions. A write there is no sign that the view has done its work."""

log = logging.getLogger("onceflight.django")


def begin(asked: Asked, *, uses_transaction: bool) -> Union[Execution, Answer]:
    """Finds out who runs the view: this request, unless there is an Answer."""
    for turn in rules().turns(asked):
        try:
            with lock_errors(), transaction.atomic(using=database()):
                turn.take(execute)
        except Locked:
            turn.put_off()
        time.sleep(turn.pause)
    if not isinstance(turn.result, Lead):
        assert turn.result is not None, "the last turn has a result"
        return turn.result
    execution = Execution(asked, turn.result)
    if uses_transaction:
        try:
            with lock_errors():
                execution.start()
        except (Lost, Locked):
            return rules().refuse(BUSY, asked)
    else:
        execution.watch()
    return execution


class Execution:
    """It is the `StreamKeeper` of a streaming response."""

    error: Optional[BaseException] = None
    """What the view has raised."""
    shows_errors = False
    """The view has shown a form with its errors: see ``failures.py``."""
    tells_of_an_error = False
    """The view has left the customer a message of an error. If it has written something, that may be of a lost mail."""
    has_written = False
    """It has written to the database, and not undone that by a savepoint."""
    is_unknown = False
    """Nobody knows whether the view took effect."""
    undone = False
    """``ATOMIC_REQUESTS`` has rolled back what the view did, within the transaction here, though it has answered."""

    def __init__(self, asked: Asked, lead: Lead) -> None:
        self.asked, self.lead = asked, lead
        self.transaction: Optional[transaction.Atomic] = None
        self._savepoints: Dict[str, bool] = {}  # with what has_written was
        self._wrappers: Tuple[Any, ...] = ()
        self.most, self.finish_within = rules().max_response, rules().finish_within
        self._streaming: Optional[Streaming] = None
        self.reader: Optional[streams.Reader] = None

    def start(self) -> None:
        """Begins the view's transaction."""
        connection = connections[database()]
        begins_late = connection.vendor == "sqlite" and not connection.in_atomic_block
        if begins_late:
            self.watch(LateBegin())
        self.transaction = transaction.atomic(using=database())
        self.transaction.__enter__()
        if begins_late:
            return
        try:
            if not run(rules().records.start(self.lead), execute):
                raise Lost
        except BaseException:
            self.fail(Lost())
            raise
        self.watch()

    def watch(self, *wrappers: Any) -> None:
        """Sees each statement of the view, before ``wrappers`` do."""
        self._wrappers = (self._watch, *wrappers)
        connections[database()].execute_wrappers.extend(self._wrappers)

    def _unwrap(self) -> None:
        installed = connections[database()].execute_wrappers
        for wrapper in self._wrappers:
            installed.remove(wrapper)
        self._wrappers = ()

    def _watch(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        text = sql if isinstance(sql, str) else ""  # drivers have types of their own, too
        if text.startswith("SAVEPOINT "):
            self._savepoints[text.split()[-1]] = self.has_written
        elif text.startswith("ROLLBACK TO SAVEPOINT "):
            savepoint = text.split()[-1]
            self.has_written = self._savepoints.get(savepoint, False)
            # ATOMIC_REQUESTS has put the first one around the view.
            is_atomic = context["connection"].settings_dict["ATOMIC_REQUESTS"]
            self.undone = self.undone or is_atomic and savepoint == next(iter(self._savepoints), "")
        elif text.lstrip()[:6].upper() in WRITES and SESSIONS not in text:
            self.has_written = True
        return execute(sql, params, many, context)

    def finish(self, response: HttpResponseBase) -> None:
        """Commits, and keeps the response if it is one to keep. Raises Lost if another request has taken over."""
        headers = [(name, value) for name, value in response.items()]
        headers += [("Set-Cookie", cookie.OutputString()) for cookie in response.cookies.values()]
        answer = Answer(response.status_code, headers, b"" if response.streaming else response.content)
        is_undone = self.transaction is not None and (self.undone or transaction.get_rollback(using=database()))
        self.has_written = self.has_written and not is_undone
        signs = HAS_FAILED * is_undone | HAS_BEGUN * response.streaming
        verdict = self._judge(answer, not response.streaming, signs)
        if self.error is not None or is_undone or verdict.undoes:
            self._roll_back(self.error or RuntimeError(f"the view has answered {answer.code}"), verdict)
        elif response.streaming and verdict.keep == KEEP:
            self._streaming = Streaming(rules(), self.asked, self.lead)
            self._commit(self._streaming.go_on)
            self.asked = self._streaming.asked
            self.reader = streams.record(response, answer, self)
        else:
            self._commit(lambda: rules().settle(self.asked, self.lead, verdict))
        response.headers.pop(SAYS, None)
        if verdict.told:
            response.headers["Onceflight-Keep"] = verdict.told

    def _judge(self, answer: Optional[Answer], is_whole: bool, signs: int) -> Verdict:
        signs |= SHOWS_ERRORS * self.shows_errors | TELLS_OF_AN_ERROR * self.tells_of_an_error
        signs |= HAS_WRITTEN * self.has_written
        verdict = rules().judge(self.asked, answer, is_whole=is_whole, signs=signs, error=self.error)
        if verdict.fault is not None:
            log.warning("%s: %s", self._what(), verdict.fault)
        return verdict

    def _commit(self, steps: Callable[[], Steps[bool]]) -> None:
        work = self.transaction
        if work is None:
            self._unwrap()
            if not self._apart(steps):
                log.error("%s: the answer isn't kept, because the view took too long", self._what())
            return
        try:
            if not run(steps(), execute):
                raise Lost
        except BaseException as error:
            self.fail(error)
            raise
        self.transaction = None
        try:
            work.__exit__(None, None, None)
        except BaseException as error:
            # Nobody knows whether it was committed. If it was, this changes nothing.
            self.fail(error)
            raise
        finally:
            self._unwrap()

    def fail(self, error: BaseException) -> None:
        """Undoes what the view has written, and frees the key or holds it."""
        self._roll_back(error, rules().judge(self.asked, error=error))

    def _roll_back(self, error: BaseException, verdict: Verdict) -> None:
        work, self.transaction = self.transaction, None
        if work is not None:
            try:
                work.__exit__(type(error), error, error.__traceback__)
            except DatabaseError:
                log.exception("%s: the database is away, which undoes what the view has written", self._what())
        self._unwrap()
        self.is_unknown = verdict.keep != NOTHING_HAPPENED
        if self.is_unknown:
            log.error("%s: it isn't known whether this took effect. The admin lists it.", self._what())
        try:
            self._apart(lambda: rules().settle(self.asked, self.lead, verdict))
        except DatabaseError:
            self.is_unknown = True
            log.exception("%s: the database is away, so the key is held", self._what())

    def _apart(self, steps: Callable[[], Steps[bool]]) -> bool:
        for _ in range(3):
            try:
                with lock_errors():
                    return in_short_transaction(steps())
            except Locked:
                continue
        log.error("%s: the database was locked, so the key is held", self._what())
        return True

    # The rest of a stream

    @property
    def is_due(self) -> bool:
        return self._streaming is not None and self._streaming.is_due

    def go_on(self) -> None:
        assert self._streaming is not None, "it is due"
        try:
            self._apart(self._streaming.go_on)
        except DatabaseError as error:
            log.error("%s: the database is away: %s", self._what(), error)

    def settle(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Answer:
        verdict, self._streaming = self._judge(answer, is_whole, signs), None
        self._commit(lambda: rules().settle(self.asked, self.lead, verdict))
        return answer

    def _what(self) -> str:
        return self.asked.name.key.decode("utf-8", "replace").split("\n")[-1]
