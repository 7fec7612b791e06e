"""The description of an HTTP client's request, and of what is known about a request that has failed."""

from __future__ import annotations

from typing import Any, Callable, NamedTuple, Optional, Tuple, Type

from ._client import policy
from ._client_options import Options


class Known(NamedTuple):
    """The known state of a failed request. Its string form advises what to do next."""

    sent: bool
    """False if nothing was sent."""
    status: Optional[int]
    """The status of an incomplete response, or None if no response arrived."""
    repeatable: bool
    """Whether the request may be sent again without being executed twice."""

    def __str__(self) -> str:
        if not self.sent:
            return "nothing was sent, so you may send it again"
        state = "no response arrived" if self.status is None else f"its {self.status} response is incomplete"
        if self.repeatable:
            return f"it was sent, but {state}. You may send it again as it is"
        if self.status is not None and self.status < 400:
            return f"it was sent, but {state}. It was executed: don't send it again"
        advice = "check whether it took effect before you send it again"
        return f"it was sent, but {state}. It may have been executed; {advice}"


def known(error: BaseException) -> Optional[Known]:
    """Returns the known state of the request for which one of the clients raised this error."""
    state: Optional[Known] = getattr(error, "onceflight", None)
    return state


def explain(error: BaseException, state: Known) -> None:
    """Attaches the state to an error, where ``known`` finds it. Since Python 3.11, the traceback shows it too."""
    if known(error) is None:
        error.onceflight = state  # type: ignore[attr-defined]
        if hasattr(error, "add_note"):
            error.add_note(f"onceflight: {state}")


class Call(NamedTuple):
    """A request, as described by the adapter of an HTTP library."""

    method: str
    url: str
    headers: policy.Headers
    body: Optional[bytes]  # None if the body is too long or streamed; such a request is not coalesced.
    rewind: Optional[Callable[[], object]]  # Makes the body readable again. None if it can be read only once.
    streams: Optional[bool]  # Whether the caller streams the response. None if the library does not reveal that.
    variant: str  # Other settings that distinguish requests, such as a certificate.
    read_timeout: Optional[float]  # How long the caller waits for the next bytes of a response.
    errors: Tuple[Type[Exception], ...]  # The library's errors that a retry may avoid.
    is_unsent: Callable[[BaseException], bool]  # Whether an error proves that nothing was sent.
    error_of: Callable[[str, str], Exception]  # Creates one of the library's errors from its name and text.
    options: Options
    # Whether the library's own code sends the request, and not a mock, a wrapper or an in-process application.
    is_direct: bool
    # Makes one attempt with a ``clock.monotonic`` deadline, and returns a ``LiveResponse``.
    send: Callable[[float], Any]
    is_async: bool  # Whether the caller is a task, which awaits ``send``.

    def has_idempotency_key(self) -> bool:
        return policy.has_key(self.headers)

    def writes(self) -> bool:
        return not (self.options.reads or policy.reads(self.method, self.url, self.body or b""))

    def anyone_may_resend(self) -> bool:
        """Returns whether resending is harmless even if the first request was executed."""
        server_knows_key = self.has_idempotency_key() and not self.options.at_most_once
        return policy.is_repeatable(self.method, server_knows_key) or not self.writes()

    def caller_may_resend(self, error: Optional[Exception]) -> bool:
        """Returns whether the same caller may retry the request. ``error`` is None after a response."""
        if not self.has_idempotency_key() or self.rewind is None:
            return False
        return not (self.options.at_most_once and self.writes()) or (error is not None and self.is_unsent(error))

    def known(self, error: Optional[BaseException], status: Optional[int] = None) -> Known:
        return Known(error is None or not self.is_unsent(error), status, self.anyone_may_resend())

    def explain(self, error: BaseException, status: Optional[int] = None) -> None:
        if isinstance(error, self.errors):
            explain(error, self.known(error, status))
