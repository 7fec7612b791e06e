"""The ``{% idempotency_key %}`` tag, which renders a hidden field with a new key."""

from __future__ import annotations

import uuid

from django import template
from django.template.context import Context

from ..._once.callers import GUEST
from ..._once.forms import HAS_KEY, Html, hidden_field

register = template.Library()


@register.simple_tag(takes_context=True)
def idempotency_key(context: Context) -> Html:
    """Renders a new key, and keeps the page out of shared caches. A visitor who is not logged in gets a guest ID in the
    session, and the key is scoped to that ID.
    """
    request = context.get("request") or getattr(context, "request", None)
    if request is not None and hasattr(request, "META"):
        request.META[HAS_KEY] = True
        # This disables `cache_page`, which would cache the page before the middleware marks it as private.
        getattr(request, "_request", request)._cache_update_cache = False
    session = getattr(request, "session", None)
    is_guest = not getattr(getattr(request, "user", None), "is_authenticated", False)
    if session is not None and is_guest and GUEST not in session:
        session[GUEST] = str(uuid.uuid4())
    return hidden_field(session.get(GUEST, "") if session is not None and is_guest else "")
