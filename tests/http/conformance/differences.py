"""The ways in which a server differs from the others on purpose."""

from enum import Enum, unique


@unique
class Difference(Enum):
    """Each value has a summary and the section that documents it. ``scripts/check_docs.py`` checks the links."""

    COMPARES_GATEWAY_COOKIES = "A load balancer's cookies can be compared.", "docs/appendix/http.md#guests-cookies"
    COOKIES_IDENTIFY_CALLER = "Cookies identify a caller without the header.", "docs/reference/callers.md#in-the-proxy"
    DELETES_SESSIONS = "A retry with a deleted session gets 409.", "docs/reference/callers.md#when-the-session-changes"
    EVERY_WRITE_NEEDS_KEY = "The view requires a key.", "docs/reference/once.md#options"
    FAILURE_BLOCKS = "A key that a failure has blocked does not expire.", "docs/reference/once.md#options"
    FAILURE_NOT_SHARED = "A follower gets only stored responses.", "docs/reference/once.md#what-each-outcome-does"
    KEY_IS_OPTIONAL = "An undecorated view honours a key, but needs none.", "docs/reference/once.md#options"
    NO_CORS = "The application adds the CORS headers.", "docs/http.md#cors"
    NO_EMPTY_QUERY = "An empty query equals a missing one.", "docs/http.md#keys-and-payloads"
    ORIGINAL_COOKIES_ONLY = "A guest's replay needs the original cookies.", "docs/reference/callers.md#in-the-proxy"
    PYTHON_SERVER = "The web server responds to malformed requests.", "docs/http.md#rejections"
    UNIQUE_KEYS = "Every key is treated like a UUID.", "docs/reference/callers.md#who-owns-a-key"
