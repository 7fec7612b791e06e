"""The requests of calls that have no option but a timeout and a TTL."""

from __future__ import annotations

from ctypes import sizeof
from functools import lru_cache

from .._native import DEFAULT, Request

MAX_SHARED = 32

_TEMPLATE = bytes(Request(struct_size=sizeof(Request), lease_ms=DEFAULT))


def plain_request(name: bytes, timeout_ms: int, ttl_ms: int) -> Request:
    request = Request.from_buffer_copy(_TEMPLATE)  # This is faster than the constructor.
    request.key = name
    request.key_len = len(name)
    request.timeout_ms = timeout_ms
    request.ttl_ms = ttl_ms
    return request


shared_request = lru_cache(MAX_SHARED)(plain_request)
"""Returns one request for all followers of a key. It must not be modified, so it must not be used for a probe."""
