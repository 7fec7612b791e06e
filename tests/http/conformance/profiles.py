"""The servers that the suite tests, and what sets each of them apart.

A server either *lacks* an option, and skips the single tests that need it, or it *differs* on purpose, and the tests
assert the other result. ``targets.py`` describes the options, and ``differences.py`` the differences.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from differences import Difference


@dataclass(frozen=True)
class Profile:
    kind: str = "core"
    """The entry of ``targets.KINDS`` that passes options to the server."""
    flags: tuple[str, ...] = ()
    principal: str = "Authorization"
    """The header that identifies a caller."""
    lacks: frozenset[str] = frozenset()
    differences: frozenset[Difference] = frozenset()

    def without(self, options: str) -> Profile:
        return replace(self, lacks=self.lacks.union(options.split()))

    def differing(self, *differences: Difference) -> Profile:
        return replace(self, differences=self.differences.union(differences))


RUST = Profile().without("streams trailers")
PROXY = Profile("proxy", differences=frozenset({Difference.ORIGINAL_COOKIES_ONLY})).without(
    "docs retry_after_ms max_request strip keep payload_field disabled panics checkpoints endless_lease"
)
PROXY_WITHOUT_CALLER_COOKIE = PROXY.differing(Difference.COOKIES_IDENTIFY_CALLER)

PYTHON = Profile().without("trailers").differing(Difference.NO_EMPTY_QUERY, Difference.PYTHON_SERVER)
HTTP_1_1 = "keep_alive chunks"  # wsgiref implements only HTTP/1.0.

VIEW = PYTHON.without(
    "checkpoints created_then_ok disabled docs endless_lease fences keep max_in_flight max_request"
    " payload_field repeats retry_after_ms strict strip"
).differing(Difference.FAILURE_BLOCKS, Difference.FAILURE_NOT_SHARED, Difference.COMPARES_GATEWAY_COOKIES)
ONCE = VIEW.without("optional").differing(Difference.EVERY_WRITE_NEEDS_KEY)
DJANGO_ONCE = ONCE.without("repeated_cookie").differing(Difference.DELETES_SESSIONS)
PLAIN_VIEW = VIEW.differing(Difference.KEY_IS_OPTIONAL)

PROFILES = {
    "core": RUST.differing(Difference.NO_CORS),
    "layer": RUST,
    "proxy": PROXY_WITHOUT_CALLER_COOKIE,
    "proxy-caller-cookie": replace(PROXY, flags=("--caller-cookie", "customer")),
    "proxy-scope-header": replace(
        PROXY_WITHOUT_CALLER_COOKIE, flags=("--scope-header", "X-API-Key"), principal="X-API-Key"
    ),
    "proxy-unique-keys": replace(PROXY_WITHOUT_CALLER_COOKIE, flags=("--unique-keys",)).differing(
        Difference.UNIQUE_KEYS
    ),
    "c": PYTHON.without(f"{HTTP_1_1} streams disabled").differing(Difference.NO_CORS),
    "wsgiref": PYTHON.without(HTTP_1_1),
    "waitress": PYTHON,
    "uvicorn": PYTHON,
    "hypercorn": PYTHON,
    "django-once": DJANGO_ONCE.without(HTTP_1_1),
    "django-plain": PLAIN_VIEW.without(f"{HTTP_1_1} repeated_cookie").differing(Difference.DELETES_SESSIONS),
    "django-async-once": DJANGO_ONCE,
    "flask-once": ONCE.without(HTTP_1_1),
    "flask-plain": PLAIN_VIEW.without(HTTP_1_1),
    "fastapi-once": ONCE,
    "fastapi-plain": PYTHON,
}
# A view waits for a database server for as long as the application's own connection does.
for name in "django-once", "flask-once", "fastapi-once":
    PROFILES[f"{name}-network"] = PROFILES[name].without("store_timeout_ms")
