"""Startup configuration: the tables, the template tag and the system checks."""

from __future__ import annotations

from typing import Any, List

from django.apps import AppConfig
from django.conf import settings
from django.core.checks import CheckMessage, Error, register
from django.core.exceptions import ImproperlyConfigured
from django.db.models.signals import post_migrate
from django.template.engine import Engine

TAGS = "onceflight.django.templatetags.onceflight"
MIDDLEWARE = "onceflight.django.IdempotencyMiddleware"
MUST_PRECEDE = (
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
)


class OnceflightConfig(AppConfig):
    name = "onceflight.django"
    label = "onceflight"
    verbose_name = "Onceflight"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from . import database, failures
        from .tables import after_migration

        # Like {% csrf_token %}, the tag needs no {% load %}.
        if TAGS not in Engine.default_builtins:
            Engine.default_builtins.append(TAGS)
        failures.patch_template_backends()
        database.manage_checkpoints()
        post_migrate.connect(after_migration, sender=self)
        register(check_settings)


def check_settings(**_: Any) -> List[CheckMessage]:
    from .conf import options

    errors: List[CheckMessage] = []
    order = list(settings.MIDDLEWARE)
    if MIDDLEWARE not in order:
        errors.append(
            Error("onceflight is missing from MIDDLEWARE", hint=f'Add "{MIDDLEWARE}" at its end.', id="onceflight.E001")
        )
    else:
        misplaced = [name for name in MUST_PRECEDE if name in order[order.index(MIDDLEWARE) :]]
        if misplaced:
            hint = f'Move "{MIDDLEWARE}" to the end.'
            errors.append(
                Error(f"In MIDDLEWARE, onceflight precedes {', '.join(misplaced)}", hint=hint, id="onceflight.E002")
            )
    try:
        options()
    except ImproperlyConfigured as error:
        errors.append(Error(str(error), id="onceflight.E003"))
    return errors
