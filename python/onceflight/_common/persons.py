"""Decides whether a request identifies a person, which means that it has a credential that no stranger sends.

In doubt it doesn't, because treating two people as one merges their payments or discloses a session.
``src/http/request/person.rs`` explains the rules. Both are tested against ``tests/vectors/persons.txt``.
"""

from __future__ import annotations

import re
from typing import Callable, Collection, List, Optional

from .cookies import Cookie, parse_cookies

TOKEN_HEADERS = ("x-token", "x-auth-token", "x-access-token")
"""The credential headers that hold a user's token rather than an application's API key."""

# These are prefixes of `name=value`. This list and the one in src/http/request/cookies.rs are tested against
# tests/vectors/cookies.txt.
ANALYTICS = (
    "_ga=", "_ga_", "_gid=", "_gat=", "_gat_", "_gcl_", "_gac_", "__utm", "_fbp=", "_fbc=",
    "_pk_", "_hj", "_clck=", "_clsk=", "_uet", "_tt_", "_ttp=", "_pin_", "_scid", "_rdt_",
    "_li_", "__hstc=", "__hssc=", "__hssrc=", "ajs_",
)  # fmt: skip
_OTHER_SERVICES = (
    "AWSALBAPP-", "ARRAffinity", "ApplicationGatewayAffinity", "ASLBSA", "BIGipServer", "aws-waf-token=",
    "incap_ses_", "nlbi_", "visid_incap_", "sbjs_",
)  # fmt: skip
"""The other cookies in that file that carry no login, although their names can match ``_SESSION_NAME``."""

_SESSION_NAME = re.compile(
    "sess|sid|auth|token|jwt|login|logged|remember|identity|aspnetcore|csrf|xsrf|cart|basket", re.IGNORECASE
)
_ID = re.compile(r"[\w-]{16}", re.ASCII)


def personal_credentials(header: Callable[[str], Optional[str]], session_cookies: Collection[str]) -> List[str]:
    """Returns the values by which a request identifies a person. The result is empty if it identifies nobody.

    ``session_cookies`` are the names that the framework has been configured with.
    """
    authorization = (header("authorization") or "").strip()
    if authorization and not authorization.lower().startswith("basic "):
        return [authorization]
    cookies = parse_cookies(header("cookie") or "")
    found = sorted(cookie.text for cookie in cookies if _is_personal(cookie, session_cookies))
    if not all(map(is_analytics, cookies)):
        found += [token for name in TOKEN_HEADERS if (token := header(name))]
    return found


def has_id(value: str) -> bool:
    """Returns whether a cookie's value contains a word that is long enough for a session ID."""
    return _ID.search(value) is not None


def is_analytics(cookie: Cookie) -> bool:
    """Returns whether a cookie is for analytics. A Rails session cookie is not, even if its prefix matches, as in
    ``_ga_session`` for an application named ``ga``.
    """
    return cookie.text.startswith(ANALYTICS) and not cookie.name.endswith("_session")


def _is_personal(cookie: Cookie, session_cookies: Collection[str]) -> bool:
    if not has_id(cookie.value):
        return False
    if cookie.name in session_cookies:
        return True
    is_of_service = is_analytics(cookie) or cookie.text.startswith(_OTHER_SERVICES)
    return not is_of_service and _SESSION_NAME.search(cookie.name) is not None
