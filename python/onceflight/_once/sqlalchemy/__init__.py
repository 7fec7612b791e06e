"""The database of ``@once`` by SQLAlchemy. ``work`` joins its two sides.

| file | |
|-|-|
| ``database``, ``extra`` | our own short transactions, and the tables; the connection that they run on |
| ``session`` | the view's session, whose commits get the lead's mark |
| ``deferred_commits`` | with ``atomic=True`` or a repeatable view, has these commits wait for the view's answer |
| ``late_begin`` | on SQLite, keeps a view that has only read out of the way of writers |
| ``reload`` | reloads the session's objects once the request has acquired its lock |
| ``drivers`` | what SQLAlchemy doesn't tell about a connection, such as whether it has SQLite's lock |
"""
