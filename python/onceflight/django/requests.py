"""What a request of Django's says: its key, its caller, and what it asks for."""

from __future__ import annotations

from typing import Any, Callable, Optional, Tuple

from django.core.exceptions import ImproperlyConfigured, RequestDataTooBig
from django.http import HttpRequest
from django.http.request import RawPostDataException

from .._forms import FIELD, FORM, UPLOAD, WAITS, guest_of, is_form, payload
from .._http_rules import OFF, OPTIONAL, REQUIRED, key_of, requirement_of
from .._once import GUEST, LONG, Asked, Caller, caller_of
from .._records_in_sql import BRIEF
from .._terms import Terms
from . import pages
from .conf import rules
from .decorators import name_of


def ask(
    request: HttpRequest,
    view: Callable[..., Any],
    terms: Optional[Terms],
    arguments: Any,
    names: Any,
    *,
    uses_transaction: bool,
) -> Optional[Asked]:
    """Which record a request is about. None: it has no key, and needs none. Raises Refused."""
    method = request.method or ""
    if requirement_of(method) == OFF:
        return None
    if terms and terms.only_database and not uses_transaction:
        raise ImproperlyConfigured("@once(only_database=True) rolls a view back, so it can't have non_atomic_requests")
    route = terms.route(name_of(view, method), {**names, "request": request}) if terms else None
    # A view that is exempt from Django's own look into the form may want to read the upload by itself.
    is_unread = getattr(view, "csrf_exempt", False) and not hasattr(request, "_post")
    reads_itself = is_unread and terms is None and not hasattr(view, "cls")
    key = None if route is not None else _key(request, reads_itself)
    if route is None:
        needed = REQUIRED if terms else OPTIONAL
        length = request.META.get("CONTENT_LENGTH") or "" if not is_form(request.content_type) else ""
        if not rules().rules.check(needed, method, key, length, request.headers.get):
            return None
    body, content_type = (b"", None) if route is not None else _payload(request, reads_itself)
    locks = rules().records.dialect != "sqlite"  # where a transaction begins late
    return rules().ask(
        method,
        request.path,
        caller=_caller(request, view, key),
        field=request.headers.get,
        key=key,
        route=route,
        body=body,
        content_type=content_type,
        query=request.META.get("QUERY_STRING", ""),
        scheme=request.scheme or "",
        host=request.get_host(),
        waits=request.POST.get(WAITS) if request.content_type == FORM and not reads_itself else None,
        hidden=pages.TOKEN,
        only_database=bool(terms and terms.only_database),
        lease=BRIEF if uses_transaction and (locks or terms and terms.only_database) else LONG,
    )


def _key(request: HttpRequest, reads_itself: bool) -> Optional[str]:
    header = key_of(request.headers.get)
    if header or reads_itself or not is_form(request.content_type) or request.method != "POST":
        return header
    field: Optional[str] = request.POST.get(FIELD, header)
    return field


def _payload(request: HttpRequest, reads_itself: bool) -> Tuple[bytes, Optional[str]]:
    """What tells requests with the same key apart, and its type."""
    length = request.META.get("CONTENT_LENGTH", "").encode()
    if reads_itself and request.content_type == UPLOAD:
        return length, None
    if request.content_type == UPLOAD:
        # It was read already, and may be larger than memory.
        fields = [(name, text) for name, texts in request.POST.lists() for text in texts]
        files = [(name, file.name, file) for name, found in request.FILES.lists() for file in found]
        return payload(fields, files), FORM
    try:
        return request.body, request.META.get("CONTENT_TYPE", "")
    except (RequestDataTooBig, RawPostDataException):  # which the view reads piece by piece
        return length, None


def _caller(request: HttpRequest, view: Callable[..., Any], key: Optional[str]) -> Caller:
    """The user, also one whom only Django REST framework knows; or else a guest by the session."""
    user = getattr(request, "user", None)
    if not getattr(user, "is_authenticated", False):
        user = _user_of_rest_framework(request, view)
    is_user = getattr(user, "is_authenticated", False) and getattr(user, "pk", None) is not None
    session = getattr(request, "session", None)
    authorization = request.headers.get("Authorization", "").encode("latin-1", "replace")
    if shown_to := guest_of(key, "" if session is None else session.get(GUEST, "")):
        return caller_of(session=shown_to)
    if is_user:
        return caller_of(user=str(user.pk))  # type: ignore[union-attr]
    guest = "" if session is None else session.get(GUEST) or session.session_key or ""
    return caller_of(session=guest, authorization=authorization)


def _user_of_rest_framework(request: HttpRequest, view: Callable[..., Any]) -> Any:
    kind = getattr(view, "cls", None)
    if not hasattr(kind, "initialize_request"):
        return None
    made = kind(**getattr(view, "initkwargs", {}))  # type: ignore[misc]
    made.action_map, made.args, made.kwargs = getattr(view, "actions", None), (), {}
    try:
        return made.initialize_request(request).user
    except Exception:  # the view refuses such a request
        return None
