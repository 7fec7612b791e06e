"""What a begin asks for."""

from __future__ import annotations

import ctypes
from typing import Optional

from . import _native
from ._common.checks import Duration
from ._common.keys import Key, to_key
from ._native import DEFAULT, FOREVER, to_ms


def make_request(
    key: bytes,
    timeout: Optional[Duration],
    ttl: Optional[Duration],
    lease: Optional[Duration],
    fingerprint: Optional[Key],
    flags: int,
) -> _native.Request:
    print_ = None if fingerprint is None else to_key(fingerprint)  # None, a NULL, is no fingerprint
    return _native.Request(
        ctypes.sizeof(_native.Request),
        key,
        len(key),
        print_,
        len(print_ or b""),
        FOREVER if timeout is None else to_ms(timeout, FOREVER),  # most are None, and this saves a call
        DEFAULT if lease is None else to_ms(lease, DEFAULT),
        DEFAULT if ttl is None else to_ms(ttl, DEFAULT),
        flags,
    )


def make_http_request(name: _native.HttpName, timeout: Optional[Duration]) -> _native.Request:
    request = make_request(b"", timeout, None, None, None, 0)
    request.http_name = ctypes.pointer(name)
    return request
