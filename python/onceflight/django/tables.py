"""Creates and empties the tables in the application's database. They have the schema that the SQL stores use."""

from __future__ import annotations

from typing import Any

from django.db import router

from .conf import database
from .database import records


def create(alias: str) -> None:
    if alias == database():
        records().create_tables()


def after_migration(*, using: str, **_: Any) -> None:
    """Creates any missing tables. Tables are missing in tests without migrations, and sometimes after a restore."""
    if router.allow_migrate(using, "onceflight"):
        create(using)


def after_flush(*, using: str, **_: Any) -> None:
    if using == database() and router.allow_migrate(using, "onceflight"):
        records().clear()
