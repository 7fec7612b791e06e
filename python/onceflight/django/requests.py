"""What a request of Django's says: its key, its caller, and what it asks for."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any, Callable, Optional

from django.core.exceptions import ImproperlyConfigured, SuspiciousOperation
from django.core.files.uploadhandler import MemoryFileUploadHandler, TemporaryFileUploadHandler
from django.http import HttpRequest
from django.http.multipartparser import MultiPartParser, MultiPartParserError
from django.http.request import RawPostDataException

from .._http.rules import OFF, OPTIONAL, REQUIRED, key_of, requirement_of
from .._once import bodies
from .._once.application import GUEST, Asked, Caller, caller_of
from .._once.bodies import Body
from .._once.forms import FIELD, FORM, UPLOAD, is_form
from .._once.terms import Terms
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
    route, key, body = None, None, None
    if terms:
        module, name = name_of(view, method)
        route = terms.route(name, {**names, "request": request}, module)
    # A view that is exempt from Django's own look into the form may want to read the upload as it comes.
    reads_itself = getattr(view, "csrf_exempt", False) and terms is None and not hasattr(view, "cls")
    if route is None:
        key = key_of(request.headers.get)
        if not key and _may_have_field(request, terms, reads_itself):
            body = _body(request, reads_itself)
            key = body.fields.get(FIELD, key)
        length = request.META.get("CONTENT_LENGTH") or "" if not is_form(request.content_type) else ""
        if not rules().rules.check(REQUIRED if terms else OPTIONAL, method, key, length, request.headers.get):
            return None
    if body is None:
        body = _body(request, reads_itself) if route is None or request.content_type == FORM else Body()
    return rules().ask(
        method,
        request.path,
        caller=_caller(request, view, key),
        field=request.headers.get,
        key=key,
        route=route,
        body=body,
        query=request.META.get("QUERY_STRING", ""),
        scheme=request.scheme or "",
        host=request.get_host(),
        hidden=pages.TOKEN,
        only_database=bool(terms and terms.only_database),
    )


def _may_have_field(request: HttpRequest, terms: Optional[Terms], reads_itself: bool) -> bool:
    if request.method != "POST" or not is_form(request.content_type):
        return False
    if hasattr(request, "_post"):
        return FIELD in request.POST
    if terms is not None or reads_itself:
        return terms is not None
    if request.content_type == FORM or hasattr(request, "_body"):
        return True
    has_field, request._stream = bodies.peek(request._stream)
    return has_field


def _body(request: HttpRequest, reads_itself: bool) -> Body:
    """The view still gets to parse it in its own way."""
    length = request.META.get("CONTENT_LENGTH", "")
    try:
        if request.content_type != UPLOAD:
            return bodies.of_bytes(request.body, request.META.get("CONTENT_TYPE", ""))
        if hasattr(request, "_post"):
            return _of_form(request.POST, request.FILES)
        if reads_itself:
            return bodies.of_length(length)
        return _of_copy(request)
    except (RawPostDataException, SuspiciousOperation, MultiPartParserError):
        return bodies.of_length(length)


def _of_copy(request: HttpRequest) -> Body:
    copy = request._stream = bodies.copy(request._stream)
    try:
        handlers = [MemoryFileUploadHandler(), TemporaryFileUploadHandler()]
        form, files = MultiPartParser(request.META, copy, handlers, request.encoding).parse()
        with ExitStack() as opened:
            for file in (file for _, found in files.lists() for file in found):
                opened.callback(file.close)
            return _of_form(form, files)
    finally:
        copy.seek(0)


def _of_form(form: Any, files: Any) -> Body:
    fields = [(name, text) for name, texts in form.lists() for text in texts]
    return bodies.of_form(fields, [(name, file.name, file) for name, found in files.lists() for file in found])


def _caller(request: HttpRequest, view: Callable[..., Any], key: Optional[str]) -> Caller:
    """The user, also one whom only Django REST framework knows; or else a guest by the session."""
    user = getattr(request, "user", None)
    if not getattr(user, "is_authenticated", False):
        user = _user_of_rest_framework(request, view)
    is_user = getattr(user, "is_authenticated", False) and getattr(user, "pk", None) is not None
    session = getattr(request, "session", None)
    authorization = request.headers.get("Authorization", "").encode("latin-1", "replace")
    guest = "" if session is None else session.get(GUEST, "")
    return caller_of(
        user=str(user.pk) if is_user else None,  # type: ignore[union-attr]
        session=guest or getattr(session, "session_key", None) or "",
        authorization=authorization,
        key=key or "",
        guest=guest,
    )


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
