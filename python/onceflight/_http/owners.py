"""Restricts a middleware's stored response to one user, if its record is named by Basic credentials.

Those credentials name the record because they stay the same in each retry, whereas a session may be missing. They may
also be a password for the whole site, so a user whom the server has verified is stored with the response.
"""

from __future__ import annotations

from typing import Optional

from ..errors import Timeout, Unknown
from ..fingerprint import fingerprint
from .rules import CARRIED_OUT, KEEP, MAY_HAVE_HAPPENED, NOTHING_HAPPENED, Answer, Keyed, Rules

USER_HEADER = "Onceflight-User"
"""A stored header that is never sent. It has the owner's digest and a word of ``OUTCOMES``, separated by a space."""

OUTCOMES = {KEEP: "executed", NOTHING_HAPPENED: "rejected", MAY_HAVE_HAPPENED: "unknown"}
REJECTIONS = {"executed": CARRIED_OUT, "rejected": Timeout.code, "unknown": Unknown.code}
"""The rejections for other users. A response that isn't stored still reaches the leader's followers, who must not be
told that such a request was carried out.
"""


class PasswordAndUser(bytes):
    """A principal that consists of Basic credentials, of a request that also has a verified user."""

    user = ""


def owner_of(principal: object, secret: Optional[bytes]) -> str:
    """Returns the digest of the user who alone may read the response, or an empty string if the principal decides."""
    if not isinstance(principal, PasswordAndUser):
        return ""
    return fingerprint(b"owner", principal.user.encode("utf-8", "surrogateescape"), secret=secret).hex()


def with_owner(response: Answer, owner: str, keep: int) -> Answer:
    """Returns the response to store. ``keep`` is its verdict."""
    return response._replace(headers=[*response.headers, (USER_HEADER, f"{owner} {OUTCOMES[keep]}")])


def checked_replay(rules: Rules, keyed: Keyed, replay: Answer) -> Answer:
    """Returns the replay without its internal header, or a rejection if the response belongs to another user."""
    headers = []
    for name, value in replay.headers:
        if name.lower() != USER_HEADER.lower():
            headers.append((name, value))
            continue
        owner, _, outcome = value.partition(" ")
        if owner != keyed.owner:
            return rules.reject(REJECTIONS.get(outcome, CARRIED_OUT), keyed.request)
    return replay._replace(headers=headers)
