"""The implementation of the HTTP clients. ``httpx`` and ``requests`` describe a request as a ``Call``, and ``Coalesce``
holds the options and the table. Identical requests share a key, whose leader sends the request. Start reading at
``attempts``.

When the head of the leader's response arrives, ``_send_for_all`` in ``attempts`` applies the first row that matches:

| the response | its reader | followers |
|-|-|-|
| an event stream; for a GET, only if ``public`` | ``fanout.Source``, for all callers | read the same stream |
| to a read that its caller streams | that caller | send their own requests |
| buffered, short, or possibly retried | the sender, before it returns | get it immediately |
| any other | the caller; ``read_ahead`` if it is detached or has followers | get it once it is complete |

HTTPower briefly replays a finished response to every equal request. Here only the same visitor gets it, because equal
bytes do not prove a double click: two people's carts may be equal too, and dropping one would lose data silently.
"""
