"""Functions with which operators and migrations manage the records of ``@once`` through SQLAlchemy.

`onceflight.flask` and `onceflight.fastapi` create the tables on first use, and Alembic's autogenerate ignores them.
"""

from __future__ import annotations

from typing import List, Union

from sqlalchemy import Connection
from sqlalchemy.orm import Session, scoped_session

from ._once import recovery
from ._once.recovery import UnknownOutcome
from ._once.sqlalchemy.database import ensure_tables, records_on
from ._once.sqlalchemy.drivers import file_of

__all__ = ["UnknownOutcome", "create_tables", "decide", "drop_answers", "unknown_outcomes"]

Database = Union[Session, "scoped_session[Session]", Connection]


def create_tables(database: Database) -> None:
    """Creates the tables. If the application lacks the permission to create them, call this function in a migration:
    ``create_tables(op.get_bind())``.
    """
    _connection(database)


def unknown_outcomes(database: Database) -> List[UnknownOutcome]:
    """Returns the blocked requests, newest first. With an ``AsyncSession``, call ``await
    session.run_sync(unknown_outcomes)``."""
    connection = _connection(database)
    return recovery.unknown_outcomes(records_on(connection), file_of(connection))


def decide(
    database: Database, outcome: Union[UnknownOutcome, str], *, happened: bool, even_if_finished: bool = False
) -> bool:
    """Resolves a blocked request. ``outcome`` is an item of `unknown_outcomes`, a key or lock such as ``order 7``, or a
    reference. With ``happened=True``, a retry with the same client key doesn't run the view again. With
    ``happened=False``, it does. A lock is released in both cases, so record the payment first.

    With ``happened=False, even_if_finished=True``, this also releases a ``key=`` whose response is stored.

    Returns False if nothing was changed, because the request is resolved already or is still running.
    Commit afterwards.
    """
    connection = _connection(database)
    return recovery.decide(records_on(connection), file_of(connection), outcome, happened, even_if_finished)


def drop_answers(database: Database, user: Union[str, int]) -> int:
    """Erases the responses that are stored for this user ID, and returns their count. The requests remain completed.
    Commit afterwards."""
    return recovery.drop_answers(records_on(_connection(database)), user)


def _connection(database: Database) -> Connection:
    connection = database if isinstance(database, Connection) else database.connection()
    ensure_tables(connection)
    return connection
