"""Calls the application's session listeners at the right moments while its commits are deferred.

SQLAlchemy reports the end of a savepoint with the same events as the end of a transaction. A listener would therefore
send its jobs before the real commit, or drop them when an empty savepoint is rolled back.

| Event | The application's listeners run |
|-|-|
| ``before_commit`` | at each ``commit()``, before the flush |
| ``after_commit`` | once, after the real commit |
| ``after_begin`` | as usual, with the real transaction in place of onceflight's savepoint |
| ``after_rollback``, ``after_soft_rollback`` | at ``rollback()``, and when writes are discarded |
| ``after_transaction_create``, ``after_transaction_end`` | for all transactions except onceflight's savepoints |

A listener is *late* if it runs for a commit or rollback that the application didn't call at that moment. It then sees
the `CommitSnapshot`. Its exceptions are logged, because they can no longer change the response.
"""

from __future__ import annotations

from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any, Callable, ContextManager, Dict, Iterator, List, Optional, Tuple

from sqlalchemy.orm import Session, SessionTransaction

from ..naming import log
from .commit_snapshot import CommitSnapshot, Namespace

Listener = Callable[..., None]
Scope = Callable[[], ContextManager[object]]

COMMIT_EVENTS = ("before_commit", "after_commit")
ROLLBACK_EVENTS = ("after_rollback", "after_soft_rollback")
EVENTS = (*COMMIT_EVENTS, *ROLLBACK_EVENTS, "after_begin", "after_transaction_create", "after_transaction_end")

IS_INEXACT = (
    "%s %s after a commit(). In a repeatable or atomic view, after_commit listeners run only once, at the end, so they"
    " may miss or repeat work. Commit once, or save each job as a row"
)


class Listeners:
    """Intercepts the events of one session."""

    _has_warned = False
    """Whether this process has logged ``IS_INEXACT``."""

    savepoint: Optional[SessionTransaction] = None
    """The latest savepoint that stands in for the application's transaction."""

    def __init__(self, session: Session, observer: object, scope: Scope, namespace: Namespace, note: str) -> None:
        """The methods of ``observer`` are onceflight's own listeners. ``scope`` surrounds the late listeners,
        ``namespace`` holds the framework's variables for the request, and ``note`` describes the request in logs.
        """
        self._session = session
        self._observer = observer
        self._scope = scope
        self._note = note
        self._snapshot = CommitSnapshot(session, namespace)
        self._originals: Dict[str, Any] = {}
        self._pending: List[Listener] = []  # These ``after_commit`` listeners wait for the real commit.
        self._muted: Tuple[str, ...] = ()
        self._is_late = False

    def install(self) -> None:
        dispatch = self._session.dispatch
        for event in EVENTS:
            original = self._originals[event] = getattr(dispatch, event).for_modify(dispatch)
            setattr(dispatch, event, _Interceptor(original, partial(self._on_event, event)))

    def uninstall(self) -> None:
        for event, original in self._originals.items():
            setattr(self._session.dispatch, event, original)
        self._snapshot = CommitSnapshot(self._session, {})  # The old one would keep the request's context alive.

    def call(self, event: str) -> None:
        """Calls the application's listeners for a ``commit()`` that doesn't reach the database."""
        for listener in self._of_application(event):
            listener(self._session)

    def defer_after_commit(self) -> None:
        """Schedules the current ``after_commit`` listeners for the real commit."""
        self._pending += [
            listener for listener in self._of_application("after_commit") if listener not in self._pending
        ]
        self._snapshot.save_context()
        if self._pending or self._of_application("after_transaction_end"):
            self._snapshot.save_session()

    def warn_if_pending(self, action: str) -> None:
        """Warns once per process that ``action`` may confuse the listeners that wait for the real commit."""
        if self._pending and not Listeners._has_warned:
            Listeners._has_warned = True
            log.warning(IS_INEXACT, self._note, action)

    @contextmanager
    def muted(self, *events: str) -> Iterator[None]:
        """Hides these events from the application."""
        previous, self._muted = self._muted, events
        try:
            yield
        finally:
            self._muted = previous

    @contextmanager
    def late(self, is_late: bool = True) -> Iterator[None]:
        """Makes the listeners that the block triggers late."""
        previous, self._is_late = self._is_late, is_late
        try:
            yield
        finally:
            self._is_late = previous

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Surrounds the real commit or rollback, after which no earlier ``commit()`` is pending."""
        self._snapshot.stop_keeping_queues()
        try:
            with self.late():
                yield
        finally:
            self._pending = []

    def _of_application(self, event: str) -> List[Listener]:
        return [listener for listener in self._originals[event] if not self._is_own(listener)]

    def _is_own(self, listener: Listener) -> bool:
        return getattr(listener, "__self__", None) is self._observer

    def _on_event(self, event: str, session: Session, *details: Any) -> None:
        if details and details[0] is self.savepoint:
            if event == "after_transaction_end":
                return
            savepoint, *others = details
            details = (savepoint.parent or savepoint, *others)
        arguments = (session, *details)
        if event in self._muted or event == "after_commit" and self._is_before_real_commit():
            return self._call_observer(event, arguments)
        if event == "after_commit":
            self._snapshot.stop_keeping_queues()
        with self._snapshot.keeping_queues() if event in ROLLBACK_EVENTS else nullcontext():
            if self._is_late:
                self._call_observer(event, arguments)
                listeners = self._pending if event == "after_commit" else self._of_application(event)
                if listeners:
                    self._snapshot.run(lambda: self._call_late(event, listeners, arguments))
            else:
                self._originals[event](*arguments)

    def _is_before_real_commit(self) -> bool:
        """Returns whether an ``after_commit`` reports one of the view's savepoints after a deferred commit.

        The listeners would send the jobs of that commit, although its rows can still be rolled back.
        """
        return bool(self._pending) and Session.get_nested_transaction(self._session) is not None

    def _call_observer(self, event: str, arguments: Tuple[object, ...]) -> None:
        for listener in filter(self._is_own, list(self._originals[event])):
            listener(*arguments)

    def _call_late(self, event: str, listeners: List[Listener], arguments: Tuple[object, ...]) -> None:
        objects = self._snapshot.restored_objects(can_query=event != "after_commit")
        queues = self._snapshot.restored_queues() if event == "after_commit" else nullcontext()
        # A listener may begin and commit another transaction, whose events are ordinary.
        with self.late(False), self.muted(), self._scope(), objects, queues:
            for listener in listeners:
                try:
                    listener(*arguments)
                except Exception:
                    log.exception("%s: an %s listener failed after the view had returned", self._note, event)


class _Interceptor:
    """Stands in for the listeners of one event. Listeners are still added to and removed from the original."""

    def __init__(self, original: Any, on_event: Listener) -> None:
        self._original = original
        self._on_event = on_event

    def __call__(self, *arguments: Any) -> None:
        self._on_event(*arguments)

    def __iter__(self) -> Iterator[Listener]:
        yield from self._original

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)
