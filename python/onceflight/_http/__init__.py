"""The HTTP code that is common to the ``wsgi`` and ``asgi`` middlewares and to ``@once`` (see ``_once``).

In a middleware, ``_check`` looks for a key, ``_keyed`` derives the name of its record, and ``table.begin`` makes the
request the leader or waits for the leader. ``_begun`` returns a replay or the lead. A ``Collector`` passes the
application's response to ``LeadKeeper.settle``, which stores the response before its last byte is sent to the client.
The application doesn't run if a required key is missing (400), the payload differs (422), the key is blocked or still
in progress after ``wait`` (409), or the store is unavailable (503).

The C library classifies each response. These are the defaults; ``src/http/outcome/verdict.rs`` has the exceptions.

| The application returns | ``Verdict.keep`` | A retry |
|-|-|-|
| 2xx, or a 3xx that isn't in the next row | ``KEEP`` | gets the replay |
| 4xx; 307, 308, 501; 503 with ``Retry-After``; a login redirect | ``NOTHING_HAPPENED`` | is executed |
| another 5xx, or 408 without ``Retry-After`` | ``MAY_HAVE_HAPPENED`` | is executed, unless ``at_most_once`` |

Followers in the leader's process share its response in all three cases. If the application raises
``NothingHappened``, the second row applies, and if it raises any other exception, the third row applies. After an
exception, however, there is no response to share.
"""
