"""Identifies the caller: a user, a guest with a session, or a client with only an ``Authorization`` header."""

from __future__ import annotations

from typing import NamedTuple, Optional, Union

from .._http.rules import Field, no_field
from .._http_middleware import VERIFIED
from ..fingerprint import fingerprint
from .forms import GUEST_KEY

GUEST = "_onceflight_guest"
"""The session entry with the ID of an anonymous visitor. The session's own ID can't be used, because some backends
change it on each request.
"""

CLIENT = "client"
"""The label of a caller who is neither a user nor a guest."""


class Caller(NamedTuple):
    principal: bytes
    label: str
    """A description for operators."""
    user: str = ""
    """The logged-in user. It is set only if the form was rendered before the login, in which case ``principal`` is a
    guest.
    """
    may_read: bool = True
    """Whether the caller may read a stored response. The key alone isn't enough, as it may have leaked from a log."""
    is_weak: bool = True
    """Whether several people may share this identity, because it is only a session, a token or a display name."""

    @property
    def owner(self) -> str:
        """The digest that identifies this caller in a stored response."""
        return fingerprint(b"caller", self.principal).hex()


def caller_of(
    user: Union[str, int, None], session: str = "", header: Field = no_field, key: Optional[str] = None, guest: str = ""
) -> Caller:
    """Identifies a caller. The framework has verified ``user`` and ``session``; ``guest`` is the session's ``GUEST``.

    If a form was rendered for a guest, its key contains the guest's ID. That guest remains the form's caller even
    after a login. Some logins replace the session and so lose the guest ID, which is why the key is also accepted from
    a session without any guest ID. That is safe because guest IDs can't be guessed.
    """
    match = GUEST_KEY.fullmatch(key or "")
    if match and guest in (match[1], ""):
        name = "" if user is None else str(user)
        return caller_of(None, match[1])._replace(user=name, may_read=bool(guest), is_weak=user is None)
    if user is not None:
        return Caller(VERIFIED + f"user {user}".encode(), f"user {user}", is_weak=False)
    if session:
        return Caller(VERIFIED + f"session {session}".encode(), "guest")
    return Caller((header("authorization") or "").encode("latin-1", "replace").replace(VERIFIED, b""), CLIENT)
