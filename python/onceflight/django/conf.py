"""The ``ONCEFLIGHT`` setting, in which every entry is optional."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Dict

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import connections
from django.utils.module_loading import import_string

from .._http.rules import VIEW_IN_WORKER
from .._once.options import Options
from .._once.records import check_dialect
from ..errors import InvalidArgument
from .pages import PARTS

DEFAULTS: Dict[str, Any] = {
    "DATABASE": "default",
    "WAIT": VIEW_IN_WORKER.wait,
    "KEEP_FOR": VIEW_IN_WORKER.keep,
    "SECRET": None,
    "ALIASES": (),
    "LOGIN_PAGES": None,
    "IGNORE_FIELDS": (),
    "UNIQUE_KEYS": False,
    "UNIQUE_ACROSS_TENANTS": False,
    "DOCUMENT": None,
}


@lru_cache(maxsize=1)
def setting_values() -> Dict[str, Any]:
    values = getattr(settings, "ONCEFLIGHT", {})
    unknown = sorted(set(values) - set(DEFAULTS))
    if unknown:
        raise ImproperlyConfigured(
            f"ONCEFLIGHT has no option {', '.join(unknown)}; its options are {', '.join(DEFAULTS)}"
        )
    return {**DEFAULTS, **values}


def database() -> str:
    """Returns the alias of the database that holds both the application's rows and the records."""
    return str(setting_values()["DATABASE"])


@lru_cache(maxsize=1)
def options() -> Options:
    values = {name.lower(): value for name, value in setting_values().items()}
    del values["unique_across_tenants"]
    try:
        check_dialect(connections[values.pop("database")].vendor)
        if isinstance(values["document"], str):
            values["document"] = import_string(values["document"])
        return Options(page=PARTS, **values)
    except (InvalidArgument, TypeError, ImportError) as error:
        raise ImproperlyConfigured(f'ONCEFLIGHT, with "DATABASE": "{database()}": {error}') from error


def _clear_caches(*, setting: str, **_: Any) -> None:
    if setting in ("ONCEFLIGHT", "DATABASES"):
        setting_values.cache_clear()
        options.cache_clear()


setting_changed.connect(_clear_caches)
