"""The bytes of a key, and of whatever else tells requests apart: a principal, a payload, a fingerprint.

| what | its bytes |
|-|-|
| text | UTF-8 |
| ``bytes``, ``bytearray``, ``memoryview`` | as they are |
| an integer | ``FF`` and ``int:70000`` |
| a UUID | ``FF`` and ``uuid:`` with 32 hexadecimal digits |
| a tuple | ``FF`` and ``tuple:``, then for each item its length in decimal, ``:`` and its bytes |

No UTF-8 text has a byte ``FF``, so the number 7 and the text "7" are different keys. A table accepts more:
see ``_values.names``.
"""

from __future__ import annotations

from numbers import Integral
from typing import Any, Iterable, Tuple, Union
from uuid import UUID

Bytes = Union[bytes, bytearray, memoryview]
Key = Union[str, Bytes, int, UUID, Tuple[Any, ...]]


def to_key(value: Key) -> bytes:
    """Raises ``TypeError`` for what has no bytes of its own, such as ``None``, a float or a dict."""
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")  # as in the name of a file that isn't UTF-8
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, Integral) and not isinstance(value, bool):  # numpy's integers too
        return b"\xffint:%d" % int(value)
    if isinstance(value, UUID):
        return b"\xffuuid:" + value.hex.encode()
    if isinstance(value, tuple):
        return b"\xfftuple:" + join(to_key(item) for item in value)
    raise TypeError(_advice(value))


def to_bytes(data: Bytes) -> bytes:
    """For bytes that are stored as they are. Text is refused: its owner has to encode it, and to decode it later."""
    if type(data) is bytes:
        return data
    try:
        return memoryview(data).tobytes()
    except TypeError:
        hint = "; encode text first: data.encode()" if isinstance(data, str) else ""
        raise TypeError(f"pass bytes, a bytearray or a memoryview, not {_kind(data)}{hint}") from None


def join(items: Iterable[bytes]) -> bytes:
    return b"".join(b"%d:%s" % (len(item), item) for item in items)


def _advice(value: object) -> str:
    if value is None:
        return "None may stand for anybody, and all of them would share a result. Pass an id, or other text"
    return (
        f"{_kind(value)} can't identify a request: pass text, bytes, an integer, a UUID or a tuple of "
        "these. For anything else pass text that says all that matters, such as "
        "json.dumps(value, sort_keys=True, default=str)"
    )


def _kind(value: object) -> str:
    return f"a value of type {type(value).__name__}"
