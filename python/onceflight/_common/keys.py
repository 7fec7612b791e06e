"""Encodes keys and other values that identify a request: principals, payloads and fingerprints.

| value | encoding |
|-|-|
| text | UTF-8 |
| ``bytes``, ``bytearray``, ``memoryview`` | the bytes themselves |
| an integer | ``FF`` and ``int:70000`` |
| a UUID | ``FF`` and ``uuid:`` with 32 hexadecimal digits |
| a tuple | ``FF`` and ``tuple:``, then for each item its length in decimal, ``:`` and its bytes |

UTF-8 never contains the byte ``FF``, so the number 7 and the text "7" are different keys. Tables accept more types; see
``_values.names``.
"""

from __future__ import annotations

from numbers import Integral
from typing import Any, Iterable, Tuple, Union
from uuid import UUID

Bytes = Union[bytes, bytearray, memoryview]
Key = Union[str, Bytes, int, UUID, Tuple[Any, ...]]


def to_key(value: Key) -> bytes:
    """Raises ``TypeError`` for a value without an encoding, such as ``None``, a float or a dict."""
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")  # File names may contain surrogates.
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, Integral) and not isinstance(value, bool):  # This includes numpy's integers.
        return b"\xffint:%d" % int(value)
    if isinstance(value, UUID):
        return b"\xffuuid:" + value.hex.encode()
    if isinstance(value, tuple):
        return b"\xfftuple:" + join(to_key(item) for item in value)
    raise TypeError(_advice(value))


def to_bytes(data: Bytes) -> bytes:
    """Converts data that is stored verbatim. Text is rejected, because only the caller can decode it later."""
    if type(data) is bytes:
        return data
    try:
        return memoryview(data).tobytes()
    except TypeError:
        hint = "; encode text first: data.encode()" if isinstance(data, str) else ""
        raise TypeError(f"pass bytes, a bytearray or a memoryview, not {_kind(data)}{hint}") from None


def join(items: Iterable[bytes]) -> bytes:
    return b"".join([b"%d:%s" % (len(item), item) for item in items])


def _advice(value: object) -> str:
    if value is None:
        return "None identifies no caller, so all callers would share one result. Pass an ID, or other text"
    return (
        f"{_kind(value)} can't identify a request: pass text, bytes, an integer, a UUID or a tuple of "
        "these. For anything else pass text that identifies the value, such as "
        "json.dumps(value, sort_keys=True, default=str)"
    )


def _kind(value: object) -> str:
    return f"a value of type {type(value).__name__}"
