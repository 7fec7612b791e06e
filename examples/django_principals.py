"""Principals that give each Django user separate keys, even behind a site-wide Basic password.

Pass one as ``principal=`` to the WSGI or ASGI middleware. A caller who is not logged in is then a guest. Keep
``django_user`` if each client has its own password, because with these functions a retry that lacks the session can be
executed again. To find a record with ``name_of``, pass the user's primary key in the form ``user="pk 7"``.
"""

from typing import Any

from onceflight import asgi, wsgi


def wsgi_session_user(environ: dict[str, Any]) -> bytes:
    return wsgi.django_user({**environ, "HTTP_AUTHORIZATION": "", "REMOTE_USER": ""})


async def asgi_session_user(scope: dict[str, Any]) -> bytes:
    headers = [(name, value) for name, value in scope["headers"] if name != b"authorization"]
    return await asgi.django_user({**scope, "headers": headers, "user": None})
