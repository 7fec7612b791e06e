"""Records the reads and writes of an early authentication on one database."""

from __future__ import annotations

import re
from copy import copy
from typing import Any, List, Tuple

from django.db import DatabaseError, transaction
from django.db.models import Model

_END_OF_TARGET = re.compile(r"\(|\s(?:SET|WHERE|VALUES|SELECT)\b", re.IGNORECASE)
_WORD_BEFORE_PARENTHESIS = re.compile(r'\b(\w+)"?\s*\(')
_KEYWORDS = frozenset("ALL AND ANY AS BY ELSE EXISTS FROM IN JOIN NOT ON OR SELECT THEN UNION USING WHEN WHERE".split())
# Django's lookups and aggregates call these functions, which set no state.
_PURE_FUNCTIONS = frozenset("CAST COALESCE COUNT LOWER MAX MIN NOW STATEMENT_TIMESTAMP SUM UPPER".split())


class StatementLog:
    def __init__(self) -> None:
        self._reads: List[Tuple[str, Any]] = []
        self._write_targets: List[str] = []
        """The start of each write, which names its table but neither its columns nor its subqueries."""

    @property
    def has_writes(self) -> bool:
        return bool(self._write_targets)

    def add_read(self, sql: str, params: Any) -> None:
        self._reads.append((sql, copy(params)))

    def add_write(self, sql: str) -> None:
        self._write_targets.append(_END_OF_TARGET.split(sql, maxsplit=1)[0])

    def has_only_read(self, instance: Model) -> bool:
        """Returns whether the instance's tables were read and not written.

        Any other instance may differ from its row without a race: it is from a cache, or the authenticator has changed
        the row itself.
        """
        tables = {_table_name(field.model) for field in instance._meta.concrete_fields}
        any_table = re.compile(rf"\b({'|'.join(map(re.escape, tables))})\b", re.IGNORECASE)
        is_read = any(any_table.search(sql) for sql, _ in self._reads)
        return is_read and not any(any_table.search(target) for target in self._write_targets)

    def repeat_calls(self, connection: Any) -> bool:
        """Repeats the reads that call a function, which may make a setting for the transaction, such as the tenant for
        row-level security. Returns False if one of them fails, and leaves the transaction usable.
        """
        calls = [(sql, params) for sql, params in self._reads if _calls_function(sql)]
        if not calls:
            return True
        try:
            with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
                for sql, params in calls:
                    cursor.execute(sql, params)
        except DatabaseError:
            return False
        return True


def _table_name(model: Any) -> str:
    """Returns the name of a model's table, without the schema and the quotes that ``db_table`` may have."""
    return str(model._meta.db_table).rpartition(".")[2].strip('"`')


def _calls_function(sql: str) -> bool:
    words = set(_WORD_BEFORE_PARENTHESIS.findall(sql.upper()))
    return bool(words - _KEYWORDS - _PURE_FUNCTIONS)
