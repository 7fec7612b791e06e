"""The life of a request with a key, in any framework: who leads, what the view commits, what becomes of the key.

An adapter gives it two things. A `Database` runs our own short transactions. A `Transaction` is the view's, which stays
as the view has it, except that we write one row before each commit. That is the lead's mark (see ``steps``). With
``only_database``, it is the record itself where the transaction can change that; the renewals stop first.
"""

from __future__ import annotations

import itertools
import logging
import os
import time
import weakref
from contextlib import suppress
from dataclasses import replace
from threading import Lock
from typing import Callable, Iterator, List, Optional, Protocol, TypeVar

from .._http import cors
from .._http.rules import (
    HAS_BEGUN,
    HAS_FAILED,
    HAS_WRITTEN,
    KEEP,
    MAY_HAVE_HAPPENED,
    NOT_EXECUTED,
    NOTHING_HAPPENED,
    SHOWS_ERRORS,
    TELLS_OF_AN_ERROR,
    Answer,
    Verdict,
)
from . import leases
from .application import BUSY, FREE, HELD, Asked, Lost, Once
from .leases import chores
from .steps import IN_PROGRESS, MISMATCH, Claimed, Kept, Name, Reply, Silent, SqlLead, Steps, Values, run

T = TypeVar("T")
Execute = Callable[[str, Values], Reply]

LONG = 100.0
"""Seconds of work after which the log tells that a key is still taken."""
PATIENCE = 24 * 3600.0
"""Seconds for which a process tries to settle a key."""
OLDER_THAN_THE_TABLE = 1412
"""MySQL's error for a transaction that has read before the first claim made the table. The transaction goes on."""


class Away(Exception):
    """There is no connection to the database."""


class Contention(Exception):
    """Another transaction is in the way of a short one, which may be tried again."""


def is_contention(error: Optional[BaseException]) -> bool:
    """Of a driver's error. Postgres has states, MySQL numbers, and SQLite says that it is locked."""
    codes = _codes(error)
    is_locked = any(isinstance(it, str) and it.startswith("database") and "locked" in it for it in codes)
    return is_locked or any(code in ("40001", "40P01", "55P03", 1020, 1205, 1213, 3572) for code in codes)


def _codes(error: Optional[BaseException]) -> List[object]:
    first = error.args[0] if error is not None and error.args else None
    codes = [getattr(error, name, None) for name in ("sqlstate", "pgcode", "errno")]
    return [*codes, first.get("C") if isinstance(first, dict) else first]


class Database(Protocol):
    log: logging.Logger

    @property
    def file(self) -> Optional[str]:
        """That of SQLite, after the first transaction. Empty: nobody else sees the records, as in a test."""

    def apart(self, steps: Callable[[], Steps[T]], *, needs_transaction: bool = False) -> T:
        """Runs steps outside of the view's transaction, and commits. Raises Away and Contention."""

    def in_background(self, steps: Callable[[], Steps[T]]) -> T:
        """The same, on a thread that serves no request."""


class Transaction(Protocol):
    @property
    def has_written(self) -> bool:
        """The view has written something that stays."""

    @property
    def is_undone(self) -> bool:
        """The view has answered, and its framework rolls back what it has written."""

    def end(self, *, undoes: bool, goes_on: bool = False) -> None:
        """Commits what waits for the answer, or undoes it. ``goes_on``: a stream follows."""


class Work:
    """It is the `Keeper` of its request."""

    error: Optional[BaseException] = None
    """What the view has raised."""
    shows_errors = False
    """The answer shows a form again, with its errors."""
    tells_of_an_error = False
    """The view has left the customer a message of an error, and none of a success."""
    is_unknown = False
    """Nobody knows whether the view took effect."""
    refusal: Optional[Answer] = None
    """What the client gets if the view mustn't run: a replay, too."""
    transaction: Optional[Transaction] = None
    is_due = False

    def __init__(self, once: Once, asked: Asked, database: Database) -> None:
        self.once, self.asked, self._database = once, asked, database
        self.most, self.finish_within = once.max_response, once.finish_within
        self._token = os.urandom(16)
        self._lead: Optional[SqlLead] = None
        self._life: Optional[_Life] = None
        self._turn = Lock()  # between a claim in a thread, and a request that is cancelled
        self._has_left = self._has_entered = self._has_mark = self._lacks_mark = False
        self._answer: Optional[Answer] = None
        self._is_whole, self._signs = True, 0

    # Who does the work?

    def pauses(self) -> Iterator[float]:
        """Call ``claim`` after each pause. When they end, the view may run, unless there is a ``refusal``."""
        until = time.monotonic() + (0 if self.asked.only_waits else self.once.wait)
        for pause in itertools.chain((0, 0.05, 0.1, 0.2), itertools.repeat(0.3)):
            yield max(0, min(pause, until - time.monotonic()))
            if self._life is not None or self.refusal is not None:
                return
            if time.monotonic() >= until:
                self.refusal = self.refuse(self._waits_for)
                return

    @property
    def leads(self) -> bool:
        return self._lead is not None and self.refusal is None

    def claim(self) -> None:
        try:
            claimed = self._ask()
        except Contention:
            claimed = BUSY
        except BaseException as error:
            self._withdraw()
            if not isinstance(error, Away):
                raise
            self._database.log.error("%s is refused, because the database is away: %s", self.what, error)
            self.refusal = self.refuse(BUSY)
            return
        if isinstance(claimed, SqlLead):
            self._take(claimed)
        elif isinstance(claimed, Kept):
            self.refusal = self.once.replay(self.asked, claimed)
        elif claimed in (IN_PROGRESS, BUSY):
            self._waits_for = claimed
        else:
            assert isinstance(claimed, int), "a silent lead was looked into"
            self.refusal = self.refuse(claimed)

    def _ask(self) -> Claimed:
        database, records = self._database, self.once.records
        while True:
            try:
                claimed = database.apart(self._claim)
            except Contention:  # mostly with another click, whose record is there by now
                claimed = database.apart(self._claim)
            if not isinstance(claimed, Silent):
                return claimed
            silent = claimed
            if database.file and leases.is_held(database.file, silent.epoch):
                return IN_PROGRESS
            try:
                found = database.apart(lambda: records.recover(silent), needs_transaction=True)  # noqa: B023
            except Contention:  # its leader is committing
                return IN_PROGRESS
            if found is not None:
                return found

    def _claim(self) -> Steps[Claimed]:
        asked, lease = self.asked, PATIENCE if self._database.file == "" else leases.LEASE

        def by(name: Name) -> Steps[Claimed]:
            return self.once.records.claim(
                name, self._token, lease, note=asked.note, is_repeatable=asked.only_database, signpost=asked.signpost
            )

        claimed = yield from by(asked.name)
        if claimed == MISMATCH and asked.former is not None:
            claimed = yield from by(asked.name._replace(fingerprint=asked.former))
        for name in asked.spellings:
            if isinstance(claimed, Kept) and claimed.is_by_signpost:
                claimed = yield from by(name)
        return claimed

    def _take(self, lead: SqlLead) -> None:
        life = _Life(self, self._database, lead)
        with self._turn:
            self._lead, self._life, has_left = lead, life, self._has_left
        if self.asked.only_waits:  # for an answer that will never come
            self.refusal = self.refuse(NOT_EXECUTED)
        if has_left or self.asked.only_waits:
            self._settle(FREE)

    def _withdraw(self) -> None:
        """A claim that has failed may have been granted, or may still be on its way."""
        name, token, records = self.asked.name, self._token, self.once.records
        if self._database.file is None:
            for after in (0, leases.LEASE):
                _owe(self._database, lambda: records.withdraw(name, token), after)

    def enter(self) -> bool:
        """The view begins, unless its request was cancelled."""
        with self._turn:
            self._has_entered = not self._has_left
            return self._has_entered

    def leave(self) -> bool:
        """The request is cancelled. Waits for nothing. False: its view has begun."""
        with self._turn:
            self._has_left, lead = not self._has_entered, self._lead
        if self._has_left and lead is not None:
            chores.add(lambda: self._settle(FREE, self._database.in_background), 0)
        return self._has_left

    def refuse(self, reason: int) -> Answer:
        return self.once.refuse(reason, self.asked)

    # While it works

    def mark(self, execute: Execute) -> None:
        """For the view's transaction, just before it commits. Raises Lost."""
        if self._lead is None:
            return
        verdict = None if self._answer is None else self._judge()
        records, ttl, is_first = self.once.records, self.once.ttl(self.asked), not self._has_mark
        self._has_mark = True
        is_ours = None
        if is_first and self.asked.only_database and verdict is not None and verdict.keep == KEEP:
            is_ours = self._complete(self._lead, verdict, execute)
        if not (run(records.mark(self._lead, verdict, ttl), execute) if is_ours is None else is_ours):
            raise Lost(f"{self.what} took too long: another request has taken over, or staff have decided")

    def _complete(self, lead: SqlLead, verdict: Verdict, execute: Execute) -> Optional[bool]:
        """Writes the answer into the record itself. An earlier release knows no marks, and repeats such work if its
        record is still open. None: this transaction can't change the record."""
        records, life = self.once.records, self._life
        if life is None or self._database.file == "" or not run(records.sees_renewals(), execute):
            return None
        # On another node of a cluster, a renewal wouldn't wait for this transaction: it would abort it.
        if not life.stop_renewals():
            return None
        try:
            return run(records.settle(lead, verdict, self.once.ttl(self.asked), has_mark=False), execute)
        except Exception as error:
            if OLDER_THAN_THE_TABLE not in _codes(error.__cause__):
                raise
            life.resume_renewals()
            return None

    def is_final(self) -> None:
        """Rows have committed that no failure undoes. So from now on, a failure holds the key."""
        self._lacks_mark = self._lacks_mark or self.asked.only_database and not self._has_mark
        self.asked = replace(self.asked, only_database=False, has_committed=True)

    @property
    def has_answer(self) -> bool:
        return self._answer is not None

    def note(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Verdict:
        """Takes the view's answer, for a commit that comes before ``settle``."""
        self._answer, self._is_whole, self._signs = answer, is_whole, signs
        return self._judge()

    def begin(self, head: Answer) -> Answer:
        """A stream may tell of the order, so what waits for the answer commits now."""
        verdict = self.note(head, is_whole=False, signs=HAS_BEGUN)
        if verdict.keep != KEEP:
            return self.settle(head, is_whole=False)
        self._answer = None  # no commit may store half of it
        self._end(undoes=False, goes_on=True)
        self.is_final()
        return head.telling(verdict.told)

    def go_on(self) -> None:
        """A stream needn't say that it lives."""

    # How it ends

    def settle(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Answer:
        verdict = self.note(answer, is_whole=is_whole, signs=signs)
        try:
            self.conclude(verdict)
        except Lost:
            if not is_whole or self.asked.has_committed:
                raise
            return cors.granted(self.refuse(BUSY), answer.headers)
        return answer.telling(verdict.told)

    def fail(self, error: BaseException) -> None:
        self.error = self.error or error
        self.conclude(self._judge() if self._has_entered else FREE)

    def _judge(self) -> Verdict:
        signs = self._signs | SHOWS_ERRORS * self.shows_errors | TELLS_OF_AN_ERROR * self.tells_of_an_error
        view = self.transaction
        signs |= HAS_WRITTEN if view is None else HAS_FAILED if view.is_undone else HAS_WRITTEN * view.has_written
        verdict = self.once.judge(self.asked, self._answer, is_whole=self._is_whole, signs=signs, error=self.error)
        # A rollback frees the key only if nothing has committed. The mark tells that to the next request.
        is_in_doubt = self._has_mark and self.asked.only_database and verdict.undoes
        return HELD._replace(undoes=True) if is_in_doubt else verdict

    def conclude(self, verdict: Verdict) -> None:
        if self._lead is None:
            return
        if verdict.fault is not None:
            self._database.log.warning("%s: %s", self.what, verdict.fault)
        self._end(undoes=verdict.undoes or not self._has_entered)
        self._settle(verdict)

    def _end(self, *, undoes: bool, goes_on: bool = False) -> None:
        try:
            if self.transaction is not None:
                self.transaction.end(undoes=undoes, goes_on=goes_on)
        except BaseException:
            self._settle(HELD if self._has_entered else FREE)  # its mark tells whether it was committed
            raise

    def _settle(self, verdict: Verdict, apart: Optional[Callable[..., bool]] = None) -> None:
        with self._turn:
            lead, self._lead = self._lead, None
        if lead is None or self._life is None:
            return
        life, records, ttl, has_mark = self._life, self.once.records, self.once.ttl(self.asked), self._has_mark
        log, lacks_mark = self._database.log, self._lacks_mark
        self.is_unknown = verdict.keep == MAY_HAVE_HAPPENED and (
            self.asked.has_committed or not self.asked.only_database
        )
        if self.is_unknown:
            log.error("%s: it isn't known whether this took effect", self.what)

        def steps() -> Steps[bool]:
            if lacks_mark and verdict.keep == MAY_HAVE_HAPPENED:  # else its work would count as undone
                yield from records.mark(lead)
            return (yield from records.settle(lead, verdict, ttl, has_mark=has_mark))

        try:
            if not (apart or self._database.apart)(steps) and verdict.keep != NOTHING_HAPPENED and not has_mark:
                log.error("%s took too long: another request has taken over, or staff have decided", self.what)
        except Exception as error:
            log.error("%s: its key is settled as soon as the database takes it: %s", self.what, error)
            _owe(self._database, steps, 0, life.end)
        else:
            life.end()
            if verdict.keep == MAY_HAVE_HAPPENED and has_mark:
                self._recover(lead)
            if self._token[0] < 3:  # by chance: a server's epochs may all be odd
                with suppress(Exception):
                    (apart or self._database.apart)(records.purge)

    def _recover(self, lead: SqlLead) -> None:
        """The next request would do it, unless an earlier release gets that one, which knows no marks."""
        with suppress(Exception):
            silent = Silent(lead.id, lead.epoch)
            self._database.apart(lambda: self.once.records.recover(silent), needs_transaction=True)

    @property
    def what(self) -> str:
        return self.asked.note


class _Life:
    """Tells others that a lead lives, for as long as somebody has its work."""

    def __init__(self, work: Work, database: Database, lead: SqlLead) -> None:
        self._work, self._records, self._database, self._lead = weakref.ref(work), work.once.records, database, lead
        self._long = time.monotonic() + LONG
        self._lock: Optional[leases.Lock] = None
        self._is_over = self._is_stopped = False
        self._renewals, self._turn = 0, Lock()  # how many are on their way
        if database.file:
            try:
                self._lock = leases.Lock(database.file, lead.epoch)
            except OSError as error:
                database.log.warning("%s: others can't see that it is at work: %s", work.what, error)
        if database.file != "":
            chores.add(self._beat, leases.LEASE / 3)

    def _beat(self) -> Optional[float]:
        work = self._work()
        if work is None or self._is_over:
            return None
        if time.monotonic() > self._long:
            self._long = float("inf")
            self._database.log.warning("%s has been at work for %d seconds, and still has its key", work.what, LONG)
        if self._database.file is None:
            # Also if this one hangs on a connection that has died without a word.
            chores.add(self._beat, leases.LEASE / 3)
            self._renew(work.what)
            return None
        return leases.LEASE / 3

    def _renew(self, what: str) -> None:
        with self._turn:
            if self._is_stopped:
                return
            self._renewals += 1
        try:
            self._database.in_background(lambda: self._records.renew(self._lead, leases.LEASE))
        except Exception as error:
            self._database.log.warning("%s can't renew its lease: %s", what, error)
        finally:
            with self._turn:
                self._renewals -= 1

    def stop_renewals(self) -> bool:
        """False: one is on its way, and they go on. It may need the caller's event loop, so this doesn't wait."""
        with self._turn:
            self._is_stopped = not self._renewals
            return self._is_stopped

    def resume_renewals(self) -> None:
        self._is_stopped = False

    def end(self) -> None:
        self._is_over = True
        chores.drop(self._beat)
        if self._lock is not None:
            self._lock.release()


def _owe(
    database: Database, steps: Callable[[], Steps[T]], after: float, then: Callable[[], None] = lambda: None
) -> None:
    """Runs the steps as soon as the database takes them."""
    since = time.monotonic()

    def chore() -> Optional[float]:
        try:
            database.in_background(steps)
        except (Away, Contention):
            waited = time.monotonic() - since
            if waited < PATIENCE:
                return min(0.2 + waited / 20, 30)
        except Exception:
            database.log.exception("a key can't be settled")
        then()
        return None

    chores.add(chore, after)
