"""The database of ``@once`` by SQLAlchemy.

| file | |
|-|-|
| ``database`` | our own short transactions, on a spare connection |
| ``session`` | the view's session, whose commits get the lead's mark |
| ``late_begin`` | on SQLite, keeps a view that has only read out of the way of writers |
"""
