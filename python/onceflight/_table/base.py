"""What a table has in one process. ``Table`` adds the calls for threads, and ``AsyncTable`` those for tasks."""

from __future__ import annotations

import asyncio
import hashlib
import threading
import weakref
from collections import deque
from ctypes import byref
from time import monotonic
from typing import TYPE_CHECKING, Any, Dict, List, Optional, Tuple, Type, cast

from .. import _native
from .._common import fork
from .._common.checks import Duration
from .._common.warn import warn
from .._native import E_FORKED, E_TIMEOUT, Core, check, lib, quick
from .._objects import Objects
from .._request import make_request
from .._values.names import KEY_LEN, shortened, to_name
from ..errors import Closed, OnceflightError, error_for
from ..outcome import ASKED, Grant, Response
from . import events
from .native_cache import NativeCache
from .stale import Staleness

if TYPE_CHECKING:
    from .._records import Serializer
    from ..dedupe import Names


class _OnFirstUse:
    """Opens a table. From then on the table's own attribute is found instead of this one."""

    def __get__(self, table: Base, owner: Type[Base]) -> Core:
        return table._open()


class Base:
    _core = _OnFirstUse()
    _spares: deque[Grant]
    """Those of the core. Empty until that is open."""
    _objects: Objects
    _checks_store = True
    """Whether it connects once as it is made."""
    _starts_by = 0.0
    """Until when the first call waits for a store that is still starting."""
    _scope = b""
    _staleness: Staleness

    def __init__(self, url: str, settings: Dict[str, Optional[int]], serializer: Serializer) -> None:
        """``settings``: the library's options by their names. None: its default."""
        self._url, self._settings = url, settings
        self._ttl_ms = settings["completed_ttl_ms"] or 0
        self._holds = bool(settings["on_lease_expired"])
        """Whether it has ``at_most_once``."""
        self._durable = not _native.in_memory(url)
        self._serializer = serializer
        self._scopes: Dict[str, Any] = {}
        self._functions: weakref.WeakValueDictionary[bytes, Names] = weakref.WeakValueDictionary()
        self._closed = False
        self._inherited: Any = None
        self._start()
        # What is wrong with the URL or the store is told here.
        if self._durable:
            # A server that imports its application first forks its workers then: a file that is open can't be opened
            # by them, and there must be no threads yet.
            # A server that is away is left to the first call, unless the program has said how long to wait for it.
            is_late = settings["open_timeout_ms"] is None
            if is_late:
                self._starts_by = monotonic() + (settings["store_timeout_ms"] or 5000) / 1000
            if self._checks_store:
                self._connect(open_late=int(is_late)).close()
        elif self._holds:
            events.flush()  # From now on the library queues its events, such as the warning about a missing TTL.
            self._open()
            events.flush()
        else:
            self._open()
        _tables.add(self)

    def _start(self) -> None:
        """What belongs to one process."""
        self._objects = Objects(self._settings["max_completed"], self._settings["max_completed_bytes"], self._holds)
        self._probes = 0
        """Begins that only asked whether there is a leader. The library counts them as timeouts."""
        self._probes_lock = threading.RLock()
        self._pumps: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, Any] = weakref.WeakKeyDictionary()
        self._opening = threading.RLock()
        self._failed: Tuple[float, int, str] = 0, 0, ""
        """When it couldn't be opened last, and why."""
        self._spares = deque()
        self._file_users: List[threading.Thread] = []
        """Threads that have SQLite's file open beside the table. After ``close``, a program may move it, or fork."""

    def _start_in_child(self) -> None:
        """What the parent has stays as it is: freeing it here could end connections that both have."""
        core = self.__dict__.pop("_core", None)
        self._inherited = self._inherited, core, self._objects, self._pumps, self._spares
        self._start()

    def forget(self, key: object) -> None:
        """Drops a result that is kept. If the key is in flight, its followers still get the result, but it isn't kept.
        Over a store, a new caller may get that result too: in the leader's process until the work ends, and elsewhere
        for a second.

        A function with ``@dedupe`` has keys of its own, and its own ``forget``.
        """
        name = self._name(key)
        if self._functions and not self._has(name):
            self._point_to_function(to_name(key))
        self._forget(name)

    def _point_to_function(self, key: bytes) -> None:
        """Only warns: two functions may have the same key, and one of them may be a payment."""
        for names in filter(None, [each() for each in self._functions.valuerefs()]):
            is_per_object = names.owners is not None and not self._durable
            if is_per_object or self._has(self._name(names.prefix + key)):
                title = names.title
                warn(f"table.forget drops no result of {title}, which has keys of its own: call {title}.forget(...)")
                return

    def _has(self, name: bytes) -> bool:
        if not self._durable:
            return name in self._objects.kept or name in self._core.leading
        return self._call("stored", name, len(name)) == 1

    def _name(self, key: object) -> bytes:
        """A ``max_key_len`` that the program has set stays a limit."""
        name = key.encode() if type(key) is str and key.isascii() else key if type(key) is bytes else to_name(key)
        return shortened(name) if len(name) > KEY_LEN and self._settings["max_key_len"] is None else name

    def _ask_for(
        self,
        name: bytes,
        timeout: Optional[Duration],
        ttl: Optional[Duration],
        lease: Optional[Duration],
        fingerprint: object,
        flags: int = 0,
    ) -> _native.Request:
        return make_request(name, timeout, ttl, lease, None if fingerprint is None else self._name(fingerprint), flags)

    def _forget(self, name: bytes) -> None:
        self._revoke_renewals(self._scope, name)
        self._invalidate(name)

    def _invalidate(self, name: bytes) -> None:
        """Removes the cached result, but lets running calls of ``renew`` cache theirs."""
        self._objects.forget(name)
        self._call("forget", name, len(name))

    def _revoke_renewals(self, scope: bytes, name: bytes) -> None:
        """Prevents running calls of ``renew`` from caching their results; see ``_dedupe.renew``."""
        if not self._durable:
            self._objects.revoke_renewals(name)
        elif not self._holds:
            key = self._ticket_key(name)
            self._call("evict", scope, len(scope), key, len(key))

    def _ticket_key(self, name: bytes) -> bytes:
        return (b"\xffrenew:" + hashlib.sha256(name).hexdigest()[:32].encode())[: self._settings["max_key_len"]]

    def _call(self, function: str, *arguments: object) -> int:
        """Calls a function of the library that takes this table first."""
        while is_child(code := getattr(self._core.calls, function)(self._core.pointer, *arguments)):
            pass
        return check(code)

    def _is_open(self) -> bool:
        return not self._durable or "_core" in self.__dict__

    def _open(self) -> Core:
        asked = monotonic()
        with self._opening:
            if "_core" in self.__dict__:
                return cast(Core, self.__dict__["_core"])
            if self._closed:
                raise error_for(Closed.code, _native.describe(Closed.code))
            when, code, why = self._failed
            if when > asked:  # while this one waited: it needn't find out for itself
                raise error_for(code, why)
            if self._durable:
                events.listen()  # Connecting can already log a warning.
            try:
                core = self._connect(open_timeout_ms=int(min(max(self._starts_by - monotonic(), 0), 1e9) * 1000))
            except OnceflightError as error:
                self._failed = monotonic(), error.code, str(error)
                raise
            if not self._durable:
                self._objects.native = NativeCache(self.__dict__.get("_core", core))
            # A finalizer may have opened it meanwhile.
            opened: Core = self.__dict__.setdefault("_core", core)
            self._spares = opened.spares
            return opened

    def _connect(self, **more: int) -> Core:
        settings = {**self._settings, **more}
        options = lib.options_new()
        try:
            for name, value in settings.items():
                if value is not None:
                    check(getattr(lib, f"options_set_{name}")(options, value))
            check(lib.options_set_scope(options, self._scope, len(self._scope)))
            return Core(self._url, options)
        finally:
            lib.options_free(options)

    def _take(self) -> Grant:
        try:
            grant = self._spares.pop()
        except IndexError:
            grant = Grant(self._core)
        grant.state = ASKED
        return grant

    def _probe(self, request: _native.Request, grant: Grant) -> int:
        """Leads at once, or replays at once, or returns E_TIMEOUT."""
        timeout_ms, request.timeout_ms = request.timeout_ms, 0
        core = grant.core
        code: int = core.calls.begin_request(core.pointer, byref(request), grant.lead_out, grant.response_out)
        request.timeout_ms = timeout_ms
        if code == E_TIMEOUT and timeout_ms:
            self._probed()
        return code

    def _probed(self) -> None:
        """The last timeout was nobody's: stats takes it off again."""
        with self._probes_lock:
            self._probes += 1

    def _forget_response(self, name: bytes, response: Response) -> None:
        """Drops a response that has outlived its object: see _objects."""
        check(quick.forget_response(self._core.pointer, name, len(name), response._grant.event.response))


def is_child(code: int) -> bool:
    """Whether a table was refused because of a fork that Python doesn't know of. By now it has started anew."""
    if code != E_FORKED:
        return False
    fork.start_anew()
    return True


_tables: weakref.WeakSet[Base] = weakref.WeakSet()


def _after_fork() -> None:
    for table in list(_tables):
        table._start_in_child()


fork.in_child(_after_fork)
