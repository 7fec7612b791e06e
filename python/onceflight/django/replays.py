"""Withholds a stored response until the request has passed the view's access checks.

The middleware finds the stored response, but lets Django call the view. The request passes through the decorators above
``@once``, whose wrapper then returns the response instead of calling the view. No record is claimed or changed.
"""

from __future__ import annotations

from functools import wraps
from typing import Any, Callable, Dict, Optional, Sequence, Union

from django.http import HttpRequest
from django.http.response import HttpResponseBase

from .._http.rules import REPLAYED, Answer
from .._once import browser_state, responses
from .._once.naming import NamedRequest
from .._once.polls import Rejection
from .._once.records import StoredResponse
from . import pages
from .users import note_view_user, user_id_of

REPLAY = "_onceflight_replay"
"""The request attribute that holds the `Replay`."""


class Replay:
    """A request whose key has a stored response. If that response belongs to another caller, the request receives a
    rejection instead.
    """

    is_permitted = False
    """Whether the request has passed the checks above ``@once``."""

    def __init__(
        self,
        request: HttpRequest,
        named: NamedRequest,
        stored: Union[StoredResponse, Rejection],
        answer: Answer,
        view: Callable[..., Any],
        arguments: Sequence[Any],
        names: Dict[str, Any],
    ) -> None:
        """``answer`` is the replay or the rejection for the caller that the middleware has identified."""
        self._request, self._answer = request, answer
        self._named = named
        self._stored = stored
        self._view, self._arguments, self._names = view, arguments, names
        view_class = getattr(view, "cls", None)
        self._api_class: Any = view_class if hasattr(view_class, "check_permissions") else None
        if self._api_class is not None:
            _exempt_replays_from_throttles(self._api_class)

    def respond(self, *, has_checked_permissions: bool = False) -> HttpResponseBase:
        """Returns the stored response, unless it belongs to another user or REST framework rejects the request."""
        # The user is read first, because REST framework's authentication replaces it.
        if self._named.reader.user is None:
            self._check_user()
        if self._api_class is not None and not has_checked_permissions:
            rejection = self._check_permissions()
            if rejection is not None:
                return rejection
        self.is_permitted = True
        return pages.to_response(self._request, self._answer)

    def finish(self, response: HttpResponseBase) -> HttpResponseBase:
        """Chooses the client's response. ``response`` is what the outermost decorator has returned."""
        if self.is_permitted:
            # The stored response already includes the changes that the decorators make, such as compression, so only
            # a rejection of theirs is kept.
            keeps_response = response.status_code >= 300 and response.status_code != self._answer.code
        elif isinstance(self._stored, Rejection):
            keeps_response = True
        else:
            # A customer who was logged out must learn that the order exists. After a redirect to the login, the
            # customer would order again.
            keeps_response = REPLAYED in self._answer.headers or not 300 <= response.status_code < 400
        if self.is_permitted and not keeps_response and self._named.session_changes:
            browser_state.change_session(self._request.session, self._named.session_changes)
        return response if keeps_response else pages.to_response(self._request, self._answer)

    def _check_user(self) -> None:
        """Decides again who may read the response, because a decorator may have set the user.

        The answer itself is replaced, so that ``finish`` can't restore another user's response.
        """
        self._named.reader.user = user_id_of(getattr(self._request, "user", None)) or ""
        note_view_user(self._request, self._named)
        self._answer = responses.replay(self._named, self._stored)

    def _check_permissions(self) -> Optional[HttpResponseBase]:
        """Runs the steps of REST framework's ``dispatch`` that precede the handler, and returns their rejection."""
        arguments, names = self._arguments, self._names
        api_view = self._api_class(**getattr(self._view, "initkwargs", {}))
        api_view.action_map = getattr(self._view, "actions", None)
        api_view.setup(self._request, *arguments, **names)
        api_view.request = api_view.initialize_request(self._request, *arguments, **names)
        api_view.headers = api_view.default_response_headers
        try:
            api_view.initial(api_view.request, *arguments, **names)
        except Exception as error:
            rejection = api_view.handle_exception(error)
            return api_view.finalize_response(api_view.request, rejection, *arguments, **names)
        return None


def _exempt_replays_from_throttles(api_class: Any) -> None:
    """Patches a REST framework view, because its ``dispatch`` checks the throttles before it calls a method that has
    ``@once``. A retry would otherwise be throttled by the very request whose response it asks for.
    """
    check_throttles = api_class.check_throttles
    if getattr(check_throttles, "exempts_replays", False):
        return

    @wraps(check_throttles)
    def wrapper(self: Any, request: Any) -> Any:
        return None if hasattr(request, REPLAY) else check_throttles(self, request)

    wrapper.exempts_replays = True  # type: ignore[attr-defined]
    api_class.check_throttles = wrapper
