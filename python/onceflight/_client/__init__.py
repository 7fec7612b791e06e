"""The inside of the HTTP clients. ``onceflight.client`` decides; ``httpx`` and ``requests`` are its adapters.

| file | |
|-|-|
| ``policy`` | which requests are identical, what may be sent again, and what a write makes old |
| ``visitors`` | for whom a web server sends a request |
| ``steps`` | carries out what was decided, on a thread or in a task |
| ``answers``, ``ahead``, ``streams`` | a response on its way; read ahead for followers; read by all as it comes |
| ``apart``, ``sockets`` | a request that goes on for its followers after its first caller has left |

``_client_call`` (a request) and ``_client_options`` stand beside this folder, because pickles name them.
"""
