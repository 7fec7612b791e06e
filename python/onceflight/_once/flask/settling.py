"""Settles the key of a Flask request, after Flask has made the response and run its teardown."""

from __future__ import annotations

from typing import Any, Iterable, List, Optional, Tuple

from flask import Flask
from werkzeug.exceptions import InternalServerError

from ..._http import cors, rules
from ..._http.rules import Answer, Headers
from ..._wsgi_response import App, Collector, Environ, StartResponse, Write, changed, tell
from ..forms import HAS_KEY, adjust_headers
from ..sqlalchemy.work import SessionWork

WORK = "onceflight.work"  # This environ entry exists while a view runs.
REPLAY = "onceflight.replay"  # This environ entry holds the stored response to replay.
WILL_SETTLE = "onceflight.outside"  # The request has passed through SettlingMiddleware.


class SettlingMiddleware:
    """Wraps the application, so that the key is settled after the response is complete and the database sessions are
    closed.
    """

    def __init__(self, flask: Flask, app: App) -> None:
        self._flask, self._app = flask, app

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        is_for_proxy = "HTTP_ONCEFLIGHT_ATTEMPT" in environ
        start_response = changed(lambda head: adjust_headers(head, HAS_KEY in environ, is_for_proxy), start_response)
        environ[WILL_SETTLE] = True
        started: List[Tuple[str, Headers]] = []

        def begin(status: str, headers: Headers, *exc_info: Any) -> Write:
            if WORK not in environ and REPLAY not in environ:
                return start_response(status, headers, *exc_info)
            started[:] = [(status, headers)]
            return _no_write

        try:
            chunks = self._app(environ, begin)
        except BaseException as error:
            work: Optional[FlaskWork] = environ.pop(WORK, None)
            if work is not None:
                work.fail(error)
            raise
        work = environ.pop(WORK, None)
        if work is not None:

            def application(_: Environ, start_collecting: StartResponse) -> Iterable[bytes]:
                start_collecting(*started[0])
                return chunks

            work.flask, work.environ = self._flask, environ
            return Collector(environ, start_response, work).collect(application)
        replay: Optional[Answer] = environ.pop(REPLAY, None)
        # The stored response is sent instead of Flask's version of it, so it keeps its original session cookie.
        if replay is not None:
            getattr(chunks, "close", lambda: None)()
            return tell(cors.granted(replay, started[0][1]), environ, start_response)
        return chunks


class FlaskWork(SessionWork):
    """Replaces Flask's default 500 page with one that warns that the customer may have paid."""

    flashed: frozenset[str] = frozenset()
    """The categories of the messages that the view has flashed."""
    flask: Flask
    environ: Environ
    """``settle`` needs the app and the environ, because it runs after Flask has left the request context."""
    _streams = False

    def begin(self, head: Answer) -> Answer:
        self._streams = True
        return super().begin(head)

    def settle(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Answer:
        try:
            first = super().settle(answer, is_whole=is_whole, signs=signs)
            if self.error is None or answer.body != _DEFAULT_500_PAGE:
                return first
        except Exception:
            # The headers of a stream have been sent, so only aborting the stream can report the failure.
            if self._streams or not is_whole:
                raise
            self.flask.logger.exception("the view's transaction can't be committed")
        with self.flask.request_context(self.environ):  # A custom page may need the request context.
            return cors.granted(self.rejection(rules.NO_RESPONSE), answer.headers)


_DEFAULT_500_PAGE = InternalServerError().get_body().encode()
"""Flask's default 500 page, which doesn't say whether the customer has paid."""


def _no_write(chunk: bytes) -> None:
    raise RuntimeError("Flask returns its responses")
