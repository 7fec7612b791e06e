"""Generates and modifies values that are equal or otherwise easy to confuse, for test_snapshots.py."""

import collections
import contextlib
import dataclasses
import enum
import functools
import re
import typing
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from uuid import UUID
from zoneinfo import ZoneInfo


class Text(str):
    pass


class Colour(enum.Enum):
    RED = 1
    BLUE = 2


class Language(str, enum.Enum):
    A = "a"
    ONE = "1"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass(frozen=True)
class Frozen:
    a: object
    b: object = 1


class FrozenSubclass(Frozen):
    pass


@dataclasses.dataclass
class PartlyCompared:
    a: object
    b: object = dataclasses.field(compare=False)

    @functools.cached_property
    def cached(self):
        return 1


class CustomEquality(PartlyCompared):
    def __eq__(self, other):
        return True


@dataclasses.dataclass
class Slotted:
    __slots__ = ("a", "b")
    a: object
    b: object


class ExtraSlot(Slotted):
    __slots__ = ("extra",)


class SlotState:
    __slots__ = ("a", "b")

    def __init__(self, a, b):
        self.a = a
        self.b = b

    def __eq__(self, other):
        return True


class PartialState(SlotState):
    def __getstate__(self):
        return {"a": self.a}


class ConstructorArguments(PartialState):
    def __getnewargs__(self):
        return (self.b,)


class PickledItems(PartialState):
    def __reduce_ex__(self, protocol):
        return *super().__reduce_ex__(protocol)[:3], iter([self.b]), None


class CachingState:
    def __init__(self, a, b):
        self.a = a
        self.b = b

    def __eq__(self, other):
        return True

    @functools.cached_property
    def cached(self):
        return 1


class Pair(typing.NamedTuple):
    a: object
    b: object


class PairWithAttributes(Pair):
    pass


class SummablePair(Pair):
    def __radd__(self, other):
        return self


class MutableZone(tzinfo):
    hours = 0

    def utcoffset(self, _):
        return timedelta(hours=self.hours)

    def tzname(self, _):
        return "local"


class Outer:
    class Inner:
        pass


def function():
    pass


HOUR = timedelta(hours=1)
ZONES = [None, timezone.utc, timezone(0 * HOUR, "GMT"), timezone(HOUR), timezone(HOUR, "CET")]
ZONES += [ZoneInfo("Europe/Berlin"), ZoneInfo("Europe/Paris")]
NUMBERS = [0, 1, True, 1.0]
LEAVES = [
    *(None, False, 0.0, -0.0, float("nan"), Fraction(1), 1 + 0j, UUID(int=0), UUID(int=1)),
    *("", "a", "1", "0.0", "é", "RED", b"", b"a", Text("a")),
    *map(Decimal, ["1", "1.0", "0", "-0", "NaN", "sNaN", "1E+2", "100"]),
    *(date(2026, 10, 25), HOUR, 0 * HOUR, time(1), *ZONES),
    *(Path("a"), PurePosixPath("a"), PureWindowsPath("a"), PureWindowsPath("A")),
    *(*Colour, *Language, *Access, Access(3)),
    *(int, dict, tuple, Frozen, Colour, Outer.Inner, function, len, lambda: 0, object(), re.compile("a")),
]
RECORDS = [Frozen, FrozenSubclass, PartlyCompared, CustomEquality, Slotted, ExtraSlot, Pair, PairWithAttributes]
RECORDS += [SlotState, PartialState, ConstructorArguments, PickledItems, CachingState, SummablePair]

with contextlib.suppress(ImportError):  # The suites of other platforms and Pythons lack these packages.
    import numpy
    import pydantic

    class Model(pydantic.BaseModel, extra="allow"):
        a: typing.Any

    class CachingModel(Model):
        @functools.cached_property
        def cached(self):
            return 1

    RECORDS += [Model, CachingModel]
    LEAVES += [numpy.float64(1), numpy.int64(1), numpy.array([1]), pydantic.SecretStr("a"), pydantic.SecretStr("b")]


def generate(rng, depth=2):
    shapes = ["number", "number", "leaf", "datetime"]
    if depth:
        shapes += ["record", "record", "collection", "mapping"]
    shape = rng.choice(shapes)
    if shape == "number":
        return rng.choice(NUMBERS)
    if shape == "leaf":
        return rng.choice(LEAVES)
    if shape == "datetime":  # Berlin has the hour from 02:00 twice on this day.
        zone = rng.choice([*ZONES, MutableZone()])
        return datetime(2026, 10, 25, rng.choice([1, 2]), tzinfo=zone, fold=rng.randrange(2))
    if shape == "record":
        return rng.choice(RECORDS)(a=generate(rng, depth - 1), b=rng.choice(NUMBERS))
    parts = [generate(rng, depth - 1) for _ in range(rng.randrange(3))]
    if shape == "mapping":
        names = rng.sample(["a", "b", 1, True], len(parts))
        return rng.choice([dict, dict, collections.OrderedDict])(zip(names, parts))
    try:
        return rng.choice([list, tuple, set, frozenset, collections.deque])(parts)
    except TypeError:  # A part is unhashable.
        return parts


def modify(rng, value):
    """Modifies a value or one of its parts in place, even if it is frozen."""
    parts = parts_of(value)
    number = rng.choice(NUMBERS)
    if parts and rng.random() < 0.3:
        modify(rng, rng.choice(parts))
    elif isinstance(value, list):
        value[rng.randrange(2) :] = [number]
    elif isinstance(value, dict):
        value["a"] = number
    elif isinstance(value, set):
        value ^= {number}
    elif isinstance(value, datetime) and isinstance(value.tzinfo, MutableZone):
        value.tzinfo.hours ^= 1
    elif type(value) in RECORDS:
        with contextlib.suppress(AttributeError):
            object.__setattr__(value, rng.choice(["a", "b", "extra", "cached"]), number)


def parts_of(value):
    if isinstance(value, dict):
        return list(value.values())
    if isinstance(value, (list, tuple)):
        return list(value)
    return [value.a] if type(value) in RECORDS else []
