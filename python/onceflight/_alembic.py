"""An Alembic plugin that keeps ``alembic revision --autogenerate`` from dropping or altering onceflight's tables.

Alembic 1.18 and later find it through the package's entry point. By default, Alembic runs only the plugins whose names
start with ``alembic.autogenerate``, so this plugin's name has that prefix.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Optional

from alembic.util import DispatchPriority, PriorityDispatchResult

if TYPE_CHECKING:  # Alembic is still being imported when it loads its plugins.
    from alembic.autogenerate.api import AutogenContext
    from alembic.operations.ops import UpgradeOps
    from alembic.runtime.plugins import Plugin

TABLE_PREFIX = "onceflight_"


def setup(plugin: Plugin) -> None:
    plugin.add_autogenerate_comparator(ignore_own_tables, "autogenerate", priority=DispatchPriority.FIRST)


def ignore_own_tables(context: AutogenContext, upgrade: UpgradeOps) -> PriorityDispatchResult:
    """Excludes onceflight's tables, as ``include_name`` in ``env.py`` would."""
    includes = context.run_name_filters

    def include(name: Optional[str], kind: Any, parents: Any) -> bool:
        return not (kind == "table" and name and name.startswith(TABLE_PREFIX)) and includes(name, kind, parents)

    setattr(context, "run_name_filters", include)  # noqa: B010 # Type checkers reject assigning a method.
    return PriorityDispatchResult.CONTINUE
