"""A request's body, read without taking it from the view. The view's own parsers, limits and handlers get all of it."""

from __future__ import annotations

import hashlib
import io
import shutil
from tempfile import SpooledTemporaryFile
from typing import IO, Any, Iterable, Mapping, NamedTuple, Optional, Tuple
from urllib.parse import parse_qsl, urlencode

from .forms import FIELD, FORM, WAITS, media_type

CHUNK_SIZE = 1 << 16
MAX_FIELD_LEN = 16 << 20
"""Bytes of a form's field that our own look parses. A longer one counts by the request's length."""


class Body(NamedTuple):
    payload: bytes = b""
    """What tells it from another one with the same key."""
    content_type: Optional[str] = None
    """None: the payload counts by its bytes."""
    fields: Mapping[str, str] = {}
    """Ours among those of a form."""
    has_files: bool = False


def of_bytes(body: bytes, content_type: str) -> Body:
    if media_type(content_type) != FORM:
        return Body(body, content_type)
    ours = [part for part in body.split(b"&") if part.startswith((FIELD.encode(), WAITS.encode()))]
    return Body(body, content_type, dict(parse_qsl(b"&".join(ours).decode("latin-1"), keep_blank_values=True)))


def of_form(fields: Iterable[Tuple[str, str]], files: Iterable[Tuple[str, str, IO[bytes]]]) -> Body:
    """Of a form that a framework has parsed. A file counts by its name and a digest, and stays for the view to read."""
    fields = list(fields)
    digests = [(field, f"{name} {_digest(file)}") for field, name, file in files]
    return Body(urlencode(fields + digests).encode(), FORM, dict(fields), bool(digests))


def _digest(file: IO[bytes]) -> str:
    digest, position = hashlib.sha256(), file.tell()
    file.seek(0)
    while chunk := file.read(CHUNK_SIZE):
        digest.update(chunk)
    file.seek(position)
    return digest.hexdigest()


def of_length(length: object) -> Body:
    """Of a body that only the view may read."""
    return Body(str(length or "").encode())


class Spool(SpooledTemporaryFile[bytes]):
    """A copy of a body. It lasts as long as its request, which may be read after its view has returned."""

    def __init__(self) -> None:
        super().__init__(1 << 20)

    def __del__(self) -> None:
        self.close()


def copy(stream: Any) -> IO[bytes]:
    """All that is left of a stream, from its start."""
    file = Spool()
    shutil.copyfileobj(stream, file, CHUNK_SIZE)
    file.seek(0)
    return file


def peek(stream: Any) -> Tuple[bool, IO[bytes]]:
    """Whether an upload has the field with the key at its start, and a stream with all of it."""
    start = stream.read(CHUNK_SIZE)
    return f'name="{FIELD}"'.encode() in start, io.BufferedReader(_ChainedReader(start, stream))


class _ChainedReader(io.RawIOBase):
    def __init__(self, start: bytes, rest: Any) -> None:
        self._start, self._rest = io.BytesIO(start), rest

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        chunk = self._start.read(len(buffer)) or self._rest.read(len(buffer))
        buffer[: len(chunk)] = chunk
        return len(chunk)
