"""Tests Pydantic models and numpy arrays as stored results."""

import enum
import functools
import ipaddress
import unittest
import warnings
from collections import deque
from datetime import date
from typing import Generic, Optional, TypeVar
from unittest import mock

import numpy
import pydantic
from openai.types.chat import ChatCompletion
from pydantic import BaseModel, ConfigDict, Field, HttpUrl, RootModel, SecretStr

from onceflight import dedupe, typed_json
from onceflight._values.json_writer import MIN_TAGGED_LIST

from stores import Sqlite

T = TypeVar("T")


class State(str, enum.Enum):
    PAID = "paid"


class Line(BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def add_tax(cls, cents):
        return cents + 1


class Discount(Line):
    reason: str = Field(alias="why", exclude=True)


class Order(BaseModel):
    model_config = ConfigDict(extra="allow", frozen=True)
    lines: list[Line]
    state: State = State.PAID
    day: Optional[date] = None
    link: Optional[HttpUrl] = None
    _seen: int = 0

    @functools.cached_property
    def connection(self):
        return object()


class Page(BaseModel, Generic[T]):
    items: list[T]


class Tags(RootModel[list[str]]):
    pass


class Login(BaseModel):
    password: SecretStr


class Stored(Sqlite, unittest.TestCase):
    def round_trip(self, value):
        """Stores a value, and returns it as a caller in another process reads it."""
        key = self.key()
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            self.table().run(key, lambda: value)
        read = self.table().run(key, self.fail)
        self.assertIs(type(read), type(value))
        return read

    def test_models_keep_their_state(self):
        order = Order(lines=[Discount(cents=1, why="sale")], day=date(2026, 5, 1), link="https://a.test/b", note=(1,))
        order._seen = 2
        for model in (order, Page[Line](items=[Line(cents=1)]), Tags(["a"])):
            with self.subTest(model):
                read = self.round_trip(model)
                self.assertEqual((read, repr(read)), (model, repr(model)))
                self.assertEqual(read.model_dump_json(exclude_unset=True), model.model_dump_json(exclude_unset=True))

    def test_long_lists_of_models_keep_the_state_of_each(self):
        numbers = range(MIN_TAGGED_LIST)
        orders = [Order(lines=[Line(cents=number)] * number) for number in numbers]
        orders[1] = Order(lines=[], day=date(2026, 5, 1), note=b"gift")
        orders[2]._seen = 2
        tags = [Tags([str(number)]) for number in numbers]
        for models in (orders, tags, [Page[Order](items=orders)] * MIN_TAGGED_LIST):
            self.assertTrue(typed_json.dumps(models).startswith('!{"!pydantic_columns"'))
            for read, model in zip(self.round_trip(models), models):
                self.assertEqual(
                    (read, repr(read), read.model_fields_set), (model, repr(model), model.model_fields_set)
                )

    def test_cached_property_is_not_stored(self):
        order = Order(lines=[])
        self.assertIsNot(order.connection, self.round_trip(order).connection)

    def test_openai_response_round_trips(self):
        choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "Tea"}}
        response = ChatCompletion.construct(id="1", choices=[choice], model="m", unknown_field=1)
        response._request_id = "request 1"
        read = self.round_trip(response)
        self.assertEqual((read, read.to_json(), read._request_id), (response, response.to_json(), "request 1"))
        self.assertEqual(read.choices[0].message.content, "Tea")

    def test_secret_is_not_written(self):
        self.assertRaisesRegex(TypeError, "SecretStr", typed_json.dumps, Login(password="hunter2"))

    def test_changed_model_is_migrated_or_outdated(self):
        text = typed_json.dumps(Line(cents=1))
        columns = typed_json.dumps([Line(cents=1)] * MIN_TAGGED_LIST)
        changed = functools.partial(pydantic.create_model, "Line", __module__=__name__)
        with mock.patch.dict(globals(), Line=changed(notes=(list, Field(default_factory=list)))):
            self.assertEqual(typed_json.loads(text), Line())
            self.assertEqual(typed_json.loads(text).model_fields_set, set())
            self.assertEqual(typed_json.loads(columns), [Line()] * MIN_TAGGED_LIST)
        with mock.patch.dict(globals(), Line=changed(cents=(int, ...), currency=(str, ...))):
            self.assertRaisesRegex(typed_json.Outdated, "has no currency", typed_json.loads, text)
            self.assertRaisesRegex(typed_json.Outdated, "has no currency", typed_json.loads, columns)

    def test_renamed_field_is_computed_again_only_with_the_default_key(self):
        model = functools.partial(pydantic.create_model, "Line", __module__=__name__)
        for options, expected in (({}, "Rome"), ({"key": str}, None)):
            load = dedupe(self.table(completed_ttl=60), scope=self.key(), **options)(
                lambda day: [Line(town="Rome", city="Rome")]
            )
            with mock.patch.dict(globals(), Line=model(town=(str, None))):
                load("May")
            with mock.patch.dict(globals(), Line=model(city=(str, None))):
                self.assertEqual(load("May")[0].city, expected)

    def test_arrays_keep_items_type_and_shape(self):
        ragged = numpy.empty(2, object)
        ragged[0], ragged[1] = [1, 2], [3, 4]
        for array in (
            numpy.arange(6, dtype=">f4").reshape(2, 3).T,
            numpy.arange(10)[::3],
            numpy.array(1.5),
            numpy.empty((0, 3)),
            numpy.array(["tea", "thé"]),
            numpy.array(["2026-05-01"], "datetime64[D]"),
            numpy.array([(1, 2.5)], [("id", "i4"), ("price", "f8")]),
            numpy.array([[None, date(2026, 5, 1)]]),
            ragged,
        ):
            with self.subTest(array):
                read = self.round_trip({"array": array})["array"]
                self.assertEqual((read.dtype, read.shape, read.tolist()), (array.dtype, array.shape, array.tolist()))
                self.assertTrue(read.flags.writeable)

    def test_masked_array_is_rejected(self):
        self.assertRaises(TypeError, typed_json.dumps, numpy.ma.array([1, 2], mask=[True, False]))

    def test_addresses_deques_and_numpy_times_and_strings_round_trip(self):
        values = [deque([(1, 2)], 3), numpy.datetime64("2020"), numpy.timedelta64(5, "ns")]
        values += [
            ipaddress.ip_address("::1"),
            ipaddress.ip_interface("10.0.0.1/8"),
            ipaddress.ip_network("10.0.0.0/8"),
        ]
        if hasattr(numpy.dtypes, "StringDType"):
            values.append(numpy.array([["tea", "thé"]], "T"))
        model = RootModel(values)
        self.assertEqual(repr(typed_json.loads(typed_json.dumps(model))), repr(model))

    def test_stored_format_is_stable(self):
        state = '{"fields": {"cents": 2}, "set": ["cents"], "extra": null, "private": null}'
        self.assertEqual(typed_json.loads(f'!{{"!pydantic": [["{__name__}:Line"], {state}]}}'), Line(cents=1))
        parts = '{"fields": {"cents": [2]}, "set": [["cents"]], "extra": [null], "private": [null]}'
        columns = f'!{{"!pydantic_columns": [["{__name__}:Line"], {parts}]}}'
        self.assertEqual(typed_json.loads(columns), [Line(cents=1)])
        self.assertEqual(typed_json.loads('!{"!ndarray": [[1, 2], ["a", null]]}').tolist(), [["a", None]])


if __name__ == "__main__":
    unittest.main()
