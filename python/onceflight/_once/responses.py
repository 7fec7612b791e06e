"""Builds the replays and rejections that a client receives when the view doesn't run."""

from __future__ import annotations

from typing import List, Optional

from .._http.rules import CARRIED_OUT, Answer, Headers
from ..errors import NotKept
from .forms import FORM, media_type, resubmit_form, waiting_form
from .naming import NamedRequest
from .records import IN_PROGRESS, UNKNOWN, StoredResponse
from .references import reference

OWNER = "Onceflight-Owner"
"""A stored header that is never sent. It identifies the caller that may read the response."""
READERS = "Onceflight-Readers"
"""A stored header that is never sent. It lists the digests from ``readers`` if the owner's identity is weak."""

ROUTE_PROBLEMS = {
    UNKNOWN: {
        "detail": "An earlier request may have been executed, so the server won't execute it again. Check whether it"
        " took effect. If it didn't, the server's operator can allow you to send it again."
    },
    NotKept.code: {
        "title": "Somebody else has done this already",
        "detail": "The request was executed for another caller, who has the response. Don't send it again.",
    },
    CARRIED_OUT: {
        "detail": "The request was executed. Its response is available only with the credentials and the session that"
        " it was sent with. Look up the result, and don't send it again."
    },
}
"""Problem texts for a ``key=`` or ``lock=``. They differ from the defaults because the client can't pick a new key."""


def rejection(
    request: NamedRequest, reason: int, *, has_lock: bool = False, may_wait: bool = True, blocked: Optional[int] = None
) -> Answer:
    """Builds a rejection. ``reason`` is the ``code`` of an error such as Unknown, Timeout or StoreFailed, or is
    ``NOT_EXECUTED`` or ``NO_RESPONSE`` if the view failed. ``may_wait`` is False if the request has no response of its
    own to wait for. ``blocked`` is the epoch under which operators see the request."""
    html, words = "", dict(ROUTE_PROBLEMS.get(reason, {}) if request.has_route_key or has_lock else {})
    if reason == IN_PROGRESS and may_wait and request.token is not None and request.name is not None:
        html = waiting_form(request.token, request.key, request.name.fingerprint or b"")
    if blocked is not None:
        words["reference"] = code = reference(blocked)
        html = f"<p>If you contact us, please quote the reference <strong>{code}</strong>.</p>"
    return request.options.rules.reject(reason, request.native, html, words or None)


def ownership(request: NamedRequest, answer: Answer) -> Headers:
    """Returns the headers that are stored with a response to restrict its readers."""
    headers = [(OWNER, request.owner)] if request.owner else []
    if request.arrived_as is not None:
        headers.append((READERS, f"{request.arrived_as} {request.reader.left(answer.headers)}"))
    return headers


def replay(request: NamedRequest, stored: StoredResponse) -> Answer:
    """Builds the replay. A caller that may not read the response learns only that the request was executed."""
    rules, body = request.options.rules, request.body
    answer = rules.replay_stored(request.native, stored.status, stored.data)
    owners, readers = _values(answer, OWNER), _values(answer, READERS)
    has_other_owner = bool(owners) and owners != [request.owner] and not (readers and request.is_owned_by_cookies)
    has_other_session = bool(readers) and request.reader.arrived not in readers[-1].split()
    if request.has_route_key:
        if has_other_owner or has_other_session:
            return rejection(request, NotKept.code if has_other_owner else CARRIED_OUT)
    elif has_other_owner or has_other_session or stored.is_by_alias or not request.caller.may_read:
        is_form = request.head.method == "POST" and media_type(body.content_type or "") == FORM
        has_button = is_form and not body.has_files and not request.only_waits
        form = resubmit_form(request.token or "", body.payload) if has_button else ""
        return rules.reject(CARRIED_OUT, request.native, form)
    internal = (OWNER.lower(), READERS.lower())
    return answer._replace(headers=[pair for pair in answer.headers if pair[0].lower() not in internal])


def _values(answer: Answer, header: str) -> List[str]:
    return [value for name, value in answer.headers if name.lower() == header.lower()]
