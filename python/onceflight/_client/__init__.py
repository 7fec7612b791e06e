"""The implementation of the HTTP clients. ``httpx`` and ``requests`` describe a request as a ``Call``, and ``Coalesce``
holds the options and the table. Identical requests have the same key. One caller, the leader, sends the request, and
the other callers, its followers, wait for the response. Start reading at ``attempts``.

When the head of the leader's response arrives, ``_send_for_all`` in ``attempts`` applies the first row that matches:

| the response | who reads its body | followers |
|-|-|-|
| is an event stream (for a GET, a ``public`` one) | ``fanout.Source``, for all callers | read the same stream |
| answers a read-only request, and its caller streams it (2) | that caller | send their own requests |
| is short, is not streamed, or may cause a retry | the sender, before it returns | get it immediately |
| is any other response | the caller, or ``read_ahead`` (1) | get it when it is complete |

(1) ``read_ahead`` reads the body if the request has followers, or is sent by a separate thread or task (``detached``).

(2) A response that ``is_read_whole_by_sdk`` counts as not streamed.

HTTPower, an HTTP client for Elixir, merges all equal requests. This package merges writes without a key only if the
program asks for it, because equal bytes do not prove a double click. Two people's carts may be equal too, as may one
person's two tickets, and dropping one of those orders would lose data silently.
"""
