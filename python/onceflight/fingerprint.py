"""Bytes that say "the same payload" and "the same request"."""

from __future__ import annotations

import ctypes
from typing import Iterable, Optional, Tuple

from . import _native
from ._common.keys import Bytes, Key, to_bytes, to_key
from ._native import check, lib


def fingerprint(*fields: Key, secret: Optional[bytes] = None) -> bytes:
    """16 bytes over the fields, each with its length, so ("ab", "c") and ("a", "bc") differ."""
    out = ctypes.create_string_buffer(16)
    slices = _slices(fields)
    check(lib.fingerprint(slices, len(slices), _secret(secret), out))
    return out.raw


def request_key(
    method: str,
    url: str,
    headers: Iterable[Tuple[str, Key]] = (),
    body: Bytes = b"",
    secret: Optional[bytes] = None,
) -> bytes:
    """16 bytes that two HTTP requests share if method, URL, the given headers and the body are equal.

    Without a secret, one is drawn at random for this process.
    """
    out = ctypes.create_string_buffer(16)
    lines = _slices([to_key(name) + b": " + to_key(value) for name, value in headers])
    body = to_bytes(body)
    check(
        lib.request_key(
            method.encode(), url.encode(), lines, len(lines), body, len(body), _secret(secret), out
        )
    )
    return out.raw


def _slices(fields: Iterable[Key]) -> "ctypes.Array[_native.Slice]":
    values = [to_key(field) for field in fields]
    return (_native.Slice * len(values))(*(_native.Slice(value, len(value)) for value in values))


def _secret(secret: Optional[bytes]) -> Optional[bytes]:
    if secret is not None and len(secret) != 16:
        raise ValueError(f"a secret is 16 bytes, not {len(secret)}")
    return secret
