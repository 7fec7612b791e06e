"""The binary form of ``typed_json``, which a store gets for a value that contains bytes.

It consists of ``MARK``, the length of the tagged JSON as a little-endian 32-bit integer, that JSON, and the
*attachments*: the contents of all ``bytes`` and ``bytearray`` objects, in the order of their tags. Each of those tags
holds the length of its attachment, as in ``{"!bytes": 5}``, where the text form has Base64.
"""

from __future__ import annotations

import struct
from typing import Sequence, Union

MARK = b"!!"
_HEADER = struct.Struct(f"<{len(MARK)}sI")

Attachment = Union[bytes, bytearray]


def join(tagged_json: str, attachments: Sequence[Attachment]) -> bytes:
    encoded = tagged_json.encode()
    return b"".join([_HEADER.pack(MARK, len(encoded)), encoded, *attachments])


class Cursor:
    """Reads the parts of the binary form in their order, without copying them."""

    def __init__(self, data: bytes | memoryview) -> None:
        self._rest = memoryview(data)

    def take_json(self) -> str:
        _, length = _HEADER.unpack(self.take(_HEADER.size))
        return str(self.take(length), "utf-8")

    def take(self, length: int) -> memoryview:
        if not 0 <= length <= len(self._rest):
            raise ValueError("the value is truncated")
        part = self._rest[:length]
        self._rest = self._rest[length:]
        return part

    def finish(self) -> None:
        if self._rest:
            raise ValueError("the value is followed by other data")
