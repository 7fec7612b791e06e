"""What the adapters of web frameworks have in common: whose key it is, which record that is, and what an answer says.

A framework knows the user, the session, the route and the transaction, so its adapter runs a view like this, here with
SQLAlchemy. ``Once`` itself does no I/O:

    once = Once("postgresql")

    def on(connection):                             # what runs a query there
        def execute(sql, values):
            result = connection.execute(text(sql), values)
            return [tuple(row) for row in result] if result.returns_rows else result.rowcount
        return execute

    asked = once.ask("POST", "/orders/7/pay", caller=caller_of(user=5), key=form[FIELD], body=body, ...)
    for turn in once.turns(asked):                  # until it is known who does the work, or the wait is over
        with engine.begin() as connection:          # a short transaction of its own
            turn.take(on(connection))
        time.sleep(turn.pause)                      # or `await asyncio.sleep(...)`
    if isinstance(turn.result, Answer):             # a replay, or a refusal
        return turn.result
    lead = turn.result
    try:
        with session.begin():                       # the view's transaction
            if not run(once.records.start(lead), on(session)):
                raise Lost
            verdict = once.judge(asked, Answer(*view()))
            if not run(once.settle(asked, lead, verdict), on(session)):
                raise Lost                          # which rolls back
    except BaseException as error:
        with engine.begin() as connection:
            run(once.settle(asked, lead, once.judge(asked, error=error)), on(connection))
        raise

A view that needs no transaction runs between ``turns`` and ``settle``, with a ``lease`` as long as it may take.
"""

from __future__ import annotations

import itertools
import logging
import time
from dataclasses import dataclass, replace
from functools import partial
from typing import Callable, Dict, Iterable, Iterator, NamedTuple, Optional, TypeVar, Union

from . import _checks, _native
from ._forms import FIELD as FIELD
from ._forms import waiting_form
from ._http_middleware import VERIFIED
from ._http_rules import (
    AT_MOST_ONCE,
    HAS_FAILED,
    KEEP,
    MAY_HAVE_HAPPENED,
    NOTHING_HAPPENED,
    ONLY_DATABASE,
    SAYS,
    USUAL,
    VIEW,
    Answer,
    Field,
    Rules,
    Verdict,
    checked_fields,
    latin,
    no_field,
    to_request,
)
from ._pages import Document, Page
from ._records_in_sql import (
    BRIEF,
    IN_PROGRESS,
    MISMATCH,
    UNKNOWN,
    Claimed,
    Kept,
    Lead,
    Name,
    Records,
    Reply,
    Steps,
    Values,
    run,
)
from .errors import NothingHappened, NotKept, StoreFailed
from .fingerprint import fingerprint

T = TypeVar("T")

REQUESTS, ROUTES = b"onceflight: requests", b"onceflight: routes"
"""The scopes of the records: those with a client's key, and those with a route's."""

OWNER = "Onceflight-Owner"
"""Is kept with the answer to a route's key, and never sent: whose answer it is."""

GUEST = "_onceflight_guest"
"""What a session calls a visitor who isn't logged in. Some kinds of sessions change their own name each time."""

CLIENT = "client"
"""What staff read of a caller who is neither a user nor a guest with a session."""
NO_USER = (
    "%s %s has neither a user nor a session, so its key belongs to the header Authorization. After a new login, a retry"
    " is executed again. Name the user: in FastAPI by @once(user=...), in Flask by Idempotency(app, user=...)"
)

log = logging.getLogger("onceflight")

BUSY = StoreFailed.code
LONG = 30.0
"""Seconds that a view may take if no lock says that it is at work. Then others hear that its outcome isn't known."""
SILENT = VIEW.finish_within
"""The same for a stream between two pieces. A model may think for minutes, and only a piece renews the lease."""


class Caller(NamedTuple):
    """Who calls, as the framework has verified it."""

    principal: bytes
    label: str
    """For staff."""


def caller_of(*, user: Union[str, int, None] = None, session: str = "", authorization: bytes = b"") -> Caller:
    """The user; or the session of a guest; or the header ``Authorization`` of a client that has neither."""
    if user is not None:
        return Caller(VERIFIED + f"user {user}".encode(), f"user {user}")
    if session:
        return Caller(VERIFIED + f"session {session}".encode(), "guest")
    return Caller(authorization.replace(VERIFIED, b""), CLIENT)


class Lost(Exception):
    """The lead is over before its work has begun, or another caller has taken over. Nothing of the work may stay."""


@dataclass(frozen=True)
class Asked:
    """A request that is to be executed once."""

    name: Name
    request: _native.HttpRequest
    owner: str = ""
    """Whose answer it is, where the key is everybody's. Empty: the key is the caller's own."""
    only_database: bool = False
    """The work changes nothing but this database. So after a rollback, nothing has happened."""
    lease: float = BRIEF
    """Seconds that the work may take, if it has no transaction."""
    former: Optional[bytes] = None
    """What an earlier release has stored as this payload's fingerprint."""
    form: str = ""
    """HTML for a person who is to wait."""
    only_waits: bool = False
    """It comes from that form: it asks for the answer, and the work isn't to be done."""
    has_committed: bool = False
    """Its rows are final, and its answer is still coming."""


class Turn:
    """One attempt to find out who does the work."""

    result: Union[Lead, Answer, None] = None
    pause: float = 0
    """Seconds until the next turn."""

    def __init__(self, steps: Steps[Optional[Claimed]], judge: Callable[[Turn, Claimed], None]) -> None:
        self._steps, self._judge = steps, judge

    def take(self, execute: Callable[[str, Values], Reply]) -> None:
        """Asks the database. ``execute`` returns a query's rows, or how many rows it changed."""
        claimed = run(self._steps, execute)
        if claimed is not None:
            self._judge(self, claimed)

    def put_off(self) -> None:
        """In place of ``take``, or after it has failed: SQLite's file is locked."""
        self._judge(self, BUSY)


class Once:
    """The rules of one application. ``dialect`` is that of its database: ``sqlite``, ``postgresql`` or ``mysql``."""

    def __init__(
        self,
        dialect: str,
        *,
        wait: float = VIEW.wait,
        keep_for: float = VIEW.keep,
        ignore_fields: Iterable[str] = (),
        secret: Optional[bytes] = None,
        aliases: Iterable[str] = (),
        login_pages: Optional[Iterable[str]] = None,
        max_request: int = 16 << 20,
        max_response: int = 16 << 20,
        page: Optional[Page] = None,
        document: Optional[Document] = None,
    ) -> None:
        self.records = Records(dialect)
        self._has_warned = False
        self.wait = _checks.seconds("wait", wait, 1)
        self.keep_for = _checks.seconds("keep_for", keep_for, 86400)
        self.finish_within = VIEW.finish_within
        self.max_response = min(_checks.whole("max_response", max_response, 1 << 20), self.records.largest)
        if secret is not None:
            _checks.secret("secret", secret)
        aliases = _checks.hosts("aliases", aliases, "shop.example")
        if login_pages is not None:
            login_pages = _checks.pages("login_pages", login_pages, "/members/enter")
        self.rules = Rules(
            strict_keys=False,
            strip=(),
            retry_after=VIEW.retry_after,
            max_request=max_request,
            successes=None,
            secret=secret,
            problems="urn:onceflight:problem:",
            docs=None,
            aliases=aliases,
            login_pages=login_pages,
            page=page,
            document=document,
            ignore_fields=checked_fields(ignore_fields),
        )

    def ask(
        self,
        method: str,
        path: str,
        *,
        caller: Caller,
        field: Field = no_field,
        key: Optional[str] = None,
        route: Optional[str] = None,
        body: bytes = b"",
        content_type: Optional[str] = None,
        query: str = "",
        scheme: str = "",
        host: str = "",
        waits: Optional[str] = None,
        hidden: Optional[str] = None,
        only_database: bool = False,
        lease: float = BRIEF,
    ) -> Asked:
        """Names the record of a request. Raises Refused if the key can't be used.

        ``key`` is the client's, and belongs to its caller, method, host and path. ``route`` is a text such as
        ``order 7``, in place of that: the same for all callers, whatever the request says. ``path`` is without its
        percent-encoding. ``content_type`` None: the body counts by its bytes.

        ``hidden``: a person who has to wait gets a form that asks for the answer, with this HTML in it, such as a
        token. ``waits``: the field of that name, in a request of such a form."""
        request = to_request(
            method,
            field,
            scheme=scheme,
            body_len=len(body),
            key=latin(key or "route"),
            principal=caller.principal,
            host=latin(host),
            path=path.encode("utf-8", "surrogateescape"),
            query=latin(query) or None,
            content_type=None if content_type is None else latin(content_type),
            payload=body,
        )
        if route is not None:
            owner = fingerprint(b"caller", caller.principal).hex()
            form = "" if hidden is None else waiting_form(hidden)
            name = Name(ROUTES, route.encode())
            return Asked(name, request, owner, only_database, lease, None, form, waits is not None)
        if caller.label == CLIENT and not self._has_warned:
            self._has_warned = True
            log.warning(NO_USER, method, path)
        keyed = self.rules.identify(request)
        # Staff read the second line.
        text = keyed.name + f"\n{method} {path}, {caller.label}".encode("utf-8", "replace")
        payload = bytes(keyed.record.fingerprint) if waits is None else _unhex(waits)
        form = "" if hidden is None else waiting_form(hidden, keyed.key, payload.hex())
        name = Name(REQUESTS, text, payload)
        former = bytes(keyed.record.earlier_fingerprint) if waits is None else None
        return Asked(name, request, "", only_database, lease, former, form, waits is not None)

    def turns(self, asked: Asked, wait: Optional[float] = None) -> Iterator[Turn]:
        """Take each turn in a short transaction of its own. The last one has the result: a Lead, or an Answer."""
        until = time.monotonic() + (0 if asked.only_waits else self.wait if wait is None else wait)
        pauses = itertools.chain((0.05, 0.1, 0.2), itertools.repeat(0.3))

        is_claimed = False

        def judge(turn: Turn, claimed: Claimed) -> None:
            if claimed == BUSY and is_claimed:
                claimed = IN_PROGRESS  # its work has the lock
            if isinstance(claimed, Lead):
                turn.result = claimed
            elif isinstance(claimed, Kept):
                turn.result = self._replay(asked, claimed)
            elif claimed in (IN_PROGRESS, BUSY) and (left := until - time.monotonic()) > 0:
                turn.pause = min(left, next(pauses))
            else:
                turn.result = self.refuse(claimed, asked)

        def look() -> Steps[Optional[Claimed]]:
            nonlocal is_claimed
            claimed = yield from _by_either(asked, self.records.look)
            is_claimed = claimed == UNKNOWN
            return None if is_claimed else claimed

        while True:
            for steps in (look(), self._claim(asked)):
                turn = Turn(steps, judge)
                yield turn
                if turn.result is not None:
                    return
                if turn.pause:
                    break

    def judge(
        self,
        asked: Asked,
        answer: Optional[Answer] = None,
        *,
        is_whole: bool = True,
        signs: int = 0,
        error: Optional[BaseException] = None,
    ) -> Verdict:
        """What the view's answer says about the request, with the signs that the framework has seen and what the view
        has raised."""
        signs |= AT_MOST_ONCE | (ONLY_DATABASE if asked.only_database else 0) | (0 if error is None else HAS_FAILED)
        answer = answer or Answer(500, [], b"")
        headers = [*answer.headers, (OWNER, asked.owner)] if asked.owner else answer.headers
        is_undone = isinstance(error, (NothingHappened, Lost)) and not asked.has_committed
        answer = answer._replace(headers=[(SAYS, "no")] if is_undone else headers)
        is_whole = is_whole and len(answer.body) <= self.max_response
        verdict = self.rules.judge(asked.request, answer, is_whole, USUAL, signs)
        return verdict._replace(undoes=True) if is_undone else verdict

    def settle(self, asked: Asked, lead: Lead, verdict: Verdict) -> Steps[bool]:
        """False: another caller has taken over."""
        return self.records.settle(lead, verdict, None if asked.owner else self.keep_for)

    def refuse(self, reason: int, asked: Asked) -> Answer:
        """``reason`` is the ``code`` of an error such as Unknown, Timeout or StoreFailed; or ``NOT_EXECUTED`` or
        ``NO_RESPONSE``, if the view has failed."""
        words = OF_ROUTES.get(reason) if asked.owner else None
        return self.rules.refuse(reason, asked.request, asked.form if reason == IN_PROGRESS else "", words)

    def _claim(self, asked: Asked) -> Steps[Claimed]:
        claim = partial(self.records.claim, lease=asked.lease, takes_over=asked.only_database)
        claimed = yield from _by_either(asked, claim)
        if isinstance(claimed, Lead) and claimed.token[0] < 3:  # by chance: a server's epochs may all be odd
            yield self.records.purge()
        return claimed

    def _replay(self, asked: Asked, kept: Kept) -> Answer:
        answer = self.rules.replay_stored(asked.request, kept.status, kept.data)
        owners = [value for name, value in answer.headers if name.lower() == OWNER.lower()]
        if owners and owners != [asked.owner]:
            return self.refuse(NotKept.code, asked)  # done, and what it came to is another caller's
        return answer._replace(headers=[pair for pair in answer.headers if pair[0].lower() != OWNER.lower()])


class Streaming:
    """The lead of a view whose rows are committed, and whose answer is still coming."""

    def __init__(self, once: Once, asked: Asked, lead: Lead) -> None:
        self.asked = replace(asked, only_database=False, has_committed=True)  # no rollback undoes it any more
        self._records, self._lead, self._due = once.records, lead, 0.0

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._due

    def go_on(self) -> Steps[bool]:
        self._due = time.monotonic() + SILENT / 10
        return self._records.go_on(self._lead, SILENT)


def _by_either(asked: Asked, ask: Callable[[Name], Steps[T]]) -> Steps[T]:
    """Asks with today's fingerprint, and if the record has another one, with that of an earlier release."""
    found = yield from ask(asked.name)
    if found == MISMATCH and asked.former is not None:
        found = yield from ask(asked.name._replace(fingerprint=asked.former))
    return found


def _unhex(digits: str) -> bytes:
    try:
        return bytes.fromhex(digits)
    except ValueError:
        return b""


OF_ROUTES: Dict[int, Dict[str, str]] = {
    UNKNOWN: {
        "detail": "An earlier request may have been executed, so the server doesn't execute it again. Look for its"
        " effect. If it had none, those who run the server can let you send it again."
    },
    NotKept.code: {
        "title": "Somebody else has done this already",
        "detail": "The request was executed for another caller, who has the response. Don't send it again.",
    },
}
"""What programs read where the key comes from the route, so that they can't choose another one."""

FREE = Verdict(NOTHING_HAPPENED, None, 0, b"", None)
HELD = Verdict(MAY_HAVE_HAPPENED, None, 0, b"", None)
DONE = Verdict(KEEP, None, 200, b"\0", None)
"""Staff say that it happened, and there is no answer to show."""
