"""Who calls: a user, a guest with a session, or a client that has only its header ``Authorization``."""

from __future__ import annotations

from typing import NamedTuple, Optional, Union

from .._http.rules import Field, no_field
from .._http_middleware import VERIFIED
from ..fingerprint import fingerprint
from .forms import GUESTS_KEY

GUEST = "_onceflight_guest"
"""What a session calls a visitor who isn't logged in. Some kinds of sessions change their own name each time."""

CLIENT = "client"
"""The label of a caller who is neither a user nor a guest."""


class Caller(NamedTuple):
    principal: bytes
    label: str
    """For staff."""
    user: str = ""
    """Who is logged in, where the principal is the guest who was shown the form."""
    may_read: bool = True
    """False: only its key says who it is, and a key may come from a log."""
    is_weak: bool = True
    """Whether several people may share this identity, because it is only a session, a token or a display name."""

    @property
    def owner(self) -> str:
        """What a kept answer calls this caller."""
        return fingerprint(b"caller", self.principal).hex()


def caller_of(
    user: Union[str, int, None], session: str = "", header: Field = no_field, key: Optional[str] = None, guest: str = ""
) -> Caller:
    """``user`` and ``session`` are what the framework has verified, and ``guest`` is the session's ``GUEST``.

    A guest stays the caller of a form that was made for them, also after a login. A login ends some sessions, so a
    session without a guest counts, too: nobody can guess a guest's name."""
    found = GUESTS_KEY.fullmatch(key or "")
    if found and guest in (found[1], ""):
        name = "" if user is None else str(user)
        return caller_of(None, found[1])._replace(user=name, may_read=bool(guest), is_weak=user is None)
    if user is not None:
        return Caller(VERIFIED + f"user {user}".encode(), f"user {user}", is_weak=False)
    if session:
        return Caller(VERIFIED + f"session {session}".encode(), "guest")
    return Caller((header("authorization") or "").encode("latin-1", "replace").replace(VERIFIED, b""), CLIENT)
