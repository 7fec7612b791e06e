"""``begin`` for Trio, which httpx also supports. A cancelled task stops being a follower immediately."""

from __future__ import annotations

import sys
from ctypes import byref

from .._common import fork
from .._native import LEAD, PENDING, Queue, Request, check, quick
from ..outcome import Begun
from .base import Base
from .waits import Wait


async def begin_in_trio(table: Base, name: bytes, request: Request) -> Begun:
    trio = sys.modules["trio"]
    fork.reset_if_forked()
    grant = table._take()
    with Wait(grant.core, name, request.timeout_ms, trio.lowlevel.current_task()) as wait, Queue() as queue:
        code = quick.begin_async(
            grant.core.pointer, byref(request), queue._pointer, 1, grant.lead_out, grant.response_out
        )
        if code == PENDING:
            while not queue.next(grant.event, 0):
                with trio.move_on_after(wait.check()):
                    await trio.lowlevel.wait_readable(queue.fd)
            code = grant.event.outcome
        if wait.end(code) == LEAD:
            grant.start(name, 0, None)
        return grant.outcome(check(code))
