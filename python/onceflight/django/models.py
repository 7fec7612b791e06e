"""The unmanaged model behind the admin list of blocked requests."""

from __future__ import annotations

from django.db import models

from .._once import recovery


class UnknownOutcome(models.Model):
    """A row of the records table. The admin lists only the rows whose view ended without a known outcome."""

    epoch = models.BigIntegerField(primary_key=True)
    scope = models.BinaryField()
    key = models.BinaryField()
    state = models.SmallIntegerField()

    outcome: recovery.UnknownOutcome
    """The admin sets this on the records that it shows."""

    class Meta:
        managed = False
        db_table = "onceflight_records"
        verbose_name = "request with an unknown outcome"
        verbose_name_plural = "requests with an unknown outcome"

    def __str__(self) -> str:
        if hasattr(self, "outcome"):
            return f"{self.outcome.reference} ({self.outcome.key})"
        return bytes(self.key).decode("utf-8", "replace").split("\n")[-1]
