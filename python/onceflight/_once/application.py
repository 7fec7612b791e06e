"""What the adapters of web frameworks have in common: whose key it is, which record that is, and what an answer says.

``Once`` does no I/O. ``work`` takes a request from here to its answer.
"""

from __future__ import annotations

import logging
import re
from dataclasses import dataclass, replace
from typing import Dict, Iterable, NamedTuple, Optional, Tuple, Union

from .. import _native
from .._common import checks
from .._http.pages import Document, Page
from .._http.rules import (
    AT_MOST_ONCE,
    CARRIED_OUT,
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
from .._http_middleware import VERIFIED
from ..errors import NothingHappened, NotKept, StoreFailed
from ..fingerprint import fingerprint
from .anew import anew_form
from .bodies import Body
from .forms import WAITS, guest_of, is_of_guest, waiting_form
from .steps import IN_PROGRESS, UNKNOWN, Kept, Name, Records, Signpost
from .terms import Route

REQUESTS, ROUTES = b"onceflight: requests", b"onceflight: routes"
"""The scopes of the records: those with a client's key, and those with a route's."""

OWNER = "Onceflight-Owner"
"""Is kept with the answer to a route's key, and never sent: whose answer it is."""

GUEST = "_onceflight_guest"
"""What a session calls a visitor who isn't logged in. Some kinds of sessions change their own name each time."""

CLIENT = "client"
"""What staff read of a caller who is neither a user nor a guest with a session."""
NO_USER = (
    "%s %s has neither a user nor a session, so its answer belongs to the header Authorization. After a new login, a"
    " retry doesn't get it, and unless its key is a UUID, it is executed again. Name the user: in FastAPI by"
    " @once(user=...), in Flask by Idempotency(app, user=...)"
)
HAS_COMMITTED = (
    "%s has committed rows, and raised NothingHappened. Its key is held, or a retry would write them again."
    " @once(atomic=True) rolls them back; with atomic=False they stay, and the key is free"
)
TWINS = "%s and %s have one name. Give each its own by @once(name=...), so that its keys outlast any change"

RANDOM_UUID = re.compile(rb"[\da-f]{8}-[\da-f]{4}-[47][\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}", re.IGNORECASE)

log = logging.getLogger("onceflight")

BUSY = StoreFailed.code


class Caller(NamedTuple):
    """Who calls, as the framework has verified it."""

    principal: bytes
    label: str
    """For staff."""
    user: str = ""
    """Who is logged in, where the principal is the guest who was shown the form."""
    may_read: bool = True
    """False: only its key says who it is, and a key may come from a log."""

    @property
    def owner(self) -> str:
        return fingerprint(b"caller", self.principal).hex()


def caller_of(
    *, user: Union[str, int, None] = None, session: str = "", authorization: bytes = b"", key: str = "", guest: str = ""
) -> Caller:
    """The guest who was shown the form with this key; or the user; or the session of a guest; or the header
    ``Authorization`` of a client that has neither. ``guest``: the one whom the session names."""
    if shown_to := guest_of(key, guest):
        return caller_of(session=shown_to)._replace(user="" if user is None else str(user), may_read=bool(guest))
    if user is not None:
        return Caller(VERIFIED + f"user {user}".encode(), f"user {user}")
    if session:
        return Caller(VERIFIED + f"session {session}".encode(), "guest")
    return Caller(authorization.replace(VERIFIED, b""), CLIENT)


class Lost(Exception):
    """Another request has taken over, or staff have decided. The work may commit nothing more."""


@dataclass(frozen=True)
class Asked:
    """A request that is to be executed once."""

    name: Name
    request: _native.HttpRequest
    caller: Caller
    note: str
    """What staff read of it."""
    signpost: Optional[Signpost] = None
    only_database: bool = False
    """The work changes nothing but this database. So after a rollback, nothing has happened."""
    former: Optional[bytes] = None
    """What an earlier release has stored as this payload's fingerprint."""
    form: str = ""
    """HTML for a person who is to wait."""
    hidden: Optional[str] = None
    """HTML that a form needs which sends it anew. None: there is no such form."""
    only_waits: bool = False
    """It comes from that form: it asks for the answer, and the work isn't to be done."""
    owner: str = ""
    """Who may read the answer, where the record's name doesn't say it."""
    spellings: Tuple[Name, ...] = ()
    """The record's name if this caller has sent its UUID in small letters or in capitals before."""
    has_committed: bool = False
    """Rows of it are final, and no rollback undoes them."""

    @property
    def is_of_route(self) -> bool:
        """Its key is everybody's."""
        return self.name.scope == ROUTES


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
        unique_keys: bool = False,
        max_request: int = 16 << 20,
        max_response: int = 16 << 20,
        page: Optional[Page] = None,
        document: Optional[Document] = None,
    ) -> None:
        self.records = Records(dialect)
        self._has_warned = False
        self._modules: Dict[str, Optional[str]] = {}  # by the names of views; None: the log has told of two
        self.wait = checks.seconds("wait", wait, 1)
        self.keep_for = checks.seconds("keep_for", keep_for, 86400)
        self.finish_within = VIEW.finish_within
        self.max_response = min(checks.whole("max_response", max_response, 1 << 20), self.records.largest)
        if secret is not None:
            checks.secret("secret", secret)
        aliases = checks.hosts("aliases", aliases, "shop.example")
        if login_pages is not None:
            login_pages = checks.pages("login_pages", login_pages, "/members/enter")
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
            unique_keys=unique_keys,
        )

    def ask(
        self,
        method: str,
        path: str,
        *,
        caller: Caller,
        field: Field = no_field,
        key: Optional[str] = None,
        route: Optional[Route] = None,
        body: Body = Body(),  # noqa: B008 # a tuple
        query: str = "",
        scheme: str = "",
        host: str = "",
        hidden: Optional[str] = None,
        only_database: bool = False,
    ) -> Asked:
        """Names the record of a request. Raises Refused if the key can't be used.

        ``key`` is the client's. Its record belongs to its caller, method, host and path; that of a UUID has a signpost
        without the caller. ``route`` stands in its place: the same for all callers, whatever the request says. ``path``
        is without its percent-encoding.

        ``hidden``: a person who has to wait gets a form that asks for the answer, with this HTML in it, such as a
        token."""
        waits, content_type = body.fields.get(WAITS), body.content_type
        request = to_request(
            method,
            field,
            scheme=scheme,
            body_len=len(body.payload),
            key=latin(key or "route"),
            principal=caller.principal,
            host=latin(host),
            path=path.encode("utf-8", "surrogateescape"),
            query=latin(query) or None,
            content_type=None if content_type is None else latin(content_type),
            payload=body.payload,
        )
        note, only_waits = f"{method} {path}, {caller.label}", waits is not None
        if route is not None:
            form = "" if hidden is None else waiting_form(hidden)
            name, signpost = Name(ROUTES, route.text.encode()), self._signpost(route, path)
            asked = Asked(name, request, caller, note, signpost, only_database, form=form, only_waits=only_waits)
            return replace(asked, owner=caller.owner)
        if caller.label == CLIENT and not self._has_warned:
            self._has_warned = True
            log.warning(NO_USER, method, path)
        keyed, signpost = self.rules.identify(request), None
        owner = caller_of(user=caller.user).owner if caller.user else ""
        if keyed.is_unique and not caller.principal:  # whose cookies may be a login that nobody has told us of
            owner = bytes(keyed.record.marked_fingerprint)[
                len(keyed.record.fingerprint) : keyed.record.marked_len
            ].hex()
        if keyed.is_unique or is_of_guest(keyed.key):
            operation = keyed.operation or f"{keyed.key}\n{method} {path}".encode(errors="replace")
            user = caller.owner.encode() if caller.label.startswith("user ") else b""
            # It outlasts the answer, whose time begins when the work ends.
            signpost = Signpost(operation, user, 2 * self.keep_for + 3600)
        payload = bytes(keyed.record.fingerprint) if waits is None else _unhex(waits)
        form = "" if hidden is None else waiting_form(hidden, keyed.key, payload.hex())
        name = Name(REQUESTS, keyed.name + f"\n{note}".encode("utf-8", "replace"), payload)
        former = bytes(keyed.record.earlier_fingerprint) if waits is None else None
        hidden = None if body.has_files or only_waits else hidden or ""
        asked = Asked(name, request, caller, note, signpost, only_database, former, form, hidden, only_waits, owner)
        return replace(asked, spellings=_spellings(name, keyed.key.encode()))

    def _signpost(self, route: Route, path: str) -> Optional[Signpost]:
        """By which a view finds its keys after it has moved. Two views of one name have different paths."""
        if not route.module:
            return None
        other = self._modules.setdefault(route.view, route.module)
        if other not in (route.module, None):
            self._modules[route.view] = None
            log.warning(TWINS, f"{other}.{route.view}", f"{route.module}.{route.view}")
        return Signpost(f"{route.view}: {route.key}\n{path}".encode("utf-8", "replace"), b"", None)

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
        if isinstance(error, NothingHappened) and asked.has_committed:
            log.warning(HAS_COMMITTED, asked.note)
            headers = [(SAYS, "unknown")]
        answer = answer._replace(headers=[(SAYS, "no")] if is_undone else headers)
        is_whole = is_whole and len(answer.body) <= self.max_response
        verdict = self.rules.judge(asked.request, answer, is_whole, USUAL, signs)
        return verdict._replace(undoes=True) if is_undone else verdict

    def ttl(self, asked: Asked) -> Optional[float]:
        return None if asked.is_of_route else self.keep_for

    def refuse(self, reason: int, asked: Asked) -> Answer:
        """``reason`` is the ``code`` of an error such as Unknown, Timeout or StoreFailed; or ``NOT_EXECUTED`` or
        ``NO_RESPONSE``, if the view has failed."""
        words = OF_ROUTES.get(reason) if asked.is_of_route else None
        return self.rules.refuse(reason, asked.request, asked.form if reason == IN_PROGRESS else "", words)

    def replay(self, asked: Asked, kept: Kept) -> Answer:
        answer = self.rules.replay_stored(asked.request, kept.status, kept.data)
        owners = [value for name, value in answer.headers if name.lower() == OWNER.lower()]
        is_anothers = bool(owners) and owners != [asked.owner]
        if asked.is_of_route and is_anothers:
            return self.refuse(NotKept.code, asked)
        if not asked.is_of_route and (is_anothers or kept.is_by_signpost or not asked.caller.may_read):
            form = "" if asked.hidden is None else anew_form(asked.request, asked.hidden)
            return self.rules.refuse(CARRIED_OUT, asked.request, form)
        return answer._replace(headers=[pair for pair in answer.headers if pair[0].lower() != OWNER.lower()])


def _spellings(name: Name, key: bytes) -> Tuple[Name, ...]:
    """A record has its key as it was sent, since earlier releases look for it so."""
    others = {key.lower(), key.upper()} - {key} if RANDOM_UUID.fullmatch(key) else ()
    return tuple(name._replace(key=name.key.replace(key, other, 1)) for other in others)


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
