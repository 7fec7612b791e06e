"""The admin list of blocked requests, where staff record whether each one took effect."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Dict, List, Optional, Tuple

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db import transaction
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.utils.html import format_html

from .._once import recovery
from .._once.records import SCOPES
from .conf import database
from .models import UnknownOutcome
from .staff import decide, unknown_outcomes

LISTED = "_onceflight_listed"
"""The request attribute that maps the epochs of the listed records to their outcomes."""
CONFIRMED = "confirmed"
"""The field that the confirmation page adds to the action's form."""


@admin.register(UnknownOutcome)
class UnknownOutcomeAdmin(admin.ModelAdmin):
    list_display = ("reference", "order_key", "request", "since", "saved")
    list_display_links = None
    actions = ("it_happened", "nothing_happened")
    ordering = ("-epoch",)
    search_fields = ("key",)  # This only enables the search box; get_search_results does the search.
    search_help_text = "Search by the customer's reference, or by key."

    def get_queryset(self, request: HttpRequest) -> QuerySet[UnknownOutcome]:
        listed = {outcome.number: outcome for outcome in unknown_outcomes()}
        _listed(request).update(listed)
        return UnknownOutcome.objects.using(database()).filter(scope__in=SCOPES, epoch__in=listed).order_by("-epoch")

    def get_search_results(
        self, request: HttpRequest, records: QuerySet[UnknownOutcome], term: str
    ) -> Tuple[QuerySet[UnknownOutcome], bool]:
        wanted = _searchable(term)
        epochs = [
            epoch
            for epoch, outcome in _listed(request).items()
            if any(
                wanted in _searchable(text)
                for text in (outcome.reference, outcome.key, outcome.client_key, outcome.request)
            )
        ]
        return records.filter(epoch__in=epochs), False

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        changelist = super().get_changelist_instance(request)
        for record in changelist.result_list:
            record.outcome = _listed(request)[record.epoch]
        return changelist

    def changelist_view(self, request: HttpRequest, extra_context: Optional[Dict[str, Any]] = None) -> HttpResponse:
        title = "Requests with an unknown outcome"
        subtitle = "Check each one with your payment provider before you decide."
        return super().changelist_view(request, {"title": title, "subtitle": subtitle, **(extra_context or {})})

    def reference(self, record: UnknownOutcome) -> str:
        return _on_one_line(record.outcome.reference)

    @admin.display(description="Key")
    def order_key(self, record: UnknownOutcome) -> str:
        return _on_one_line(record.outcome.key) if record.outcome.is_lock else record.outcome.key

    def request(self, record: UnknownOutcome) -> str:
        return record.outcome.request

    def since(self, record: UnknownOutcome) -> datetime:
        return record.outcome.since

    @admin.display(description="What we know")
    def saved(self, record: UnknownOutcome) -> str:
        saved = "Changes were saved" if record.outcome.has_committed else "No saved changes are known"
        return f"The customer may have paid. {saved}."

    @admin.action(description="It happened: the customer has paid", permissions=["change"])
    def it_happened(self, request: HttpRequest, queryset: QuerySet[UnknownOutcome]) -> Optional[HttpResponse]:
        return self._decide(request, queryset, happened=True)

    @admin.action(description="Nothing happened: the customer can try again", permissions=["change"])
    def nothing_happened(self, request: HttpRequest, queryset: QuerySet[UnknownOutcome]) -> Optional[HttpResponse]:
        return self._decide(request, queryset, happened=False)

    def _decide(
        self, request: HttpRequest, queryset: QuerySet[UnknownOutcome], *, happened: bool
    ) -> Optional[HttpResponse]:
        records = list(queryset)
        for record in records:
            record.outcome = _listed(request)[record.epoch]
        if not records:
            self.message_user(request, "Nothing was changed: these requests are resolved already.", messages.WARNING)
        elif CONFIRMED not in request.POST:
            return self._confirmation(request, records, happened=happened)
        decision = "it happened" if happened else "nothing happened"
        for record in records:
            with transaction.atomic(using=database()):
                if decide(record.outcome, happened=happened):
                    self.log_change(request, record, f"Decided that {decision}: {record.outcome.request}")
                    self.message_user(request, f"{record}: recorded that {decision}.", messages.SUCCESS)
                else:
                    self.message_user(request, f"{record}: not changed, as it is no longer blocked.", messages.WARNING)
        return None

    def _confirmation(self, request: HttpRequest, records: List[UnknownOutcome], *, happened: bool) -> HttpResponse:
        context = {
            **self.admin_site.each_context(request),
            "title": "Has the customer paid?" if happened else "Let the customer try again?",
            "opts": self.opts,
            "media": self.media,
            "outcomes": [record.outcome for record in records],
            "happened": happened,
            "action": "it_happened" if happened else "nothing_happened",
            "checkbox": ACTION_CHECKBOX_NAME,
            "confirmed": CONFIRMED,
        }
        request.current_app = self.admin_site.name
        return TemplateResponse(request, "onceflight/confirm_decision.html", context)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, record: Optional[Any] = None) -> bool:
        return super().has_change_permission(request, record) if record is None else False

    def has_delete_permission(self, request: HttpRequest, record: Optional[Any] = None) -> bool:
        return False


def _listed(request: HttpRequest) -> Dict[int, recovery.UnknownOutcome]:
    listed: Dict[int, recovery.UnknownOutcome] = request.__dict__.setdefault(LISTED, {})
    return listed


def _on_one_line(text: str) -> str:
    html: str = format_html('<span class="nowrap">{}</span>', text)
    return html


def _searchable(text: str) -> str:
    """Ignores case, spaces and hyphens, because a customer may read the reference out over the phone."""
    return text.casefold().replace("-", "").replace(" ", "")
