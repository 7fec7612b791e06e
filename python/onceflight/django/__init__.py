"""Protects orders, payments and bookings in Django against duplicate requests.

    # settings.py
    INSTALLED_APPS = [..., "onceflight.django"]
    MIDDLEWARE = [..., "onceflight.django.IdempotencyMiddleware"]    # the last one

    # views.py
    from onceflight.django import once, provider_key

    @once(lock="order {order}", repeatable=True)
    def pay(request, order):
        ...  # Unless the order is paid, call bank.find(order) or bank.charge(..., provider_key(request)).

`once` has the rules for all frameworks, and docs/payments/frameworks.md is the guide.

**Settings** go into a dict such as ``ONCEFLIGHT = {"WAIT": 3}``. ``CACHES`` is not used. To change the error page,
override the template ``onceflight/refused.html``, and keep its ``problem.form``.

| Setting | Default |
|-|-|
| ``DATABASE``: the alias of the database with your orders | ``default`` |
| ``WAIT``: the seconds that a duplicate waits for the running request | 1 |
| ``KEEP_FOR``: the seconds for which a response is stored | 30 days |
| ``DOCUMENT``: a function that turns the problem document, a dict, into the JSON for API clients | unchanged |
| ``IGNORE_FIELDS``: fields that may change in a retry, such as a card's token | CSRF and CAPTCHA tokens |
| ``UNIQUE_KEYS``: declares all client keys random, so that each runs once for all callers | only UUIDs and ULIDs |
| ``ALIASES``: hosts that are one service, and share their keys | each host has its own keys |
| ``LOGIN_PAGES``: parts of the paths of all your login pages | ``login``, ``signin``, ``sso`` and similar |
| ``SECRET``: 16 bytes that key the hashes of callers and payloads | a public value |
| ``UNIQUE_ACROSS_TENANTS``: declares that no lock or key repeats among tenants | False |

Give all processes the same settings. A changed ``SECRET`` hides the stored responses.

**The order of steps.**

1. The middleware computes and claims the key and the lock. An unavailable database gives 503.
2. The decorators above ``@once`` run, and so does a class's ``dispatch``. They run again for each retry. If one
   responds without calling the view, nothing is stored.
3. ``@once`` sends a replay, or calls the view. It raises any exception of a lock's or key's function only now, so that
   a decorator can first reject an unsigned webhook.

If ``dispatch`` handles a POST without calling the decorated method, as for ``_method=DELETE``, each retry is executed
again. Decorate ``dispatch`` in that case, although a replay then skips the mixins.

**Users.** A user needs ``is_authenticated`` and a ``pk``, and comes from a middleware or from REST framework. If a
decorator sets it instead, all such users share their keys, so the second one who sends a key gets 409 ``carried-out``.
``drop_answers`` does not find their responses. If a decorator selects an account, a retry needs the same login and the
same account. Users of two models with equal primary keys also share their keys, but not their responses.

With sessions on the server, a guest's keys belong to its session. A retry with the old cookie and a key in the header
gets 409 ``carried-out`` after ``login()``, ``logout()``, ``session.flush()``, or the guest's first form with the hidden
field.

**A lock can use the request**, as in ``lock="wallet {request.user.pk}"``. Put ``@login_required`` above ``@once`` then.
REST framework's token users are not yet available at that point. Once the lock is held, a ``request.user`` that a
middleware has loaded is reloaded:

- The user, and its one-to-one and foreign keys such as ``user.wallet``, keep their unsaved changes.
- More distant objects and prefetched ones can lose theirs. A newly prefetched object has no nested lookups.
- A prefetch with ``to_attr``, a ``cached_property``, and a user that comes from a cache or is no model stay outdated.

**Transactions.** In an atomic or repeatable view, your own ``atomic()`` and ``ATOMIC_REQUESTS`` are only savepoints,
and ``non_atomic_requests`` is an error. An exception in the view or its template rolls back their rows and those of
``process_exception``, so record errors on another connection. A 5xx that the view returns commits its rows, unless the
view is repeatable. ``on_commit`` callbacks run afterwards, and ``process_exception`` doesn't see their errors. On
Postgres with ``ATOMIC_REQUESTS``, a view that handles a failed query must call ``set_rollback(True)``, or the client
gets 500.

A view with ``non_atomic_requests`` or without ``@once`` acts like one with ``atomic=False``. Settings, transaction
commands and plain writes that change no rows don't count as writes. For an error message, however, a write counts even
if it failed or changed no rows, and with ``atomic=False`` so does a transaction that was rolled back. Neither applies
with ``only_database``, or if the response shows a form with errors.

At ``REPEATABLE READ``, the query for a session's ``request.user`` starts the snapshot on Postgres, and on MariaDB with
``innodb_snapshot_isolation``, where it also protects the user's row. On other MySQL and MariaDB servers, it does so
only after another statement, or within ``atomic()`` or ``ATOMIC_REQUESTS``. A view that writes before it locks a row
must therefore read the user first.

On SQLite, a view with ``ATOMIC_REQUESTS`` holds the write lock from before its start, and a timeout there leaves the
key free. Each ``atomic()`` block holds it too. An atomic or repeatable view keeps it until the response if it writes,
and doesn't take it for ``atomic(savepoint=False)``.

**REST framework's authenticators** run before the view's transaction. Their rows commit, their row locks end, and their
``on_commit`` callbacks run before the view. Make database settings through Django's cursor. Under ASGI, the view cannot
reset a context variable that an authenticator has set. The view authenticates again in these cases:

- Your code runs in between: ``@transaction.atomic`` or your own decorator, an override of an early step such as
  ``dispatch``, your own versioning or negotiation class, or a later middleware with ``process_view``.
- The authenticator reads ``parser_context`` or ``version``, or has crashed.
- It sends SQL such as ``SET`` or ``SELECT my_function()``, or uses ``select_for_update`` or ``on_commit`` without a
  write.
- Another request has just held the lock, or your router reads users from another database during a transaction.
- A row that it has loaded differs from its model instance, even by an unsaved field. That is checked above
  ``READ COMMITTED`` and under SQLite's write lock, but not for a replay, a plain value, or a table that the
  authenticator writes.

Spend nonces in an earlier middleware, which finds the URL's arguments in ``request.resolver_match.kwargs``. On
Postgres, an authenticator's reads that call a function are repeated in the view's transaction, so that settings for
row-level security apply there. Such a function must not spend a nonce either. Force a second run if the authenticator's
own later queries need such a setting, or if its row can disappear meanwhile. To do so, write
``transaction.atomic(MyView.as_view())``, or put ``@transaction.atomic`` on a ``dispatch`` that you override.

**With django-tenants**, a response is replayed only in the schema of its request, and other tenants get 409
``carried-out``. A tenant's request to a view with ``key`` or ``lock`` raises ``ImproperlyConfigured`` until you do one
of these:

- If no value means different things to two tenants, as with UUIDs, set ``UNIQUE_ACROSS_TENANTS``. All records are kept.
- On a new site, move ``onceflight.django`` to ``TENANT_APPS``, drop ``public.onceflight_records`` if it exists, and run
  ``migrate_schemas``. Each tenant gets its own table.
- Put ``{request.tenant.pk}`` into the lock's text. The locks and provider keys are then new, so first finish all
  pending payments, and decide all blocked ones. A changed ``key`` no longer finds its records, so also add a check of
  whether the order is paid, and stop the old workers.

**What changes without duplicates.** onceflight uses the request's connection, and opens another for each heartbeat. A
view that reads a session's ``request.user`` loads it again, which takes up to four queries on MySQL without
``READ COMMITTED``. A body above 16 MiB is loaded into memory, up to ``DATA_UPLOAD_MAX_MEMORY_SIZE``. If an exception
blocks a request, a browser gets onceflight's page. Under ASGI, a disconnect doesn't cancel a view that may write, even
without a key.

onceflight wraps ``Template.render``, the ``flush`` command, ``wsgi.input``, the connections' ``execute``, and during a
view its connection's ``commit`` and ``rollback``. In REST framework, it wraps ``APIView.perform_authentication``, a
view's ``check_throttles``, and the class of the authenticators' request.
"""

# This package is Django's adapter for `_once`, whose docstring explains the steps.

from ..errors import NothingHappened
from .decorators import once, provider_key
from .middleware import IdempotencyMiddleware
from .staff import decide, drop_answers, unknown_outcomes

__all__ = [
    "IdempotencyMiddleware",
    "NothingHappened",
    "decide",
    "drop_answers",
    "once",
    "provider_key",
    "unknown_outcomes",
]
