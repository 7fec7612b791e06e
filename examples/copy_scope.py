"""Copies the records without a scope into a scope, so that a service can adopt that scope without repeating work.

Let the services on the store finish their work, stop them all, and resolve any blocked keys. Run this program once for
each service, with that service's `scope` and `completed_ttl`, and then start the services with their scopes. It expects
records without a fingerprint, and does not work on Memcached. Each record takes two writes, so time it on a copy of a
large store.

Each copy lasts for a new `completed_ttl`. If the table also caches results with a shorter `ttl`, such as tokens, call
`forget` for them in the new scope. If the service has `at_most_once` and no `completed_ttl`, replace `completed_ttl`
below with `at_most_once=True`, or its permanent records expire.

A record does not say which service handled its event. To make up for a missed event, call `forget` in that service, and
deliver the event again.
"""

from onceflight import Lead, Response, Table

URL = "sqlite:messages.db"

with Table(URL) as unscoped, Table(URL, scope="billing", completed_ttl=14 * 24 * 3600) as scoped:
    for record in unscoped.list_scope(""):
        if record.state != "completed" or scoped.look_up(record.key) is not None:
            continue
        found = unscoped.begin(record.key)
        if isinstance(found, Lead):  # The record has just expired.
            found.cancel()
        elif isinstance(found, Response):
            copy = scoped.begin(record.key)
            if isinstance(copy, Lead):
                copy.complete(found.data, status=found.status)
print("copied the records")
