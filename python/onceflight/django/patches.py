"""Changes a database connection or another object for the duration of a block."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Any, Callable, Iterator


@contextmanager
def wrapped(connection: Any, wrapper: Callable[..., Any]) -> Iterator[None]:
    """Installs an execute wrapper, which sees each statement after the wrappers that are already installed.

    Django's ``execute_wrapper`` removes the last wrapper, which a ``connection_created`` receiver may have added.
    """
    connection.execute_wrappers.append(wrapper)
    try:
        yield
    finally:
        connection.execute_wrappers[:] = [other for other in connection.execute_wrappers if other is not wrapper]


@contextmanager
def replaced(target: object, name: str, value: object) -> Iterator[None]:
    attributes = vars(target)
    previous = attributes.get(name)
    attributes[name] = value
    try:
        yield
    finally:
        if previous is None:
            del attributes[name]
        else:
            attributes[name] = previous
