"""Saves what an ``after_commit`` listener would have seen at the application's latest ``commit()``.

A deferred commit reaches the database after the view has returned. By then its objects have expired, the framework has
closed the session and left the request's context, and the code may run on another thread.
"""

from __future__ import annotations

import asyncio
from collections import deque
from concurrent.futures import wait
from contextlib import ExitStack, contextmanager
from contextvars import Context, copy_context
from typing import Any, Callable, Dict, Iterator, List, NamedTuple, Optional
from weakref import WeakKeyDictionary

from sqlalchemy import inspect
from sqlalchemy.orm import InstanceState, Session

from ..._common.loops import running_loop

LOOP_CHECK_INTERVAL = 1.0
"""The number of seconds between checks that the event loop which has to run a listener still exists."""
_MISSING = object()
_QUEUE_TYPES = (list, set, dict, deque)

Namespace = Dict[str, Any]


class _Queue(NamedTuple):
    """A collection in which the application may keep jobs for ``after_commit``."""

    container: Dict[Any, Any]
    name: Any
    content: Any

    @property
    def is_emptied(self) -> bool:
        current = self.container.get(self.name)
        return current is None or isinstance(current, _QUEUE_TYPES) and not current


class CommitSnapshot:
    def __init__(self, session: Session, namespace: Namespace) -> None:
        self._session = session
        self._namespace = namespace
        self._context: Optional[Context] = None
        self._loop: Optional[asyncio.AbstractEventLoop] = None
        self._attributes: WeakKeyDictionary[InstanceState[Any], Dict[str, Any]] = WeakKeyDictionary()
        self._objects: List[object] = []  # The identity map is weak, so this list keeps its objects alive.
        self._queues: List[_Queue] = []
        self._keeps_queues = False

    def save_context(self) -> None:
        self._context = copy_context()
        self._loop = running_loop()

    def save_session(self) -> None:
        """Saves the loaded attributes, and the collections in ``session.info``, in the session and in the namespace."""
        session = self._session
        self._objects.clear()  # Otherwise a view that commits in a loop would accumulate all its objects.
        self._objects.extend(session.identity_map.values())
        for instance in self._objects:
            state: InstanceState[Any] = inspect(instance, raiseerr=True)
            loaded = {name: value for name, value in state.dict.items() if value is not state}
            self._attributes.setdefault(state, {}).update(loaded)
        self._queues = [
            _Queue(container, name, value.copy())
            for container in (session.info, vars(session), self._namespace)
            for name, value in container.items()
            if isinstance(value, _QUEUE_TYPES) and value and value is not session.info
        ]
        self._keeps_queues = True

    @contextmanager
    def keeping_queues(self) -> Iterator[None]:
        """Restores the collections that the block empties.

        A listener drops all pending jobs at a rollback, although the rows of an earlier ``commit()`` remain.
        """
        filled = [queue for queue in self._queues if self._keeps_queues and not queue.is_emptied]
        try:
            yield
        finally:
            for queue in filled:
                if queue.is_emptied:
                    queue.container[queue.name] = queue.content.copy()

    def stop_keeping_queues(self) -> None:
        """Prevents a rollback from restoring jobs that a listener may have sent already."""
        self._keeps_queues = False

    @contextmanager
    def restored_queues(self) -> Iterator[None]:
        """Restores the namespace's collections that were emptied or removed since the commit, as by teardown.

        Other values are not restored, because teardown usually removes a resource in order to close it. Nor are the
        session's collections, because a hook that empties one has probably sent its jobs.
        """
        with ExitStack() as stack:
            for queue in self._queues:
                if queue.container is self._namespace and queue.is_emptied:
                    stack.enter_context(_overridden(queue.container, {queue.name: queue.content.copy()}))
            yield

    @contextmanager
    def restored_objects(self, *, can_query: bool) -> Iterator[None]:
        """Gives the objects their saved attributes, unless they can load their own.

        A session that can't query is also unable to flush, so it is safe to put its objects back into the identity map.
        """
        identity_map = self._session.identity_map
        with ExitStack() as stack:
            for state, attributes in list(self._attributes.items()):
                if state.detached or not can_query:
                    stack.enter_context(_overridden(state.dict, attributes))
                is_replaced = state.key is None or state.key in identity_map
                if state.detached and not (can_query or state.was_deleted or is_replaced):
                    identity_map.add(state)
                    stack.callback(identity_map.safe_discard, state)
            yield

    def run(self, function: Callable[[], None]) -> None:
        """Calls a function with the saved context variables, on the saved event loop if there is one."""
        context = copy_context() if self._context is None else self._context
        before = context.copy()
        _call_on(self._loop, lambda: context.run(function))
        # A listener may reset a variable that holds its jobs. The thread's next request must not find the old value.
        for variable, value in context.items():
            if before.get(variable, _MISSING) is not value:
                variable.set(value)


@contextmanager
def _overridden(target: Dict[str, Any], values: Dict[str, Any]) -> Iterator[None]:
    """Sets the values for the duration of the block. A value that the block assigns is kept."""
    previous = {name: target.get(name, _MISSING) for name in values}
    target.update(values)
    try:
        yield
    finally:
        for name, value in previous.items():
            if target.get(name, _MISSING) is not values[name]:
                continue
            if value is _MISSING:
                del target[name]
            else:
                target[name] = value


def _call_on(loop: Optional[asyncio.AbstractEventLoop], function: Callable[[], None]) -> None:
    """An asynchronous endpoint may use a synchronous session, whose listener then expects to start a task."""
    if loop is None or loop is running_loop() or not loop.is_running():
        return function()

    async def call() -> None:
        function()

    future = asyncio.run_coroutine_threadsafe(call(), loop)
    while not wait([future], LOOP_CHECK_INTERVAL).done:
        if loop.is_closed() and future.cancel():
            return function()
    future.result()
