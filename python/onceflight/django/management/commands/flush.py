"""Extends Django's ``flush`` to empty the records table, which no Django model manages."""

from __future__ import annotations

from typing import Any

from django.apps import apps
from django.core.management.commands import flush
from django.db.models.signals import post_migrate

from ...tables import after_flush


class Command(flush.Command):
    def handle(self, **options: Any) -> None:
        # `flush` sends `post_migrate` after it has emptied all other tables, but not if the user cancels. Data
        # migrations also send that signal to create permissions, so the receiver is connected only for this command.
        config = apps.app_configs.get("onceflight")
        if config is None:  # A test has restricted ``available_apps``.
            super().handle(**options)
            return
        if options.get("inhibit_post_migrate"):  # Only tests set this option.
            super().handle(**options)
            after_flush(using=options["database"])
            return
        post_migrate.connect(after_flush, sender=config)
        try:
            super().handle(**options)
        finally:
            post_migrate.disconnect(after_flush, sender=config)
