"""Saves sessions as database rows, in the same transaction that changes the application's state.

The session table's own row has no client. It is stored in a separate SQL table, because some databases allow several
rows whose key is NULL.
"""

from __future__ import annotations

import sqlite3

from onceflight import Sessions

SCHEMA = """
    CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER);
    CREATE TABLE sessions (client BLOB PRIMARY KEY, row BLOB);
    CREATE TABLE session_table (id INTEGER PRIMARY KEY, row BLOB);
    INSERT INTO accounts VALUES ('ada', 0);
"""


def save(sessions: Sessions, db: sqlite3.Connection) -> None:
    rows = sessions.save()
    if rows.replace_all:  # The existing rows belong to an earlier session table.
        db.execute("DELETE FROM sessions")
    for client, row in rows:
        if client is None:
            db.execute("REPLACE INTO session_table VALUES (1, ?)", (row,))
        elif row is None:
            db.execute("DELETE FROM sessions WHERE client = ?", (client,))
        else:
            db.execute("REPLACE INTO sessions VALUES (?, ?)", (client, row))


def load(db: sqlite3.Connection) -> Sessions:
    (table_row,) = db.execute("SELECT row FROM session_table").fetchone()
    return Sessions.load(table_row, [row for (row,) in db.execute("SELECT row FROM sessions")])


def main() -> None:
    db = sqlite3.connect(":memory:")
    db.executescript(SCHEMA)

    def deposit() -> bytes:
        db.execute("UPDATE accounts SET cents = cents + 100 WHERE name = 'ada'")
        return b"deposited"

    sessions = Sessions()
    incarnation = sessions.register("client 7", b"a nonce", now_ms=1_000)
    for now_ms in (2_000, 3_000):  # The log contains the request twice.
        with db:  # The block is one transaction.
            response = sessions.apply("client 7", incarnation, 1, deposit, now_ms=now_ms)
            save(sessions, db)
        print(response.data.decode(), "again" if response.replayed else "now")
        sessions = load(db)  # This simulates a restart. A failed transaction requires a reload too.
    print(*db.execute("SELECT cents FROM accounts").fetchone(), "cents")


if __name__ == "__main__":
    main()
