"""Django's own command, which also empties the library's table. No model of Django's manages that."""

from __future__ import annotations

from typing import Any

from django.apps import apps
from django.core.management.commands import flush
from django.db.models.signals import post_migrate

from ...tables import after_flush


class Command(flush.Command):
    def handle(self, **options: Any) -> None:
        # The signal comes once all else is empty, and not if somebody has said no. Data migrations send it, too, to
        # make permissions; so the tables listen only here.
        config = apps.app_configs.get("onceflight")
        if config is None:  # a test has other ``available_apps``
            super().handle(**options)
            return
        if options.get("inhibit_post_migrate"):  # which only tests say
            super().handle(**options)
            after_flush(using=options["database"])
            return
        post_migrate.connect(after_flush, sender=config)
        try:
            super().handle(**options)
        finally:
            post_migrate.disconnect(after_flush, sender=config)
