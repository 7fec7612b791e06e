"""The tags of ``typed_json`` for the types that are written as text or numbers, and need no class of the program."""

from __future__ import annotations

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


def _pack_time(value: time) -> str:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise TypeError(f"it can't write a time in {value.tzinfo}, whose offset depends on the day")
    return value.isoformat()


def _pack_datetime(value: datetime) -> str:
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return f"{value.isoformat()}[{zone}]" if zone else value.isoformat()


def _unpack_datetime(text: str) -> datetime:
    if "[" not in text:
        return datetime.fromisoformat(text)
    timestamp, _, zone = text.rstrip("]").partition("[")
    read = datetime.fromisoformat(timestamp)
    # A conversion would move a time that the clocks skip, so it is used only if the zone's rules have changed.
    for fold in (0, 1):
        local = read.replace(tzinfo=ZoneInfo(zone), fold=fold)
        if local.utcoffset() == read.utcoffset():
            return local
    return read.astimezone(ZoneInfo(zone))


# An interface is a subclass of an address, so it is listed first.
_IP_CLASSES = [getattr(ipaddress, f"IPv{each}{kind}") for kind in ("Interface", "Address", "Network") for each in "46"]

FORMATS = {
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
