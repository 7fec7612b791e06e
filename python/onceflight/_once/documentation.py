"""The rules that the ``once`` decorators of several frameworks share. They are appended to each docstring."""

from __future__ import annotations

import inspect
from typing import Any, Callable, TypeVar

Function = TypeVar("Function", bound=Callable[..., Any])

COMMON_RULES = """\
**The text of a lock or key.** A view has either ``lock`` or ``key``. Their values are compared as text, so convert
numbers to ``int`` in the route. The request raises ``ValueError`` if all placeholders are None, or if the function
returns None. A retry computes the text again, so don't use a value that the view removes, such as a basket's ID in the
session. Each lock costs one row. A GET that takes a lock has no key, and gets no replay.

**The name of a key.** Set ``name`` before you rename a view with ``key``, if two views should share their keys, or if
one function builds several views. A view may move to another module if its URL stays the same. To let the view run
again for a value, call ``decide("order 7", happened=False, even_if_finished=True)``.

**Who receives the response of a key.** Only the first user does. Anybody else gets 409 ``response-not-kept``. If the
first caller was a guest, a guest with the same cookies receives it only with the same query and body, apart from the
hidden field and CSRF tokens. Otherwise that guest gets ``carried-out``, with the status of the stored 2xx, or with 409
after a redirect. That response deletes the cookies that the view has deleted, and empties those without an ID that the
view has replaced. To tell a guest that an address is taken, use a client key and a unique constraint instead.

A guest's body never counts as the same if it exceeds 1 MiB or Flask's ``MAX_CONTENT_LENGTH``, or if the application's
secret key has changed. Neither does a body of unknown length. In Django and Flask, a URL-encoded form may be longer or
lack a length.

**A response after a write.** A view may commit a payment, and then turn a failed email into a 400. Once its rows have
committed, these rules therefore apply:

- 401, 402, 403, 409, 422, 425, 429, a ``Retry-After`` and a redirect to a login still release the key. Use 402 or 422,
  or the header ``Onceflight-Keep: no``, if the rows only log a rejected attempt.
- Any other rejection is replayed. With a client key, another payload gets 422 for 10 seconds, and is then executed. A
  ``key`` is released after 10 seconds.
- Any other redirect is replayed, even a 307.

**Error messages.** In a view without a lock, ``messages.error`` and ``flash(text, "error")`` release the key, as a form
with errors does. Neither releases a client key once the view has written to the database, but the corrected form has a
new key. A ``key`` then replays the response for 10 seconds.

**What counts as a write.** Raw SQL counts unless it is a known read. onceflight does not notice a write through
``callproc``, ``copy``, or a function in a ``SELECT``. It writes up to three rows of its own in the view's transaction,
so a role that the view sets needs ``SELECT``, ``INSERT`` and ``UPDATE`` on ``onceflight_records``.

**After a failure.** ``NothingHappened`` counts as any other exception if it has already released an inner key. After a
crash, a client key stays tied to its payload, so a retry with another card gets 422. The provider key is a UUID that is
derived from the lock or key, the number of finished attempts, and a random value for each database.

**A view that stalls.** After six seconds without a heartbeat, another request or an operator can take over. The first
view's commit then fails, and its client gets 500. With ``only_database``, it gets 503 if all its writes are rolled
back. In Django and on MySQL, a view that is neither atomic nor repeatable can still commit.

**A view that calls another view** with ``lock`` or ``key`` needs the same ``@once``, including ``name``. Each decorator
above ``@once`` must use ``functools.wraps``. Outside Django, only the text around the placeholders is compared, so
onceflight does not notice if the two views lock different orders.

**Cookies and sessions.** A replay repeats the view's change to a cookie, or to a session that is kept in a cookie,
unless that cookie or session has changed since the first request. This needs a verified user, or a guest whose session
has rendered the hidden field. Any other caller receives the view's cookies only if all of its own are unchanged, apart
from those of analytics. For a guest, a replay of ``key`` creates a cookie only if the request has the framework's
session cookie, or Django's CSRF cookie.

A guest's retry needs the same session, as it was before or after the view. Flash messages and CSRF tokens are ignored.
Cookies are compared only if there is no ``Authorization`` header. Those of load balancers and anti-bot services are
ignored if the client key is a hyphenated UUID or comes from the hidden field.

**Request bodies.** With a client key, a body above 16 MiB gets 413. The files of a multipart form don't count. If one
of its text fields exceeds 16 MiB, only the body's length is compared, and the key must be in the header.

The view starts when its whole body has arrived. In Django and Flask, a body above 1 MB waits in a temporary file. If
the connection drops, the request gets 400 ``request-incomplete``, and its key and lock stay free. Under WSGI, this
check needs a body without ``Content-Encoding``. A middleware that reads the body first must put it back into
``wsgi.input``, or a request with a client key fails.

A body that is not compared, as in a view with only a lock, is read in advance only up to 16 MiB and Flask's size limit.
Without a ``Content-Length``, only the first MiB of JSON is. Under WSGI, the view also starts if none of such a body
arrives. Read it before you cause any effect, because it can end early. In Django, and in Flask with a length, the read
then rejects the request with 400. Otherwise it raises ``ClientDisconnect`` or ``OSError``, which is a failure unless
you turn it into ``NothingHappened``.

**SQLite** must be 3.37 or newer. Versions before 3.51.3 have a bug that can corrupt the file. ``@once`` works around it
on the connections that it uses, but not for a driver with its own copy of SQLite, such as pysqlite3. With the
workaround, an idle process's write-ahead log grows to about 16 MB, and a process that exits after one transaction may
run no checkpoint.

A view holds SQLite's write lock from its first write, or from the start of its own transaction. If it holds that lock
while it calls the provider, set SQLite's ``timeout`` above the duration of your slowest view, because a timeout can
block another view's key. Rows that a view reads outside a transaction may change, unless ``lock`` protects them. While
a view runs, a lock file such as ``shop.db-onceflight-7`` exists beside the database.

**What changes without duplicates.** The user and the body are loaded before the view. The first key from a caller with
neither a user nor a session logs a warning, and a blocked request logs an error. Except in Django, a response with a
length is buffered until it is stored, so ``wsgi.file_wrapper``, ``pathsend`` and trailers are unavailable.
"""

WAITING_PAGE = """\
**The waiting page.** A second click that has waited for ``wait`` gets a page that polls for the first click's result
every two seconds. A click that is still waiting when a card is declined tries that card again. At a busy lock, a form
with another key is asked to submit again, and a form without a key has to be reloaded.

- A poll never runs the view, but it is a POST, and counts towards a rate limit that is checked before ``@once``.
- If your Content Security Policy forbids inline scripts, the customer has to press the page's button. To allow them by
  their hashes, list both of the page's scripts.
- After "Back", the page polls only when its button is pressed. With Flask's permanent sessions, Chromium asks to
  resubmit the form instead.
- The page doesn't resend the form's fields, so it shows no receipt if ``key`` is built from a field. Put that value
  into the URL, or use ``lock``.

The page ends in one of these ways:

- A stored response is shown.
- After a rejection, an error message, or ``NothingHappened`` with a response below 500, it shows ``not-accepted``, with
  the view's 4xx or else 422.
- After any other ``NothingHappened``, or a failure with ``only_database``, it shows 503, "You haven't been charged this
  time", unless the view has ``repeatable=True``.
- In all other cases, it says "You may have been charged". These include 408, 409, 425 and 429 from a view that is
  repeatable or has called ``provider_key``, and a key that a redirect or ``Onceflight-Keep`` has released.

For the second and third case, onceflight records the status, but neither the view's page nor the form. The record ends
after an hour, after a shorter ``keep_for``, or when another request takes the same key or lock. It blocks nothing.
Once it has ended, the page says "You may have been charged".
"""


def append_to_docstring(*sections: str) -> Callable[[Function], Function]:
    def decorate(function: Function) -> Function:
        # `python -OO` removes the function's own docstring.
        own_section = inspect.cleandoc(function.__doc__ or "")
        function.__doc__ = "\n".join([f"{own_section}\n", *sections])
        return function

    return decorate
