"""Recognizes keys and fingerprints that contain one of Pydantic's secret types, such as ``SecretStr``."""

from __future__ import annotations

import hashlib

SECRET_STATE = b"13:_secret_value"
"""The encoded name of the attribute in which these types and their subclasses keep their value."""
DIGEST = b"\xffsecret:"


def has_secret(name: bytes) -> bool:
    return SECRET_STATE in name


def concealed(name: bytes) -> bytes:
    """Returns what a store gets instead of the name. Stored records are looked up by it, so it must not change."""
    return DIGEST + hashlib.sha256(name).hexdigest().encode()
