"""The short reference code that identifies a blocked request to both the customer and the operator."""

from __future__ import annotations

import hashlib

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's base 32, which omits the letters that are easily misread."""


def reference(epoch: int) -> str:
    """Returns a code such as ``7F3K-29QD``. The code is a hash, because the epoch itself can have 19 digits."""
    code = "".join(ALPHABET[byte % 32] for byte in hashlib.sha256(str(epoch).encode()).digest()[:8])
    return f"{code[:4]}-{code[4:]}"
