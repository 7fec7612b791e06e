"""What the HTTP clients of ``onceflight.httpx`` and ``onceflight.requests`` have in common.

**Two equal POSTs at the same moment are one operation**, as the two clicks of a double click are. If you want two, give
each an ``Idempotency-Key`` of its own, or send them within ``with alone():``.

**Equal POSTs for two people are two.** In Flask, and in Django under WSGI, the visitor is known by cookies or
``Authorization``. ASGI needs ``Visitors``: ``app.add_middleware(Visitors)`` in FastAPI and Starlette, and ``application
= Visitors(get_asgi_application())`` in Django. Any other server says for whom it sends requests, by
``caller.set(user)``.

**Equal POSTs one after the other are two**, as taps on "+1" are. Only a second click of the same visitor, within 500
ms, gets the first answer; or any equal write, if you set ``mutation_ttl``.

| a request | sent | its caller gets |
|-|-|-|
| nobody has sent one like it | yes | its response, or its error |
| one like it is in progress | no | the same response, or that error |
| one like it was answered within the ttl, and not by a 5xx or a refusal that may pass | no | the same response |
| something was written to its host since | yes | its own. A POST or PATCH that writes, and is in progress, is joined |
| the one in progress timed out, and may be sent again | yes, the first in line | its own, which the others share |
| the one in progress has lost its caller, and mustn't be sent again | no | the same response, when it comes |
| one like it is answered by a stream of events or of JSON lines | no | that stream, from its beginning |
| it reads, and the response to one like it is stale | once for all, in the background | the old response, at once |
| its body is streamed, or it or the response's is too long | yes | its own |

For a write, only what the same person has written since counts.

A request may be sent again if it has an ``Idempotency-Key``, or isn't a POST or PATCH. Two requests are alike if
method, URL, body and headers are equal. Headers that only number or trace a request, such as ``X-Request-Id`` and
``traceparent``, don't count.

**The header ``Idempotency-Key`` names an operation**, such as ``order-7/payment``: a server that supports it executes
the operation once. Such a request is sent until there is an answer, for ``retry_for`` seconds: again if a connection
fails or breaks, an attempt times out, or the server answers 408, 425, 429, 502, 503, 504, or a 409 that says that an
earlier attempt is still in progress. The pauses grow, are random, and last at least as long as the server's ``Retry-
After``. The first attempt has the request's own timeout. Later ones end with ``retry_for`` at the latest. ``within``
limits all of it. A request without the header is sent once, and so is a body that can be read only once, such as a
generator's. For a server that doesn't support the header, say ``at_most_once``: then a write is sent a single time.

An error says what is known: ``known(error)`` returns whether the request was sent and answered, and whether you may
send it again.

The caller that has sent a request reads the response as it comes. The others get it when it is whole.
All read ``text/event-stream`` and NDJSON as they come. Such a stream ends when its last reader leaves, unless the
request has an ``Idempotency-Key``. Beyond ``max_response`` it takes no new readers, and drops one so far behind.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
import random
import sys
import time
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from itertools import count
from threading import get_ident
from typing import (
    Any,
    Awaitable,
    Callable,
    Generator,
    List,
    Mapping,
    NamedTuple,
    Optional,
    Sequence,
    Tuple,
)
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

from ._client import policy
from ._client.answers import FAILED, STREAMED, AsyncLive, Flight, Live, Reply
from ._client.apart import sending
from ._client.steps import (
    Along,
    Answer,
    Apart,
    Begin,
    Close,
    Pause,
    Read,
    Renew,
    Send,
    Step,
    Steps,
    follow,
    follow_async,
)
from ._client.streams import Source, read_along
from ._client.visitors import Visit, Visitors, this_visit, watch_django
from ._client_call import Call, Known, explain, known
from ._client_options import (
    DOUBLE_CLICK,
    WAIT,
    Event,
    ForVisitors,
    OnEvent,
    Options,
    alone,
    caller,
    chosen,
    key_of_wish,
    wish,
)
from ._common.keys import Key, to_key
from ._table import streams
from ._table.stale import FRESH, Staleness, log_failure
from ._table.streams import Reader
from .errors import Timeout
from .fingerprint import fingerprint
from .outcome import Begun, Lead, Response
from .table import Table

__all__ = ["Coalesce", "Event", "Known", "Options", "Visitors", "alone", "caller", "known", "wish"]

# A transport's or an adapter's own: clients share nothing with each other, since their certificates and cookies differ.
NUMBERS = count()


class Shareable(NamedTuple):
    """A request that may share a response."""

    key: bytes
    same: bytes  # the key, whatever was written before
    place: policy.Place
    turn: int
    is_named: bool
    is_second_try: bool
    visit: Optional[Visit]
    start: float
    until: float


logger = logging.getLogger("onceflight")

UNLIMITED = 1 << 40


def _option(name: str) -> property:
    """An option for all requests. You may change it at any time."""

    def change(self: Coalesce, value: Any) -> None:
        self._usual = replace(self._usual, **{name: value})

    return property(lambda self: getattr(self._usual, name), change)


class Coalesce:
    """How requests are coalesced and repeated.

    | option | |
    |-|-|
    | ``enabled`` | whether requests are coalesced; ``with wish():`` some are though it is off |
    | ``ttl`` | how long a response is given to later requests |
    | ``stale_for``, ``renew_before`` | how long after and before the end of that time a read gets the old response at once, while one request fetches a new one |
    | ``mutation_ttl`` | the same after a POST, PUT, PATCH or DELETE: the second click of a double click finds it. Default: 0.5 if the visitor is known, and else 0 |
    | ``within`` | how long a caller waits for a response at most, with all attempts, pauses and waits. Default: no limit |
    | ``retry_for`` | how long a request with an ``Idempotency-Key`` is repeated |
    | ``at_most_once`` | for servers that don't know keys: a write is sent a single time |
    | ``wait`` | how long a request waits for another's response before it is sent, too. A POST or PATCH without a key isn't: it goes on waiting, unless you set another time than 30 s. Then it gets a timeout |
    | ``max_request``, ``max_response`` | longer bodies, in bytes, are sent and received alone |
    | ``ignore_headers`` | in which identical requests may differ; credentials always count |
    | ``profiles`` | ``Options`` under a name, for requests ``with wish(profile=name):`` |
    | ``on_event`` | is called with an ``Event`` when a request that was coalesced is over, on the thread that has read its response |

    Times are seconds. ``with wish(wait=5, ttl=60):`` sets options for the requests within.
    """  # noqa: E501

    def __init__(
        self,
        *,
        ttl: float = 0,
        mutation_ttl: Optional[float] = None,
        wait: float = WAIT,
        retry_for: float = 30,
        max_request: int = 1 << 20,
        max_response: int = 16 << 20,
        ignore_headers: Sequence[str] = (),
        enabled: bool = True,
        profiles: Optional[Mapping[str, Options]] = None,
        on_event: Optional[OnEvent] = None,
        within: Optional[float] = None,
        at_most_once: bool = False,
        stale_for: float = 0,
        renew_before: float = 0,
    ) -> None:
        self._usual = Options(
            enabled=enabled,
            ttl=ttl,
            mutation_ttl=DOUBLE_CLICK if mutation_ttl is None else mutation_ttl,
            wait=wait,
            retry_for=retry_for,
            max_request=max_request,
            max_response=max_response,
            ignore_headers=ignore_headers,
            within=within,
            at_most_once=at_most_once,
            stale_for=stale_for,
            renew_before=renew_before,
        )
        self._profiles = dict(profiles or {})
        self._on_event = on_event
        watch_django()
        self._changes = policy.Changes()
        self._flights: WeakValueDictionary[bytes, Flight] = WeakValueDictionary()
        self.table = Table(max_key_len=UNLIMITED, max_response_len=UNLIMITED)  # the options limit both, and may change

    ttl = _option("ttl")
    mutation_ttl = _option("mutation_ttl")
    wait = _option("wait")
    retry_for = _option("retry_for")
    max_request = _option("max_request")
    max_response = _option("max_response")
    within = _option("within")
    at_most_once = _option("at_most_once")
    stale_for = _option("stale_for")
    renew_before = _option("renew_before")

    def __reduce__(self) -> Tuple[Any, ...]:
        """A copy has the same options, and shares nothing with the original."""
        return _copy, (self._usual, self._profiles)

    def options(self) -> Options:
        """Returns the options of a request that begins now."""
        return chosen(self._usual, self._profiles)

    def exchange(self, call: Call) -> Steps:
        """Yields what an adapter has to do for a request, step by step."""
        start, options = time.monotonic(), call.options
        until = math.inf if options.within is None else start + options.within
        last = min(until, start + options.retry_for)
        pause = 0.05
        while True:
            error: Optional[Exception] = None
            asked_for = 0.0
            try:
                answer = yield from self._once(call, until)
                head = answer.head if isinstance(answer, Live) else answer
                after = head.header(b"retry-after")
                if not policy.is_passing(head.status, after, answer.body if head.status == 409 else b""):
                    return answer
                asked_for = policy.retry_after(after.decode("latin-1"))
            except call.errors as caught:
                error = caught
            wait = max(asked_for, random.uniform(pause / 2, pause))
            if not call.may_be_repeated_after(error) or time.monotonic() + wait >= last:
                if error is not None:
                    call.explain(error)
                    raise error
                return answer
            if error is None and isinstance(answer, Live):
                yield Close(answer)
            if call.rewind is not None:
                call.rewind()
            yield Pause(wait)
            pause, until = min(pause * 2, 10), last

    def _once(self, call: Call, until: float) -> Steps:
        options, writes = call.options, call.writes()
        visit = this_visit() if writes else None
        who = _who(visit) if writes else b""
        is_window_usual = isinstance(options.mutation_ttl, ForVisitors)
        place = _place(call, who)
        if call.body is None or len(call.body) > options.max_request or not options.enabled:
            return (yield from self._alone(call, place, until))
        start, wished = time.monotonic(), key_of_wish()
        is_named = writes and (wished is not None or call.named())
        same = _name(call, call.body, wished, b"" if is_named else who)
        turn = self._changes.turn_of(place, same if writes else None)
        is_joined = is_named or (writes and call.method in ("POST", "PATCH"))  # whatever was written since
        key = same if is_joined else same + b" %d" % turn
        if call.streams and not writes:  # it shares only a stream, so it mustn't wait for a download
            key += b" stream"
        if writes and is_window_usual and not who:
            call = call._replace(options=replace(options, mutation_ttl=0))
        is_second_try = is_window_usual and not options.ttl and visit is not None and visit.written == key
        reader = streams.join((self, key), options.max_response)
        try:
            asked = Shareable(key, same, place, turn, is_named, is_second_try, visit, start, until)
            answer = yield from self._shared(call, asked, reader)
        except BaseException:
            reader.close()
            raise
        source = reader.stream.maker
        if isinstance(answer, Reply) or source is None or answer.head is not source.head:
            reader.close()
        return answer

    def _shared(self, call: Call, asked: Shareable, reader: Reader) -> Steps:
        key, _, place, turn, is_named, is_second_try, visit, start, until = asked
        while True:
            if reader.stream.maker is not None:
                self._tell("shared", key, start)
                along: Live = yield Along(reader)
                return along
            flight = self._flights.get(key)
            if flight is not None and flight.owner == _me() and not flight.is_over:  # it would wait for itself
                return (yield from self._alone(call, place, until))
            if flight is not None:
                flight.read_on()
            try:
                begun = yield from self._join(call, key, until)
            except Timeout as error:
                self._tell("timed out", key, start)
                raise call.error_of("ReadTimeout", "another caller's identical request has no response yet") from error
            if isinstance(begun, Lead) and reader.stream.maker is not None:  # it has started just now
                begun.complete_for(0, status=STREAMED)
                continue
            if not isinstance(begun, Response):
                break
            if begun.status == STREAMED:
                continue
            if begun.status == FAILED:
                self._tell("shared", key, start)
                name, text, what = json.loads(begun.data)
                failure = call.error_of(name, text)
                explain(failure, Known(*what))
                raise failure
            reply = Reply.unpack(begun.status, begun.view)
            if not begun.replayed or is_named or (reply.turn >= turn and not is_second_try):
                self._tell("replayed" if begun.replayed else "shared", key, start)
                return reply
            self.table._forget_response(key, begun)  # something else was written since, or it is meant again
        if not isinstance(begun, Lead):
            return (yield from self._alone(call, place, until))
        stale = begun.stale()
        old = None if stale is None else Reply.unpack(stale.status, stale.view)
        if old is not None and old.turn >= turn and old.kind not in policy.EVENTS:
            yield Renew(self._renew(call._replace(streams=False), begun, asked), key)
            self._tell("replayed", key, start)
            return old
        flight = Flight(call, begun, turn, _me(), lambda kind: self._tell(kind, key, start))
        self._flights[key] = flight
        if visit is not None:
            visit.written = key
        steps = self._lead(flight, asked, reader, Reader(reader.stream))
        live: Live = (yield from steps) if call.repeatable() else (yield Apart(steps, flight))
        return live

    def _renew(self, call: Call, lead: Lead, asked: Shareable) -> Generator[Step, Any, Live]:
        """No caller waits for it, so ``within`` doesn't count."""
        flight = Flight(call, lead, asked.turn, None, lambda kind: self._tell(kind, asked.key, asked.start))
        try:
            live: Live = yield Send(math.inf)
            flight.answered(live)
            if not flight.is_over:
                yield Read(live, call.options.max_response, math.inf)
        except BaseException as error:
            flight.end(error)
            raise
        if not live.is_whole:
            yield Close(live)
        if not (live.is_whole and live.head.kept_for(call)):
            log_failure(asked.key, f"the answer, with status {live.head.status}, can't be kept")
        return live

    def _lead(self, flight: Flight, asked: Shareable, reader: Reader, hold: Reader) -> Generator[Step, Any, Live]:
        """``hold`` keeps the stream open for followers, though the first caller leaves before the answer."""
        call, until = flight.call, asked.until
        try:
            live = yield from self._sent(call, asked.place, asked.same, until)
            if live.is_read_along(call):
                Source(reader.stream, live, flight, partial(self._keep, call, asked, live.head)).start()
                return read_along(reader, call, live.response, isinstance(live, AsyncLive))
            if call.streams and not call.writes():
                flight.leave_alone()
                return (yield from self._checked(call, live, until))
            flight.answered(live)
            if live.comes_whole(call):
                yield Read(live, call.options.max_response, until)
            else:
                flight.streams(live)
                if flight.on_timeout is not None or flight.is_awaited or flight.followers():
                    live.read_ahead()
        except BaseException as error:
            flight.end(error)
            raise
        finally:
            hold.close()
        return live

    def _keep(self, call: Call, asked: Shareable, head: Reply, body: List[bytes]) -> None:
        """A stream that was whole is a response like any other."""
        kept = head.kept_for(call)
        if kept:
            request = _staleness(call).put(self.table._ask_for(asked.key, 0, None, None, None))
            begun = self.table.begin(asked.key, _request=request)
            if isinstance(begun, Lead):
                begun.complete_for(kept, head.pack(asked.turn, body), status=head.status)

    def _alone(self, call: Call, place: policy.Place, until: float) -> Generator[Step, Any, Live]:
        """Sends a request for its own caller."""
        live = yield from self._sent(call, place, b"%d" % next(NUMBERS), until)
        return (yield from self._checked(call, live, until))

    def _checked(self, call: Call, live: Live, until: float) -> Generator[Step, Any, Live]:
        """The answer to a request that may be repeated is read, to see whether it has to be."""
        if call.may_be_repeated_after(None) and live.comes_whole(call):
            yield Read(live, call.options.max_response, until)
        return live

    def _sent(self, call: Call, place: policy.Place, same: bytes, until: float) -> Generator[Step, Any, Live]:
        """A write counts as it begins and as it ends."""
        if call.writes():
            self._changes.written(place, same)
        try:
            live: Live = yield Send(until)
            return live
        finally:
            if call.writes():
                self._changes.written(place, same)

    def _join(self, call: Call, key: bytes, until: float) -> Generator[Step, Any, Optional[Begun]]:
        """Waits for another's response. None: it has none for others, or takes so long that this caller asks, too."""
        start, options = time.monotonic(), call.options
        own = until if call.patience is None else min(until, start + call.patience)
        turns = start + options.wait
        if not call.repeatable():  # it mustn't be sent. The usual time is no limit that anybody has set
            own, turns = own if options.wait == WAIT else min(own, turns), math.inf
        while True:
            end = min(own, turns)
            try:
                timeout = None if end == math.inf else max(end - time.monotonic(), 0)
                begun: Begun = yield Begin(key, timeout, _staleness(call))
                return begun
            except Timeout:
                if turns <= own:
                    self._tell("timed out", key, start)
                    return None
                flight = self._flights.get(key)
                if flight is None or flight.heard is None or call.patience is None:
                    raise
                own = min(until, flight.heard + call.patience)  # the response is on its way, and may take its time
                if own <= time.monotonic():
                    raise

    def _tell(self, kind: str, key: bytes, start: float) -> None:
        if self._on_event is not None:
            token = sending.set(None)  # it may send requests of its own
            try:
                self._on_event(Event(kind, fingerprint(key), time.monotonic() - start))
            except Exception:  # the request is over, and its caller gets what it came to
                logger.exception("on_event failed")
            finally:
                sending.reset(token)


def _copy(usual: Options, profiles: Mapping[str, Options]) -> Coalesce:
    coalesce = Coalesce(profiles=profiles)
    coalesce._usual = usual
    return coalesce


def _staleness(call: Call) -> Staleness:
    """Only a read is ever sent for nobody."""
    options = call.options
    if not (options.stale_for or options.renew_before) or call.writes():
        return FRESH
    return FRESH.changed(options.stale_for, options.renew_before, False)


def _me() -> object:
    """The task that runs, or else the thread."""
    try:
        return asyncio.current_task() or get_ident()
    except RuntimeError:
        pass
    try:
        return sys.modules["trio"].lowlevel.current_task()
    except (KeyError, RuntimeError):
        return get_ident()


def _who(visit: Optional[Visit]) -> bytes:
    """For whom this request is sent; nobody in particular, if no visitor is known."""
    who = caller.get()
    if who is None and visit is not None:
        who = visit.who
    return b"" if who is None else to_key(who)


def _place(call: Call, who: bytes) -> policy.Place:
    """Where a write counts. A server may send for people whom only their credentials tell apart."""
    credentials = [value for name, value in call.headers if name.lower() in policy.CREDENTIALS]
    return _host(call), fingerprint(who, *credentials)


def _host(call: Call) -> bytes:
    return urlsplit(call.url).netloc.rpartition("@")[2].lower().encode()


def _name(call: Call, body: bytes, wished: Optional[Key], who: bytes) -> bytes:
    """What the table calls a request. The log shows it, so whatever may be secret is in a hash."""
    if wished is None:
        others, ignored = (call.terms.encode(), who), call.options.ignore_headers
        what = policy.identity(call.method, call.url, call.headers, body, others, ignored)
    else:  # with the URL, since a redirect is followed under the same key
        what = b"key" + to_key((wished, call.method, call.url))  # no other begins so, but with a length
    return b"%s %s %s" % (call.method.encode(), _host(call), blake2b(what, digest_size=20).hexdigest().encode())


def run(coalesce: Coalesce, call: Call, send: Callable[[float], Live]) -> Answer:
    """Carries the steps out on this thread."""
    answer: Answer = follow(coalesce.exchange(call), coalesce.table, call, send)
    return answer


async def run_async(coalesce: Coalesce, call: Call, send: Callable[[float], Awaitable[Live]]) -> Answer:
    """Carries the steps out in this task."""
    answer: Answer = await follow_async(coalesce.exchange(call), coalesce.table, call, send)
    return answer
