"""The tags of ``typed_json`` for the types that contain no other values and need no class of the program."""

from __future__ import annotations

import base64
import ipaddress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePath
from typing import Any, Callable, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo


class Format(NamedTuple):
    kind: type
    pack: Callable[[Any], Any]
    unpack: Callable[[Any], Any]


def _pack_bytes(value: bytes) -> str:
    return base64.b64encode(value).decode()


def _pack_time(value: time) -> str:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise TypeError(f"it can't write a time in {value.tzinfo}, whose offset depends on the day")
    return value.isoformat()


def _pack_datetime(value: datetime) -> str:
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return f"{value.isoformat()}[{zone}]" if zone else value.isoformat()


def _unpack_datetime(text: str) -> datetime:
    timestamp, _, zone = text.rstrip("]").partition("[")
    read = datetime.fromisoformat(timestamp)
    if not zone:
        return read
    # A conversion would move a time that the clocks skip, so it is used only if the zone's rules have changed.
    for fold in (0, 1):
        local = read.replace(tzinfo=ZoneInfo(zone), fold=fold)
        if local.utcoffset() == read.utcoffset():
            return local
    return read.astimezone(ZoneInfo(zone))


# An interface is a subclass of an address, so it is listed first.
_IP_CLASSES = [getattr(ipaddress, f"IPv{each}{kind}") for kind in ("Interface", "Address", "Network") for each in "46"]

FORMATS = {
    "!bytes": Format(bytes, _pack_bytes, base64.b64decode),
    "!bytearray": Format(bytearray, _pack_bytes, lambda text: bytearray(base64.b64decode(text))),
    "!decimal": Format(Decimal, str, Decimal),
    "!fraction": Format(Fraction, str, Fraction),
    "!complex": Format(complex, str, complex),
    "!datetime": Format(datetime, _pack_datetime, _unpack_datetime),  # A datetime is also a date, so it comes first.
    "!date": Format(date, date.isoformat, date.fromisoformat),
    "!time": Format(time, _pack_time, time.fromisoformat),
    "!timedelta": Format(
        timedelta, lambda value: [value.days, value.seconds, value.microseconds], lambda parts: timedelta(*parts)
    ),
    "!uuid": Format(UUID, str, UUID),
    "!path": Format(PurePath, str, Path),
    **{f"!{kind.__name__.lower()}": Format(kind, str, kind) for kind in _IP_CLASSES},
}
