"""The map of this package. It has no code.

Two engines decide who does the work. The *table* is the C library's, in memory or over a store that the library
connects to. ``@once`` keeps its records in the application's own database, by the application's own driver.

| engine | public | its inside |
|-|-|-|
| table | ``table``, ``aio``, ``outcome`` | ``_table/``, ``_values/``; ``_request`` (what a begin asks for) |
| table: results | ``typed_json`` | ``_objects`` (in memory), ``_records`` (in a store) |
| table: operators, pickles | | ``_operators``, ``_travel`` |
| table: decorator | ``dedupe`` | ``_dedupe/`` |
| table: middlewares | ``wsgi``, ``asgi`` | ``_http_middleware``, ``_wsgi_response``, ``_asgi_response`` |
| table: HTTP clients | ``client``, ``httpx``, ``requests`` | ``_client/``, ``_client_call``, ``_client_options`` |
| ``@once`` | ``django/``, ``flask``, ``fastapi``, ``starlette`` | ``_once/`` |
| ``@once``: staff, migrations | ``sqlalchemy`` | ``_alembic`` |
| both | ``errors``, ``fingerprint``, ``statements`` | ``_native`` (the C library), ``_common/``, ``_http/`` |
| neither: for a replicated state machine | ``sessions`` | ``_sessions_turn`` |

Each folder's ``__init__`` is its map. Pickles and installed metadata name ``_operators``, ``_travel``,
``_client_call``, ``_client_options`` and ``_alembic``, so these keep their place.
"""
