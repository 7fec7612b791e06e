"""``@once``: records in the application's own database, written by its own driver. No table is involved.

A framework's adapter reads the request. ``application`` names its record, and ``work`` takes it from its claim to its
answer, by the queries of ``steps``. The adapters are ``starlette`` here, ``onceflight.flask`` and
``onceflight.django``. The first two reach the database through ``sqlalchemy``.

| file | |
|-|-|
| ``terms`` | what the decorator says of a view |
| ``bodies``, ``forms``, ``anew`` | a request's payload; our fields in forms; the button that sends a form again |
| ``application`` | whose key it is, which record that is, and what an answer says |
| ``work`` | the life of a request |
| ``steps`` | the C library's queries, as generators |
| ``leases`` | how others know that a view is at work |
| ``staff`` | lists and settles unknown outcomes |
| ``sqlite_log`` | guards against a fault of old versions of SQLite |
"""
