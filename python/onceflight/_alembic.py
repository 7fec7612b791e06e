"""A plugin of Alembic: ``alembic revision --autogenerate`` neither drops nor changes the tables of records.

Alembic finds it by the package's entry point, from version 1.18 on. Unless ``env.py`` chooses others, Alembic runs the
plugins whose names begin with ``alembic.autogenerate``. So ours does, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Optional

from alembic.util import DispatchPriority, PriorityDispatchResult

if TYPE_CHECKING:  # Alembic is still being imported when it loads its plugins
    from alembic.autogenerate.api import AutogenContext
    from alembic.operations.ops import UpgradeOps
    from alembic.runtime.plugins import Plugin

TABLE_PREFIX = "onceflight_"


def setup(plugin: Plugin) -> None:
    plugin.add_autogenerate_comparator(ignore_own_tables, "autogenerate", priority=DispatchPriority.FIRST)


def ignore_own_tables(context: AutogenContext, upgrade: UpgradeOps) -> PriorityDispatchResult:
    """As if ``include_name`` in ``env.py`` left them out."""
    includes = context.run_name_filters

    def include(name: Optional[str], kind: Any, parents: Any) -> bool:
        return not (kind == "table" and name and name.startswith(TABLE_PREFIX)) and includes(name, kind, parents)

    setattr(context, "run_name_filters", include)  # noqa: B010 # which type checkers take for a method
    return PriorityDispatchResult.CONTINUE
