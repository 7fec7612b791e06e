"""``@once``: a view runs once for each key. Its record lies in the application's own database, so no table is involved.

A framework's adapter takes a request through four steps:

1. It reads who calls (``callers``), the payload (``bodies``) and the key. ``naming`` makes a record's name of them.
2. ``work`` has ``claims`` claim the record, and that of its ``lock=``. One request gets the *lead*. All others wait,
   and then get one of the ``answers``.
3. The view runs, while ``leases`` shows that it lives. To each commit of its rows, ``work`` adds one, the *mark*.
4. ``work`` *settles* the record: it keeps the answer, frees the key, or holds it until ``staff`` decide.

The claim and the settling have short transactions of their own, since the view may call a bank. The mark commits with
the view's rows. A lead is *silent* once its lease has ended, as after a crash, or once its leader has left the key
held. The next request then looks for the mark (``recover`` in ``src/store/sql/caller/recovery.rs``):

| a silent lead has | the next request |
|-|-|
| a mark with an answer | gets the replay |
| a mark that says "nothing happened" | leads |
| no mark, and is repeatable | *bars* the old leader, and leads |
| anything else | gets 409, until staff decide or an old leader that still lives settles |

To bar a leader, a request or staff insert its mark first. So at every isolation level its own insert fails (``Lost``),
and it can't commit. On SQLite, a file lock replaces the heartbeat, whose write would make the view's transaction fail.

Earlier releases may share the database. For them, a repeatable view completes the record in its own commit
where the isolation level allows. And a record keeps its caller in its name; a *signpost* leads a UUID to that record.

The adapters are ``onceflight.django``, ``onceflight.flask``, and ``starlette`` here, which also serves FastAPI. The
last two reach the database through ``sqlalchemy``. The steps stand on these files:

| file | |
|-|-|
| ``options``, ``terms`` | what an application has chosen; what the decorator says of one view |
| ``forms`` | the hidden field with the key, and our own two forms |
| ``attempts`` | the stored count of finished attempts, from which the provider key is derived |
| ``readers`` | who may read a stored response if there is no verified user |
| ``references`` | the code that identifies a blocked request to its customer and to operators |
| ``records`` | the C library's queries, on one connection |
| ``database`` | what an adapter offers for our own short transactions |
| ``chores`` | what a process does later: renewals, and a second try to settle |
| ``sqlite_log`` | guards against a fault of old versions of SQLite |
"""
