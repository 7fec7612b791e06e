"""An overview of this package. This module has no code; each subpackage's ``__init__`` describes that subpackage.

The *table* is implemented by the native library. Of all callers with the same key, one *leads*, and the others *follow*
and get its outcome. A leader *settles* its key: it *completes* with a response, *cancels* if nothing happened, or
*abandons* if its work may have had an effect. A table with ``at_most_once`` (``_holds``) blocks an abandoned key, and
later callers get ``Unknown``.

| part | read in this order | look up when needed |
|-|-|-|
| ``begin`` | ``_table/__init__``, ``outcome`` | ``_native``, ``_request``, ``errors``, ``_common/`` |
| ``run`` | ``_objects``, ``_records``, ``_table/run``, ``table`` | ``aio``, ``_values/``, ``typed_json`` |
| ``run`` as a decorator | ``dedupe`` | ``_dedupe/`` |
| HTTP clients | ``client``, ``_client_call``, ``_client/``, ``requests`` | ``_client_options`` |
| httpx clients | ``_client_httpx``, ``httpx`` | ``httpx2`` |
| HTTP servers | ``_http/``, ``_http_middleware``, ``wsgi``, ``_wsgi_response`` | ``asgi``, ``_asgi_response`` |
| ``@once`` | ``_once/``, ``_once/sqlalchemy/``, ``flask`` | ``django/``, ``fastapi``, ``starlette``, ``sqlalchemy`` |

``@once`` does not use the table, and neither does ``sessions`` (with ``_sessions_lock``), which serves replicated state
machines. A first reading can skip ``sessions``, ``fingerprint``, ``statements``, ``_operators``, ``_travel`` (pickle
support), ``_legacy`` (old stored formats) and ``_alembic``. Some words have two meanings:

| word | usual meaning | exception |
|-|-|-|
| name | the bytes of a key | ``Name`` in ``_once`` adds a scope and a fingerprint |
| record | a store's entry for one key | ``Keyed.record`` is a record's name; a ``Recording`` buffers a response |
| spare | a reusable grant | ``Result.spare`` is a fallback encoding of a result whose serializer failed |
| stale | an outdated result | ``Stale`` and ``E_STALE`` mean that a lead has ended or was superseded |
"""
