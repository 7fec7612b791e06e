"""The blocks of ``wish``, and where a request is in relation to one.

Blocks are kept in a context variable, so that the tasks that start in a block inherit it. A generator has no context of
its own, though. If it yields inside a block, its consumer has that block too, and only the stack tells the two apart.
"""

from __future__ import annotations

import inspect
import sys
from contextvars import ContextVar
from types import FrameType
from typing import Any, Dict, Optional, Tuple

from .runner import current_runner

GENERATOR_FLAGS = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
ENTER_METHODS = ("__enter__", "__aenter__", "enter_context", "enter_async_context")
"""The functions of ``contextlib`` that enter a context manager for their caller."""

_blocks: ContextVar[Tuple[Block, ...]] = ContextVar("onceflight_blocks", default=())


class Block:
    """One ``with`` statement. ``frame`` is the one that enters it."""

    def __init__(self, options: Dict[str, Any], frame: FrameType) -> None:
        self.options = options
        self.is_closed = False
        """A closed block still applies to the tasks that have started in it."""
        self.is_abandoned = False
        """Whether the block has ended in another context than its own, from which it could not be removed."""
        self._generator = _enclosing_generator(frame)
        self._is_in_generator = self._generator is not None
        self._runner = current_runner() if self._is_in_generator else None
        self._token = _blocks.set((*_without_overridden(current_blocks()), self))

    def close(self) -> None:
        """Removes only this block, because a generator's blocks may end before or after those of its consumer."""
        remaining = tuple(block for block in current_blocks() if block is not self)
        self.is_closed = True
        self._generator = None
        self._runner = None
        try:
            _blocks.reset(self._token)
        except ValueError:
            # Starlette runs each step of a generator in a new context, and asyncio closes a dropped one in a new task.
            if not self._is_in_generator:
                raise
            self.is_abandoned = True
        else:
            _blocks.set(remaining)
        finally:
            del self._token  # It refers to the earlier blocks, which would otherwise form a growing chain.

    def may_be_outside(self) -> bool:
        """Returns whether the block's generator is missing from the stack.

        The running code is then its consumer, or else a task or a thread that either of them has started.
        """
        if not self._is_in_generator:
            return False
        frame: Optional[FrameType] = sys._getframe()
        while frame is not None:
            if frame is self._generator:
                return False
            frame = frame.f_back
        return True

    def is_on_own_runner(self) -> bool:
        """Returns whether the task or thread on which the block's generator has entered it is running."""
        return self._runner == current_runner()


def current_blocks() -> Tuple[Block, ...]:
    """Returns the blocks of this context, from the outermost to the innermost."""
    return tuple(block for block in _blocks.get() if not block.is_abandoned)


def _without_overridden(blocks: Tuple[Block, ...]) -> Tuple[Block, ...]:
    """Keeps only the last closed block with each set of options, because a task may restart itself in a block."""
    last = {frozenset(block.options): block for block in blocks if block.is_closed}
    return tuple(block for block in blocks if not block.is_closed or block in last.values())


def _enclosing_generator(frame: Optional[FrameType]) -> Optional[FrameType]:
    """Returns the generator with the ``with`` statement, if there is one.

    A generator with ``@contextmanager`` doesn't count, because it yields to the body of its caller's statement.
    """
    while frame is not None and (_enters_manager(frame) or _enters_manager(frame.f_back)):
        frame = frame.f_back
    return frame if frame is not None and frame.f_code.co_flags & GENERATOR_FLAGS else None


def _enters_manager(frame: Optional[FrameType]) -> bool:
    if frame is None:
        return False
    return frame.f_globals.get("__name__") == "contextlib" and frame.f_code.co_name in ENTER_METHODS
