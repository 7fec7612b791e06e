"""``run``, once for threads and tasks: a generator that says what to do, step by step.

| step | its driver | and replies |
|-|-|-|
| ``Begin`` | begins, and waits for whoever leads | the grant, whose event has the outcome |
| ``CALL`` | calls or awaits the function | what it returned, or ``Raised`` |
| ``Settle`` | settles the lead over a store | the error, or None |
| ``Drop`` | forgets a result that this code can't read, or that isn't valid, once for all callers | |
| ``Renew`` | drives new ``steps`` with this lead, or has a thread or a task do so | ``[result]`` if it has a new one |

``Table._follow`` is the driver on a thread, and ``AsyncTable._follow`` the one in a task. After an exception that isn't
for others, a driver closes the generator, which abandons the lead. Replies go through a list of one item, which has the
result in the end: a ``for`` loop takes half the time of ``send``. What never waits, the generator does itself: all but
``CALL``, as long as nobody else leads a key in memory.

``call`` is the quick path of a thread in memory, without the generator. It leads or replays, or leaves its grant to
``steps``.

Over a store, ``_lead_over_store`` settles like this. The leader gets its own result or exception.

| the function | the lead is | followers in this process | followers in others |
|-|-|-|-|
| returns | completed, for the ttl | get the value | get the value |
| returns what can't be stored | completed, for the ttl | get ``NotKept`` (1) | get ``NotKept`` (1) |
| is interrupted, as by Ctrl-C | abandoned | one leads (2) | one leads (2) |
| raises, and ``_abandons`` says so | abandoned | get the exception | one leads (2) |
| raises otherwise | completed, and not kept | get the exception | get ``CalleeFailed`` |

(1) None, a bool or a number still reaches them: ``Result.spare``. (2) With ``at_most_once`` they get ``Unknown``.
If the store doesn't take a result, the leader gets ``Unrecorded``, or ``Stale`` if its lead is over. Both have the
value. In memory, ``_share`` and ``_share_error`` settle likewise, but with the object itself.
"""

from __future__ import annotations

import asyncio
import ctypes
import hashlib
import logging
from functools import partial
from threading import get_ident
from time import monotonic
from typing import TYPE_CHECKING, Any, Callable, Dict, Generator, List, NamedTuple, Optional, Tuple, Union, cast

from .. import _native
from .._native import (
    BYPASS,
    DEFAULT,
    E_STALE,
    E_TIMEOUT,
    LEAD,
    REPLAYED,
    LeadInfo,
    check,
    failure,
    lib,
    quick,
    raw,
    raw_begin,
    raw_complete_event,
)
from .._objects import Link, Objects, Outcome
from .._records import FAILED, LOST, VALUE, Result, Unreadable, described, read, write
from .._request import make_request
from .._values.callee import is_time_limit
from ..errors import NothingHappened, NotKept, OnceflightError, Stale, TooLarge, Unrecorded
from ..outcome import ASKED, NOTHING, STARTED, Grant, Response, describe, restore_leader
from . import open_transaction
from .base import Base, is_child
from .native_cache import NUMBER, RUN, object_id
from .stale import FRESH, takes_stale

if TYPE_CHECKING:
    from .._records import Serializer
    from ..table import Table

MUST_WAIT = E_TIMEOUT  # from a begin that doesn't wait: another caller leads, or the store hasn't been asked yet

PLAIN = frozenset((bool, bytes, dict, float, int, list, str, type(None)))  # which no framework changes

DROPS = 3  # of outdated results in one call: earlier code that still runs may store one again

TOO_LARGE = "it is larger than the table's max_response_len. Raise that, or return less"

raw_status = raw("response_status")
raw_free = raw("response_free")


class Raised(NamedTuple):
    """The function raised an exception, which its callers share."""

    error: Exception
    is_of_batch: bool = False
    """The call had several keys, so even NothingHappened proves nothing about this one."""

    @property
    def has_effect(self) -> bool:
        """Whether the work may have had an effect."""
        return self.is_of_batch or not isinstance(self.error, NothingHappened)


class Begin(NamedTuple):
    request: _native.Request
    grant: Grant
    name: bytes


class Settle(NamedTuple):
    grant: Grant
    status: int
    data: Optional[bytes]  # None: the work was done, and there is nothing to keep
    ttl_ms: int = DEFAULT
    abandons: bool = False  # the data goes to those who wait here, and isn't kept


class Drop(NamedTuple):
    """A store can't drop a result only if it is still the same one. So one caller at a time, under a key of its own,
    compares the result and drops it. A caller that is late doesn't drop the new result."""

    key: bytes
    name: bytes
    data: bytes
    request: _native.Request
    is_valid: Optional[Callable[[Response], bool]] = None
    """Asked once more, since a new result may have the same bytes."""


class Renew(NamedTuple):
    """The caller has a stale result. These steps make the new one, and have their own reply."""

    name: bytes
    steps: Callable[[Optional["asyncio.Task[Any]"]], "Steps"]
    reply: "Reply"
    background: bool


class _Call:
    pass


CALL = _Call()
Step = Union[_Call, Begin, Settle, Drop, Renew]
Steps = Generator[Step, None, None]
Valid = Optional[Callable[[Any], object]]
Reply = List[Any]
"""At last the result, or an Outcome of somebody else to take it from."""


def call(
    table: Table, name: bytes, fn: Callable[..., Any], args: Tuple[Any, ...], kwargs: Dict[str, Any], ttl_ms: int
) -> Any:
    """``Table.run`` in memory with no terms other than a ttl, for a name that a raw function takes."""
    objects = table._objects
    grant: Optional[Grant]
    try:  # as table._take does, without a call
        grant = table._spares.pop()
    except IndexError:
        grant = Grant(table._core)
    core = grant.core
    attached = 0
    try:
        grant.state = ASKED
        code = raw_begin(core.at, name, len(name), grant.event_out)
        if code == LEAD:
            grant.state = STARTED
            grant.name = name
            grant.leader = core.leading[name] = [get_ident(), None, monotonic(), fn, -1, False]
            if ttl_ms:
                attached = grant.lead.value
                objects.attach(name, attached)
            try:
                made = fn(*args, **kwargs)
            except Exception as error:
                if not is_time_limit(error):
                    _share_error(table, grant, name, None, Raised(error))
                raise
            _share(objects, grant, made, ttl_ms, False, ttl_ms != table._ttl_ms)
            attached = 0
            return made
        # While no lead is settling, what is kept is the outcome of this response, or of a later one.
        if code == REPLAYED and not objects.settling:
            kept = objects.kept.get(name)
            if kept is not None and raw_status(grant.response) == RUN:
                try:
                    raw_free(grant.response)
                finally:  # a Ctrl-C may come as the call returns
                    grant.response.value, grant.state = None, NOTHING
                is_plain = kept.copier is None and kept.error is None and type(kept.value) in PLAIN
                return kept.value if is_plain else kept.take()
        grant.event.outcome = code
        reply: Reply = [grant]
        grant = None
    finally:
        if attached:
            objects.detach(name, attached)
        if grant is not None:
            if grant.state != NOTHING:
                grant.let_go()
            core.spares.append(grant)
    work = partial(fn, *args, **kwargs)
    request = None
    if ttl_ms != table._ttl_ms:
        request = make_request(name, None, None, None, None, 0)
        request.ttl_ms = ttl_ms
        if reply[0].event.outcome == MUST_WAIT:
            table._probed()
    return table._follow(steps(table, name, work, request, None, False, reply), work, reply)


def steps(
    table: Base,
    name: bytes,
    fn: Callable[[], Any],
    request: Optional[_native.Request],
    serializer: Optional[Serializer],
    copies: bool,
    reply: Reply,
    task: Optional[asyncio.Task[Any]] = None,
    valid: Valid = None,
    renews: bool = False,
    background: bool = True,
) -> Steps:
    """``request`` None: with the table's own terms, for as long as it takes. ``reply`` may bring a grant whose event
    has the outcome of a first begin. ``fn`` is only for the log. ``renews``: that grant has the lead of a renewal."""
    objects, serializer = table._objects, serializer or table._serializer
    link: Optional[Link] = None
    grant: Optional[Grant]
    attached = 0  # the lead's number, where its outcome may be kept
    drops = 0 if table._holds else DROPS
    has_dropped = False
    grant, reply[0] = reply[0], None
    try:
        # Begin until this caller leads, or has a result that it can use.
        while True:
            if grant is not None:
                code = grant.event.outcome
            else:
                grant = table._take()
                if table._durable:  # each question is a turn of the store's
                    code = MUST_WAIT
                elif request is None:
                    code = raw_begin(grant.core.at, name, len(name), grant.event_out)
                else:
                    code = table._probe(request, grant)
            core = grant.core
            if code == LEAD:
                break
            if code == MUST_WAIT and (request is None or request.timeout_ms or core.durable):
                if request is None:
                    if not core.durable:
                        table._probed()
                    request = make_request(name, None, None, None, None, 0)
                link = link or objects.enter(name)
                yield Begin(request, grant, name)
                grant = cast(Grant, reply[0])
                code = grant.event.outcome
                if code == LEAD:
                    break
            if code == BYPASS:
                yield CALL
                return
            if is_child(code):
                objects, grant = table._objects, None
                continue
            replayed = check(code) == REPLAYED
            owned, grant = grant, None  # before a response owns it: a Ctrl-C after that mustn't make it a spare twice
            response = Response(owned, replayed)
            del owned
            if core.durable:
                is_valid = None
                try:
                    reply[0] = read(objects, name, response, link, serializer)
                except Unreadable as error:
                    if not (drops and error.is_outdated):
                        raise
                    logging.getLogger("onceflight").warning("a result is made anew: %s", error.__cause__)
                    drops -= 1
                else:
                    if not replayed or _is_valid(reply[0], valid):
                        return
                    is_valid = partial(_is_still_valid, table, name, serializer, valid)
                if has_dropped:  # it may be the stale result, which stays while another caller renews it
                    FRESH.put(cast(_native.Request, request))
                has_dropped = True
                both = hashlib.sha256(b"%d:%s%s" % (len(name), name, response.data))
                key = b"\xffoutdated:" + both.hexdigest()[:32].encode()
                yield Drop(key, name, response.data, cast(_native.Request, request), is_valid)
                continue
            reply[0] = found = _find(objects, name, response, link, copies)
            if found is not None and (not replayed or _is_valid(found, valid)):
                return
            table._forget_response(name, response)

        # It leads. If there is a stale result, separate steps refresh it, and the old one is the fallback.
        if request is not None and not renews and takes_stale(request):
            old = _stale_result(table, grant, name, serializer, copies, valid)
            if old:
                grant.event.outcome = LEAD
                # A task that was lost before, as with its event loop, would probably be lost again.
                background = background and (task is None or _attempt(grant) == 1)
                theirs: Reply = [grant]
                grant = None
                renewal = partial(steps, table, name, fn, request, serializer, copies, theirs, renews=True)
                yield Renew(name, renewal, theirs, background)
                reply[0] = (reply[0] or old)[0]
                return

        # It does the work, and settles: ``_lead_over_store`` over a store, ``_share`` in memory.
        grant.state = STARTED
        grant.name = name
        grant.leader = core.leading[name] = [get_ident(), task, monotonic(), fn, -1, False]
        if core.durable:
            yield from _lead_over_store(table, grant, request, serializer, reply, renews)
            return

        ttl_ms = table._ttl_ms if request is None or request.ttl_ms == DEFAULT else request.ttl_ms
        if ttl_ms:
            attached = grant.event.lead
            objects.attach(name, attached)
        yield CALL
        has_failed = type(reply[0]) is Raised
        if renews and (has_failed or (name in objects.kept and not objects.can_keep(name, reply[0]))):
            grant.state = ASKED  # so it is cancelled: an outcome would take the place of the old object
        elif has_failed:
            _share_error(table, grant, name, request, reply[0])
        else:
            lasts_ms = ttl_ms + request.stale_for_ms if ttl_ms and request is not None else ttl_ms
            _share(objects, grant, reply[0], lasts_ms, copies, False, request.fingerprint_len if request else 0)
    finally:
        if attached:
            objects.detach(name, attached)
        if grant is not None:
            if grant.state != NOTHING:
                grant.let_go()
            grant.core.spares.append(grant)
        link = None  # an exception's trace holds this frame


def _find(objects: Objects, name: bytes, response: Response, link: Optional[Link], copies: bool) -> Any:
    """In memory: the outcome that a response stands for, or somebody's own response. None: its object is gone."""
    lead = _lead_of(response)
    found = objects.find(name, link, lead) if lead else response
    if copies and type(found) is Outcome and found.error is None and found.copier is None:
        return Outcome.of(lead, found.value, True)  # its leader didn't ask for copies
    return found


def _is_valid(found: Any, valid: Valid) -> bool:
    if valid is None:
        return True
    if type(found) is Outcome:
        return found.error is not None or bool(valid(found.value))
    return bool(valid(found))


def _is_still_valid(table: Base, name: bytes, serializer: Serializer, valid: Valid, response: Response) -> bool:
    return _is_valid(read(table._objects, name, response, None, serializer), valid)


def _stale_result(table: Base, grant: Grant, name: bytes, serializer: Serializer, copies: bool, valid: Valid) -> Reply:
    """What a lead renews, as a list of one item. It is empty if there is nothing that its caller can use."""
    response = grant.stale()
    if response is None:
        return []
    if table._durable:
        try:
            found = read(table._objects, name, response, None, serializer)
        except (Unreadable, OnceflightError):
            return []
    elif (found := _find(table._objects, name, response, None, copies)) is None:
        return []
    return [found] if _is_valid(found, valid) else []


def _share(
    objects: Objects,
    grant: Grant,
    made: Any,
    ttl_ms: int,
    copies: bool,
    has_own_ttl: bool = False,
    fingerprint_len: int = 0,
) -> None:
    """In memory all callers get the object itself. The response is only the lead's number.

    ``has_own_ttl``: the library hasn't heard of this ttl yet.
    """
    core, name, number = grant.core, grant.name, grant.lead.value
    outcome = made if type(made) in PLAIN and not copies else Outcome.of(number, made, copies)
    try:
        objects.settling[number] = outcome
        if has_own_ttl:
            code = quick.complete_for(core.pointer, number, RUN, bytes(grant.lead), NUMBER, ttl_ms)
        else:
            code = raw_complete_event(core.at, grant.event_out)
        if not code or code == E_STALE:
            leader = core.leading.pop(name, None)  # as settled does, without a call
            if leader is not grant.leader:
                restore_leader(core.leading, name, grant.leader, leader)
            grant.leader, grant.state = None, NOTHING
        if ttl_ms or code or objects.links or objects.kept:
            objects.settled(name, number, outcome, 0 if code else ttl_ms, fingerprint_len)
        else:  # nobody waits for anything, and nothing is kept
            del objects.settling[number]
    except BaseException:  # a Ctrl-C came meanwhile
        objects.settled(name, number, outcome, 0)
        raise
    if code:
        raise _with_value(failure(code), made)


def _share_error(table: Base, grant: Grant, name: bytes, request: Optional[_native.Request], raised: Raised) -> None:
    """Those who wait get the exception. It isn't kept."""
    core, number = grant.core, grant.event.lead
    outcome = table._objects.settling[number] = Outcome(number, None, raised.error)
    try:
        if table._holds and not raised.has_effect:  # `fail_with` would block the key.
            code = quick.complete_for(core.pointer, number, RUN, bytes(grant.lead), NUMBER, 0)
        elif raised.has_effect and request is not None and request.fingerprint is not None:  # See `_abandons`.
            code = quick.abandon_with(core.pointer, number, RUN, bytes(grant.lead), NUMBER)
        else:
            code = quick.fail_with(core.pointer, number, RUN, bytes(grant.lead), NUMBER)
        if code == 0 or code == E_STALE:
            grant.settled()
    finally:
        table._objects.settled(name, number, outcome, 0)


def _lead_over_store(
    table: Base, grant: Grant, request: Optional[_native.Request], serializer: Serializer, reply: Reply, renews: bool
) -> Steps:
    """Calls with a lead over a store, which gets the result as bytes."""
    name, watch = grant.name, open_transaction.watch()
    try:
        yield CALL
    finally:
        if watch is not None:
            watch.close()
    made = reply[0]
    if watch is not None and type(made) is not Raised and (fault := watch.fault(table._url)):
        grant.let_go_later()  # the transaction has the lock that telling it now would wait for
        raise Unrecorded(fault, made)
    if type(made) is Raised:
        text = describe(made.error).encode(errors="replace")
        lib.set_failure(grant.core.pointer, grant.event.lead, text, len(text))
        abandons = _abandons(table, grant, request, made)
        yield from _settle_with_error(table, grant, name, made.error, 0, abandons)
        if reply[0] is None or isinstance(reply[0], Stale):
            grant.settled()
        return
    result, store_error = write(made, serializer), None
    if result.data is not None:
        yield Settle(grant, VALUE, result.data)
        store_error = reply[0]
        if isinstance(store_error, TooLarge):
            result.lost = TOO_LARGE
    if result.lost and renews:
        grant.state = ASKED  # so it is cancelled, and the old result stays
        raise NotKept(f"{LOST}: {result.lost}")
    if result.lost:
        store_error = yield from _settle_unkept(table, grant, name, result, reply)
    if store_error is None or isinstance(store_error, Stale):
        grant.settled()
    if isinstance(store_error, Stale):
        raise _with_value(store_error, result.value)
    if store_error is not None:
        raise Unrecorded(str(store_error), result.value) from store_error
    if watch is not None and not table._holds:  # at_most_once repeats nothing: the work may have paid, too
        watch.after_rollback(lambda: table._forget(name))
    result.warn()
    reply[0] = result.value


def _settle_unkept(table: Base, grant: Grant, name: bytes, result: Result, reply: Reply) -> Generator[Step, None, Any]:
    """Stores the first that fits: ``NotKept`` with the spare, ``NotKept``, or nothing. Returns the store's error."""
    not_kept = NotKept(f"{LOST}: {result.lost}")
    if result.spare is not None:
        yield Settle(grant, FAILED, described(0, not_kept, result.spare))
    if result.spare is None or isinstance(reply[0], TooLarge):
        result.spare = None
        yield from _settle_with_error(table, grant, name, not_kept, DEFAULT, False)
    if isinstance(reply[0], TooLarge):
        yield Settle(grant, VALUE, None)
    return reply[0]


def _settle_with_error(table: Base, grant: Grant, name: bytes, error: Exception, ttl_ms: int, abandons: bool) -> Steps:
    """Settles with an exception, which others of this process get as it is."""
    outcome = Outcome(grant.event.lead, None, error)
    table._objects.settling[outcome.lead] = outcome
    try:
        yield Settle(grant, FAILED, described(outcome.lead, error), ttl_ms, abandons)
    finally:
        table._objects.settled(name, outcome.lead, outcome, 0)


def _abandons(table: Base, grant: Grant, request: Optional[_native.Request], raised: Raised) -> bool:
    """Returns whether a leader abandons its key after its work raised, since that may have had an effect.

    With ``at_most_once`` it does, so that nobody repeats the work. With a fingerprint it does, so that only the same
    payload is tried again. After an earlier attempt it does, too: the next leader needs its number and its checkpoint.
    ``NothingHappened`` leaves the key as it was before the attempt.
    """
    if raised.has_effect and (table._holds or (request is not None and request.fingerprint is not None)):
        return True
    return _attempt(grant) > 1


def _attempt(grant: Grant) -> int:
    """Returns 0 if the lead is over."""
    info = LeadInfo(ctypes.sizeof(LeadInfo))
    if lib.lead_details(grant.core.pointer, grant.event.lead, ctypes.byref(info)):
        return 0
    if info.checkpoint:
        lib.response_free(info.checkpoint)
    return int(info.attempt)


def _lead_of(response: Response) -> int:
    """The lead of a run whose outcome a response stands for; 0: somebody's own bytes."""
    return object_id(RUN, response.data) if response.status == RUN else 0


def _with_value(error: OnceflightError, value: Any) -> OnceflightError:
    error.value = value  # type: ignore[attr-defined]
    return error
