"""Tests the C functions that generate SQL for the caller's own connection, including their misuse by a binding."""

import contextlib
import sqlite3
import unittest
from ctypes import Structure, byref, c_char_p, c_int32, c_int64, c_size_t, c_void_p, string_at

from capi import E_INVALID, E_NULL, E_STORE, E_UNSUPPORTED, OK, PENDING, api

NULL, INTEGER, BYTES = range(3)


class Value(Structure):
    _fields_ = [("name", c_char_p), ("kind", c_int32), ("number", c_int64), ("data", c_void_p), ("len", c_size_t)]


@contextlib.contextmanager
def new_steps(database, operation, **arguments):
    steps = c_void_p()
    assert api.steps_new(database, operation, byref(steps)) == OK
    for name, value in arguments.items():
        put(steps, value, name.encode())
    try:
        yield steps
    finally:
        api.steps_free(steps)


def put(steps, value, name=None):
    if value is None or isinstance(value, int):
        assert api.steps_put(steps, name, NULL if value is None else INTEGER, value or 0, None, 0) == OK
    else:
        data = value.encode() if isinstance(value, str) else value
        assert api.steps_put(steps, name, BYTES, 0, data, len(data)) == OK


def values(steps):
    found, value = {}, Value()
    while api.steps_get(steps, len(found), byref(value)) == 1:
        found[value.name.decode()] = string_at(value.data, value.len) if value.kind == BYTES else value.number
    return found


class Steps(unittest.TestCase):
    def test_integer_columns_may_be_passed_as_text(self):
        def run(operation, **arguments):
            with new_steps(b"sqlite", operation, **arguments) as steps:
                count = 0
                while (code := api.steps_next(steps, count)) == PENDING:
                    cursor = connection.execute(api.steps_sql(steps).decode(), values(steps))
                    rows = cursor.fetchall()
                    count = len(rows) if cursor.description else max(cursor.rowcount, 0)
                    for value in sum(rows, ()):
                        put(steps, str(value) if isinstance(value, int) else value)
                self.assertEqual((code, api.steps_sql(steps)), (OK, None))
                return values(steps)

        with contextlib.closing(sqlite3.connect(":memory:")) as connection:
            run(b"tables")
            done = {**run(b"claim", key=b"k"), "outcome": b"completed", "status": 201, "body": b"\0\xff"}
            self.assertEqual(run(b"claim", key=b"k")["outcome"], b"silent")
            self.assertEqual([run(b"settle", **done), run(b"settle", **done)], [{"done": 1}, {"done": 0}])
            replayed = run(b"claim", key=b"k")
            self.assertEqual([replayed[name] for name in ("outcome", "status", "body")], [b"completed", 201, b"\0\xff"])

    def test_failed_claim_releases_its_named_lock(self):
        """MySQL keeps a named lock across a rollback, so each later claim of the key would wait ten seconds."""
        with new_steps(b"mysql", b"claim", key=b"k") as steps:
            self.assertEqual(api.steps_next(steps, 0), PENDING)
            self.assertIn(b"GET_LOCK", api.steps_sql(steps))
            for column in 1, 0:
                put(steps, column)
            self.assertEqual([api.steps_next(steps, 1), api.steps_next(steps, -1)], [PENDING, PENDING])
            self.assertIn(b"RELEASE_LOCK", api.steps_sql(steps))
            self.assertEqual([api.steps_next(steps, 1), api.steps_next(steps, 0)], [E_STORE, E_INVALID])

    def test_invalid_arguments_and_rows_return_errors(self):
        steps = c_void_p()
        self.assertEqual(api.steps_new(b"oracle", b"claim", byref(steps)), E_UNSUPPORTED)
        self.assertEqual(api.steps_new(b"sqlite", b"pay", byref(steps)), E_INVALID)
        self.assertEqual(api.steps_new(None, b"claim", byref(steps)), E_NULL)
        self.assertEqual([api.steps_next(None, 0), api.steps_get(None, 0, byref(Value()))], [E_NULL, E_NULL])
        for arguments in {}, {"key": 7}, {"key": b"k", "fingerprnt": b"tea"}, {"key": b"k", "lease": -1}:
            with new_steps(b"postgres", b"claim", **arguments) as steps:
                self.assertEqual(api.steps_next(steps, 0), E_INVALID, arguments)
        for columns, count, code in (3, 2, E_INVALID), (3, 0, E_INVALID), (3, 1, E_STORE):
            with new_steps(b"postgres", b"claim", key=b"k") as steps:
                self.assertEqual(api.steps_put(steps, None, 9, 0, None, 0), E_INVALID)
                self.assertEqual(api.steps_next(steps, 0), PENDING)
                for _ in range(columns):
                    put(steps, 1)
                self.assertEqual(api.steps_next(steps, count), code)


if __name__ == "__main__":
    unittest.main()
