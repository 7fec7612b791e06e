"""Writes the format of ``typed_json``, in one pass that also notes the first value whose type will change.

A *packer* converts the values of one class to what ``json.dumps`` supports. It is chosen at the first such value, and
lasts for only one call, because the name of a class can be rebound.

A long list whose items have one class gets a single tag, which spares the reader most of its work for each item.
Dataclasses and models are then written as *columns*, with one list for each field.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import sys
from collections import deque
from datetime import datetime, time, timezone
from enum import Enum
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any, Callable, Dict, List, NamedTuple, Optional
from zoneinfo import ZoneInfo

from . import attachments, third_party
from .attachments import Attachment
from .classes import has_name, stored_name
from .leaf_formats import FORMATS, Format

MARK = "!"
SCALARS = frozenset((str, int, float, bool, type(None)))
"""Values of exactly these types have no parts, and JSON keeps their type."""
_TEXT = frozenset((str,))
_NATIVE_PATH = type(Path())
_BYTES_TAGS = {bytes: "!bytes", bytearray: "!bytearray"}
MIN_TAGGED_LIST = 8
"""The items of a shorter list keep their own tags."""

Packer = Callable[[Any], Any]
ListPacker = Callable[[List[Any]], Optional[Dict[str, Any]]]
"""Packs a list of values of one class under a single tag. Returns None if their attributes differ."""


class Written(NamedTuple):
    text: str
    change: str
    """Describes the first part that comes back equal but with another type or time zone. Empty if there is none."""


def write(value: Any) -> Written:
    """Writes the text form. Raises ``TypeError`` for a value that would not come back equal."""
    return _write(value, lambda content: base64.b64encode(content).decode())


def write_for_store(value: Any) -> tuple[bytes, str]:
    """Like ``write``, but a value that contains bytes gets the binary form."""
    contents: list[Attachment] = []

    def attach(content: Attachment) -> int:
        contents.append(content)
        return len(content)

    text, change = _write(value, attach)
    data = attachments.join(text.removeprefix(MARK), contents) if contents else text.encode()
    return data, change


def _write(value: Any, pack_bytes: Callable[[Attachment], object]) -> Written:
    """The packers leave bytes to ``json.dumps``, so that ``pack_bytes`` gets them in the order of the text."""

    def tag_bytes(content: Attachment) -> dict[str, object]:
        return {_BYTES_TAGS[type(content)]: pack_bytes(content)}

    writer = _Writer()
    try:
        packed = writer.pack(value)
    finally:
        writer.clear()  # The packers refer to the writer.
        writer.list_packers.clear()
    if writer.has_tags:
        return Written(MARK + json.dumps(packed, check_circular=False, default=tag_bytes), writer.change)
    # Plain JSON has no tags, so a key that looks like one needs no escape there.
    return Written(json.dumps(value if writer.has_escapes else packed, check_circular=False), writer.change)


def plain_number(value: Any) -> Any:
    """Converts a numpy number to a Python number, and returns any other value unchanged."""
    numpy = sys.modules.get("numpy")
    is_number = numpy is not None and isinstance(value, numpy.generic) and value.dtype.kind in "biufc"
    return value.item() if is_number else value


class _Writer(Dict[type, Packer]):
    """Maps each class to its packer. The packers of containers index it directly and use no comprehension, so that each
    level of nesting takes only one stack frame.
    """

    def __init__(self) -> None:
        super().__init__({list: self._pack_list, dict: self._pack_dict})
        self.list_packers: dict[type, ListPacker] = {}
        self.has_tags = False
        self.has_escapes = False
        self.change = ""

    def pack(self, value: Any) -> Any:
        return value if type(value) in SCALARS else self[type(value)](value)

    def __missing__(self, kind: type) -> Packer:
        packer = self._plain_packer(kind)
        if packer is None:
            self.has_tags = True
            packer = self._tagging_packer(kind)
        self[kind] = packer
        return packer

    def _plain_packer(self, kind: type) -> Packer | None:
        """Returns the packer for a subclass of one of JSON's types, unless that subclass has a tag."""
        if _is_html(kind) or (issubclass(kind, Enum) and has_name(kind)):
            return None
        if issubclass(kind, (str, int, float)):
            return self._pack_scalar_subclass
        if issubclass(kind, list):
            return lambda value: self._pack_list(self._substitute(value, list(value)))
        if issubclass(kind, dict):
            return lambda value: self._pack_dict(self._substitute(value, dict(value.items())))
        return None

    def _tagging_packer(self, kind: type) -> Packer:
        if _is_html(kind):
            name = stored_name(kind)
            return lambda value: {"!html": [name, str.__str__(value)]}
        if issubclass(kind, Enum):
            return self._enum_packer(kind)
        if issubclass(kind, tuple):
            return self._tuple_packer(kind)
        if third_party.is_number_class(kind):
            return self._pack_numpy_number
        for base, packer in (
            (set, lambda value: {"!set": self._pack_list(list(value))}),
            (frozenset, lambda value: {"!frozenset": self._pack_list(list(value))}),
            (deque, lambda value: {"!deque": [self._pack_list(list(value)), value.maxlen]}),
        ):
            if issubclass(kind, base):
                return packer if kind is base else partial(self._pack_collection_subclass, base, packer)
        if issubclass(kind, (bytes, bytearray)):
            return partial(self._pack_bytes, bytes if issubclass(kind, bytes) else bytearray)
        for tag, form in FORMATS.items():
            if issubclass(kind, form.kind):
                return self._leaf_packer(kind, tag, form)
        if kind is CompletedProcess:
            return lambda done: {"!process": self._pack_list([done.args, done.returncode, done.stdout, done.stderr])}
        if dataclasses.is_dataclass(kind):
            return self._dataclass_packer(kind)
        return self._third_party_packer(kind)

    def _third_party_packer(self, kind: type) -> Packer:
        if issubclass(kind, third_party.model_classes()):
            return self._model_packer(kind)
        if issubclass(kind, third_party.url_classes()):
            name = stored_name(kind)
            return lambda value: {"!url": [name, str(value)]}
        if third_party.is_array_class(kind):
            return lambda value: {"!ndarray": self.pack(third_party.array_state(value))}
        if third_party.is_time_scalar_class(kind):
            return lambda value: {"!npscalar": self.pack(third_party.array_state(value))}
        raise TypeError(f"it can't write a value of type {kind.__name__}")

    def _pack_list(self, items: list[Any], allows_tag: bool = True) -> Any:
        """Returns a list, or the single tag that replaces it."""
        if SCALARS.issuperset(map(type, items)):
            return items
        if allows_tag and len(items) >= MIN_TAGGED_LIST and (tagged := self._pack_uniform_list(items)):
            return tagged
        packed = []
        for item in items:
            packed.append(item if type(item) in SCALARS else self[type(item)](item))
        return packed

    def _pack_uniform_list(self, items: list[Any]) -> dict[str, Any] | None:
        kind = type(items[0])
        if len(set(map(type, items))) > 1:
            return None
        if kind not in self:
            self.__missing__(kind)
        # The columns of a class do not nest. Otherwise a cycle would copy them at every level until the stack is full.
        packer = self.list_packers.pop(kind, None)
        if packer is None:
            return None
        tagged = packer(items)
        self.list_packers[kind] = packer
        return tagged

    def _transpose(self, rows: list[dict[str, Any]]) -> Any:
        """Packs the rows as one dict of columns. Returns None if they have no keys, or not the same ones."""
        if not rows[0] or len(set(map(tuple, rows))) > 1:
            return None
        columns = map(list, zip(*map(dict.values, rows)))
        return self._pack_dict(dict(zip(rows[0], columns)))

    def _pack_dict(self, members: dict[Any, Any]) -> dict[str, Any]:
        if not _TEXT.issuperset(map(type, members)) or MARK in "".join(members):
            keys = self._pack_list(list(members), allows_tag=False)
            has_text_keys = all(isinstance(key, str) for key in keys)
            if not has_text_keys or any(key.startswith(MARK) for key in keys):
                self.has_escapes |= has_text_keys
                self.has_tags |= not has_text_keys
                items = self._pack_list(list(members.values()), allows_tag=False)
                return {"!dict": list(zip(keys, items))}
        packed = members
        for key, item in members.items():
            if type(item) not in SCALARS and (packed_item := self[type(item)](item)) is not item:
                if packed is members:  # Most rows need no change, and so no copy.
                    packed = members.copy()
                packed[key] = packed_item
        return packed

    def _pack_scalar_subclass(self, value: str | int | float) -> Any:
        if isinstance(value, str):
            return self._substitute(value, str.__str__(value))
        return self._substitute(value, int.__int__(value) if isinstance(value, int) else float.__float__(value))

    def _pack_bytes(self, base: type, value: Attachment) -> Any:
        return value if type(value) is base else self._substitute(value, base(memoryview(value)))

    def _pack_numpy_number(self, value: Any) -> Any:
        number = value.item()
        if type(number) is type(value):  # Python has no type for a `longdouble`.
            raise TypeError(f"it can't write a value of type {type(value).__name__}")
        return self.pack(self._substitute(value, number))

    def _pack_collection_subclass(self, base: type, packer: Packer, value: Any) -> Any:
        self._substitute(value, base(value))
        return packer(value)

    def _enum_packer(self, kind: type[Enum]) -> Packer:
        """A member that equals a text or a number is followed by it, for a reader that lacks the member."""
        class_name = stored_name(kind)
        members = kind.__members__
        is_scalar = issubclass(kind, (str, int, float))

        def pack(member: Any) -> Any:
            if member._name_ in members:
                identifier = member._name_
            elif type(member._value_) is int:  # Combined flags have no name.
                identifier = member._value_
            elif is_scalar:  # The class has made this member on demand, and a reader would take its text for a name.
                return self._pack_scalar_subclass(member)
            else:
                raise TypeError(f"it can't write {member!r}, which is no member of its class")
            return {"!enum": [class_name, identifier, member] if is_scalar else [class_name, identifier]}

        def pack_list(items: list[Any]) -> dict[str, Any]:
            distinct = dict(zip(map(id, items), items))
            indices = {identity: index for index, identity in enumerate(distinct)}
            return {"!indexed": [list(map(pack, distinct.values())), [indices[id(item)] for item in items]]}

        self.list_packers[kind] = pack_list
        return pack

    def _tuple_packer(self, kind: type) -> Packer:
        """The first item is the class name of a named tuple, or None if there is no class to look up."""
        name = stored_name(kind) if hasattr(kind, "_fields") and has_name(kind) else None
        if name is None and kind is not tuple:
            return partial(self._pack_collection_subclass, tuple, self[tuple])
        return lambda value: {"!tuple": self._pack_list([name, *value])}

    def _leaf_packer(self, kind: type, tag: str, form: Format) -> Packer:
        is_exact = kind is form.kind or kind is _NATIVE_PATH
        has_zone = issubclass(kind, (datetime, time))

        def pack(value: Any) -> Any:
            packed = form.pack(value)
            if not is_exact:
                self._substitute(value, form.unpack(packed))
            if has_zone and value.tzinfo is not None and value.tzinfo is not timezone.utc:
                self._note_zone(value)
            return packed

        self.list_packers[kind] = lambda values: {"!each": [tag, list(map(pack, values))]}
        return lambda value: {tag: pack(value)}

    def _dataclass_packer(self, kind: type) -> Packer:
        class_name = stored_name(kind)
        fields = tuple(field.name for field in dataclasses.fields(kind))

        def state_of(value: Any) -> dict[str, Any]:
            attributes: dict[str, Any] = getattr(value, "__dict__", {})
            if tuple(attributes) == fields:
                return attributes
            state = {name: getattr(value, name) for name in fields}
            state.update(attributes)
            state.pop("__orig_class__", None)  # `Page[int](...)` sets this attribute, which is not needed.
            return state

        def pack_columns(values: list[Any]) -> dict[str, Any] | None:
            columns = self._transpose(list(map(state_of, values)))
            return None if columns is None else {"!dataclass_columns": [class_name, columns]}

        self.list_packers[kind] = pack_columns
        return lambda value: {"!dataclass": [class_name, self._pack_dict(state_of(value))]}

    def _model_packer(self, kind: Any) -> Packer:
        names = third_party.model_name(kind)
        fields = tuple(kind.model_fields)
        origin = kind.__pydantic_generic_metadata__["origin"]
        if origin is not None:
            self._note_type(kind, third_party.parametrized(origin, kind.__name__))

        def pack(model: Any) -> Any:
            state = third_party.model_state(model, fields)
            for part in ("fields", "extra", "private"):
                if state[part] is not None:
                    state[part] = self.pack(state[part])
            return {"!pydantic": [names, state]}

        def pack_columns(models: list[Any]) -> dict[str, Any] | None:
            states = [third_party.model_state(model, fields) for model in models]
            columns = self._transpose([state["fields"] for state in states])
            if columns is None:
                return None
            parts = {"fields": columns, "set": [state["set"] for state in states]}
            for part in ("extra", "private"):
                parts[part] = self._pack_list([state[part] for state in states])
            return {"!pydantic_columns": [names, parts]}

        self.list_packers[kind] = pack_columns
        return pack

    def _substitute(self, value: Any, read: Any) -> Any:
        """Returns ``read``, which a reader will get instead of the value, provided that the two are equal."""
        is_nan = isinstance(read, (float, complex)) and read != read
        if not (is_nan or value == read):
            raise TypeError(
                f"it can't write this {type(value).__name__}, which differs from the {type(read).__name__} that would "
                "be read back"
            )
        self._note_type(type(value), type(read))
        return read

    def _note_type(self, written: type, read: type) -> None:
        if not self.change and written is not read:
            self.change = f"a value of type {written.__name__} comes back as {read.__name__}"

    def _note_zone(self, value: datetime | time) -> None:
        offset = value.utcoffset()
        if self.change or offset is None or (isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key):
            return
        name = timezone(offset).tzname(None)
        if value.tzname() != name:
            self.change = f"the time zone {value.tzname()} comes back as {name}"


def _is_html(kind: type) -> bool:
    """Detects MarkupSafe's Markup and Django's SafeString, which would be escaped again as plain text."""
    return issubclass(kind, str) and hasattr(kind, "__html__")
