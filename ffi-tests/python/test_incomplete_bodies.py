"""Tests that a dropped upload neither reaches a protected view nor spends its key.

tests/http/conformance covers a client key on every server. These tests add the other ways to protect a view, and to
read its body.
"""

import asyncio
import contextvars
import gc
import io
import json
import uuid
import weakref
from types import ModuleType, SimpleNamespace
from unittest import mock

import fastapi
import flask
import pytest
from django.core.handlers.wsgi import LimitedStream, WSGIHandler
from django.http import HttpResponse
from django.test import override_settings
from django.urls import path
from gevent import pywsgi
from gunicorn.http.body import Body, ChunkedReader, LengthReader
from gunicorn.http.unreader import IterUnreader
from test_credentials import POLICIES, django_database  # noqa: F401 # pytest finds the fixture by its name.
from werkzeug.test import create_environ, run_wsgi_app

import onceflight.fastapi
import onceflight.flask
from onceflight._once import wsgi_input
from onceflight._once.bodies import MAX_BUFFERED_LEN, MAX_COMPARED_LEN

NOTE = b"tea" * 1000
TEXT = "text/plain"
JSON = "application/json"
FORM = "application/x-www-form-urlencoded"
UPLOAD = "multipart/form-data; boundary=b"
BODIES = {
    TEXT: NOTE,
    FORM: b"note=" + NOTE,
    UPLOAD: b'--b\r\nContent-Disposition: form-data; name="note"; filename="a"\r\n\r\n%s\r\n--b--\r\n' % NOTE,
}
INCOMPLETE = (400, "request-incomplete")
ACCEPTED = (200, None)


class Shop:
    """An application whose view records the notes that it receives. A policy of None means a view without @once."""

    def __init__(self, folder, policy):
        self.url = f"sqlite:///{folder}/shop.db"
        self.path = f"/orders/{uuid.uuid4().hex}"
        self.policy = policy
        self.headers = {} if policy in ("lock", "key") else {"Idempotency-Key": "order-7"}
        self.notes = []

    def protect(self, once, view):
        return view if self.policy is None else once(**POLICIES[self.policy])(view)

    def post(self, content_type, *, is_dropped=False, length=None, chunks=None, stream=None, is_terminated=True):
        """Sends a body, by default through gunicorn's own stream."""
        body = BODIES[content_type]
        length = length or len(body)
        sent = body[: len(body) // 2] if is_dropped else body
        environ = create_environ(self.path, method="POST", headers=self.headers)
        environ.update(CONTENT_TYPE=content_type, CONTENT_LENGTH=str(length))
        environ["wsgi.input"] = stream or Body(LengthReader(IterUnreader([sent] if chunks is None else chunks), length))
        if is_terminated:
            environ["wsgi.input_terminated"] = True
        _, status, headers = run_wsgi_app(self.app, environ, buffered=True)
        return int(status[:3]), headers.get("Onceflight-Problem")


class FlaskShop(Shop):
    def __init__(self, folder, policy, parses_early=False):
        super().__init__(folder, policy)
        self.app = flask.Flask("shop")
        onceflight.flask.Idempotency(self.app, self.url)
        if parses_early:
            self.app.before_request(lambda: flask.request.form.get("csrf_token"))

        def view(order):
            request = flask.request
            self.app.config["MAX_CONTENT_LENGTH"] = None
            file = request.files.get("note")
            self.notes.append(file.read() if file else request.form.get("note", "").encode() or request.data)
            return ""

        self.app.post("/orders/<order>")(self.protect(onceflight.flask.once, view))


def parse_form(get_response):
    return lambda request: request.POST.get("csrfmiddlewaretoken") or get_response(request)


def shorten_body(get_response):
    def middleware(request):
        request._body = request.body[:3]
        request._stream = io.BytesIO(request.body)
        return get_response(request)

    return middleware


def replace_input(get_response):
    def middleware(request):
        request.META["wsgi.input"] = io.BytesIO(request.body)
        return get_response(request)

    return middleware


def use_new_context(get_response):
    return lambda request: contextvars.Context().run(get_response, request)


def serialize_meta(get_response):
    def middleware(request):
        response = get_response(request)
        json.dumps({name: value for name, value in request.META.items() if not name.startswith("wsgi.")})
        return response

    return middleware


class DjangoShop(Shop):
    def __init__(self, folder, policy, parses_early=False):
        from onceflight.django import once

        super().__init__(folder, policy)

        def view(request, order):
            file = request.FILES.get("note")
            text = request.body if request.content_type == TEXT else request.POST.get("note", "").encode()
            self.notes.append(file.read() if file else text)
            return HttpResponse()

        view.csrf_exempt = not parses_early
        self.urls = ModuleType("urls")
        self.urls.urlpatterns = [path("orders/<order>", self.protect(once, view))]
        self.middleware = [f"{__name__}.parse_form"] if parses_early else []

    def app(self, environ, start_response):
        middleware = [*self.middleware, "onceflight.django.IdempotencyMiddleware"]
        with override_settings(ROOT_URLCONF=self.urls, MIDDLEWARE=middleware, ALLOWED_HOSTS=["*"]):
            return WSGIHandler()(environ, start_response)


WSGI_SHOPS = pytest.mark.parametrize("framework", [FlaskShop, DjangoShop])


@WSGI_SHOPS
@pytest.mark.parametrize("policy", [None, *POLICIES])
@pytest.mark.parametrize("content_type", BODIES)
@pytest.mark.parametrize("parses_early", [False, True])
def test_only_the_retry_of_a_dropped_upload_runs(tmp_path, caplog, framework, policy, content_type, parses_early):
    shop = framework(tmp_path, policy, parses_early)
    assert shop.post(content_type, is_dropped=True) == INCOMPLETE
    assert shop.post(content_type) == ACCEPTED
    assert shop.notes == [NOTE]
    assert "no valid key" not in caplog.text


@WSGI_SHOPS
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("content_type", [TEXT, UPLOAD])
@pytest.mark.parametrize("max_buffered_len", [10, wsgi_input.MAX_BUFFERED_LEN])
def test_a_reset_connection_leaves_the_key_free(tmp_path, framework, policy, content_type, max_buffered_len):
    def chunks():
        yield BODIES[content_type][:2000]
        raise ConnectionResetError

    shop = framework(tmp_path, policy)
    with mock.patch.object(wsgi_input, "MAX_BUFFERED_LEN", max_buffered_len):
        status, _ = shop.post(content_type, chunks=chunks())
    assert status == 400
    assert shop.post(content_type) == ACCEPTED
    assert shop.notes == [NOTE]


@pytest.mark.parametrize("policy", ["key", "lock"])
def test_an_outer_middleware_may_consume_a_body_that_is_not_compared(tmp_path, policy):
    shop = FlaskShop(tmp_path, policy)
    shop.app.post("/events/<order>")(shop.protect(onceflight.flask.once, lambda order: ""))
    assert shop.post(TEXT, chunks=[]) == (400, None), "this view reads the body"
    shop.path = "/events/7"
    assert shop.post(TEXT, chunks=[]) == ACCEPTED


SERVER_STREAMS = {
    "gunicorn": lambda sent: Body(LengthReader(IterUnreader([sent]), len(NOTE))),
    "gevent": lambda sent: pywsgi.Input(io.BytesIO(sent), len(NOTE)),
    "runserver": lambda sent: LimitedStream(io.BytesIO(sent), len(NOTE)),
    # uWSGI's stream exists only inside that server.
    "uWSGI": lambda sent: mock.Mock(["read", "readline", "tell"], wraps=io.BytesIO(sent)),
}


# Under uWSGI, Werkzeug itself rejects a consumed body.
@pytest.mark.parametrize(
    ("framework", "server"),
    [(FlaskShop, "gunicorn"), (FlaskShop, "gevent"), *((DjangoShop, server) for server in SERVER_STREAMS)],
)
def test_a_body_that_an_outer_middleware_has_consumed_differs_from_a_lost_one(tmp_path, caplog, framework, server):
    shop = framework(tmp_path, "client key")
    assert shop.post(TEXT, stream=SERVER_STREAMS[server](b"")) == INCOMPLETE
    for content_type in TEXT, UPLOAD:
        stream = SERVER_STREAMS[server](NOTE)
        assert stream.read(len(NOTE)) == NOTE
        caplog.clear()
        assert shop.post(content_type, stream=stream, length=len(NOTE)) == (500, None)
        assert "must put the body back" in caplog.text
    assert shop.post(TEXT, stream=io.BytesIO(NOTE)) == ACCEPTED
    assert shop.notes == [NOTE]


def consume_body(get_response):
    return lambda request: request.read() and get_response(request)


def test_a_django_middleware_that_consumes_the_body_is_an_error(tmp_path, caplog):
    shop = DjangoShop(tmp_path, "client key")
    shop.middleware = [f"{__name__}.consume_body"]
    assert shop.post(TEXT) == (500, None)
    assert "request.body in Django" in caplog.text


def test_a_flask_hook_may_read_the_body_but_not_consume_it(tmp_path, caplog):
    shop = FlaskShop(tmp_path, "client key")
    readers = [lambda: flask.request.stream.read(), lambda: flask.request.get_data()]

    @shop.app.before_request
    def read_body():
        assert readers.pop(0)() == NOTE

    assert shop.post(TEXT) == (500, None)
    assert "request.get_data() in Flask" in caplog.text
    assert shop.post(TEXT) == ACCEPTED
    assert shop.notes == [NOTE]


@WSGI_SHOPS
@pytest.mark.parametrize(("content_type", "body"), [(UPLOAD, b"--b--\r\n"), (TEXT, b"")])
def test_an_empty_payload_is_not_taken_for_a_consumed_one(tmp_path, framework, content_type, body):
    shop = framework(tmp_path, "client key")
    with mock.patch.dict(BODIES, {content_type: body}):
        assert shop.post(content_type) == ACCEPTED


def test_a_chunked_body_that_flask_ignores_is_not_taken_for_a_consumed_one(tmp_path):
    shop = FlaskShop(tmp_path, "client key")
    shop.headers = {**shop.headers, "Transfer-Encoding": "chunked"}
    assert shop.post(TEXT, is_terminated=False) == ACCEPTED
    assert shop.notes == [b""]


def test_a_consumed_chunked_body_with_a_length_is_an_error(tmp_path, caplog):
    shop = FlaskShop(tmp_path, "client key")
    shop.headers = {**shop.headers, "Transfer-Encoding": "chunked"}
    stream = SERVER_STREAMS["gunicorn"](NOTE)
    assert stream.read(len(NOTE)) == NOTE
    assert shop.post(TEXT, stream=stream, length=len(NOTE)) == (500, None)
    assert "must put the body back" in caplog.text


def test_a_full_disk_is_not_blamed_on_the_client(tmp_path):
    shop = FlaskShop(tmp_path, "key")
    with mock.patch.object(wsgi_input.Spool, "write", side_effect=OSError("No space left on device")):
        assert shop.post(TEXT) == (500, None)
    assert shop.post(TEXT) == ACCEPTED


@WSGI_SHOPS
def test_an_unprotected_request_is_left_to_the_framework(tmp_path, framework):
    shop = framework(tmp_path, None)
    shop.headers = {}
    assert shop.post(FORM, is_dropped=True) == ACCEPTED


@WSGI_SHOPS
def test_a_decoded_body_may_be_shorter_than_its_length(tmp_path, framework):
    shop = framework(tmp_path, "client key")
    shop.headers["Content-Encoding"] = "aes128gcm"
    assert shop.post(TEXT, length=len(NOTE) + 38) == ACCEPTED


@pytest.mark.parametrize("content_type", [TEXT, UPLOAD])
def test_a_django_view_with_a_route_key_may_read_the_input(tmp_path, content_type):
    from onceflight.django import once

    def view(request, order):
        shop.notes.append(request.META["wsgi.input"].read(len(BODIES[content_type])))
        return HttpResponse()

    shop = DjangoShop(tmp_path, "key")
    shop.urls.urlpatterns = [path("orders/<order>", shop.protect(once, view))]
    assert (shop.post(content_type), shop.notes) == (ACCEPTED, [BODIES[content_type]])


def test_a_django_middleware_may_replace_the_body(tmp_path):
    shop = DjangoShop(tmp_path, "client key")
    shop.middleware = [f"{__name__}.shorten_body"]
    assert shop.post(TEXT) == ACCEPTED
    assert shop.notes == [b"tea"]


@pytest.mark.parametrize("middleware", [["replace_input"], ["use_new_context"], ["replace_input", "use_new_context"]])
def test_a_django_middleware_hides_no_dropped_upload(tmp_path, middleware):
    shop = DjangoShop(tmp_path, "key")
    shop.middleware = [f"{__name__}.{name}" for name in middleware]
    assert shop.post(TEXT, is_dropped=True) == INCOMPLETE
    assert shop.post(TEXT) == ACCEPTED
    assert shop.notes == [NOTE]


def test_a_flask_hook_that_replaces_the_input_hides_no_dropped_upload(tmp_path):
    shop = FlaskShop(tmp_path, "key")

    @shop.app.before_request
    def copy_body():
        environ = flask.request.environ
        environ["wsgi.input"] = io.BytesIO(environ["wsgi.input"].read())

    assert shop.post(TEXT, is_dropped=True) == INCOMPLETE
    assert shop.post(TEXT) == ACCEPTED
    assert shop.notes == [NOTE]


@pytest.mark.parametrize("policy", [None, *POLICIES])
def test_djangos_meta_can_be_serialized(tmp_path, policy):
    shop = DjangoShop(tmp_path, policy)
    shop.middleware = [f"{__name__}.serialize_meta"]
    assert shop.post(TEXT) == ACCEPTED


def test_django_keeps_no_stream_after_its_request(tmp_path):
    shop = DjangoShop(tmp_path, None)
    shop.headers = {}
    stream = SERVER_STREAMS["gunicorn"](NOTE)
    reference = weakref.ref(stream)
    assert shop.post(TEXT, stream=stream) == ACCEPTED
    del stream
    gc.collect()
    assert reference() is None


@WSGI_SHOPS
@pytest.mark.parametrize("content_type", BODIES)
def test_a_large_body_is_left_to_the_view_and_fails_at_its_end(tmp_path, monkeypatch, framework, content_type):
    monkeypatch.setattr(wsgi_input, "MAX_BUFFERED_LEN", 10)
    shop = framework(tmp_path, "key")
    # A form without files is always read in advance, because it may be a poll.
    assert shop.post(content_type, is_dropped=True) == (INCOMPLETE if content_type == FORM else (400, None))
    assert shop.post(content_type) == ACCEPTED
    assert shop.notes == [NOTE]


@pytest.mark.parametrize(
    ("framework", "authenticator"),
    [
        (FlaskShop, "onceflight.flask.Idempotency.user"),
        (DjangoShop, "onceflight.django.requests.user_of_rest_framework"),
    ],
)
def test_a_dropped_upload_is_not_authenticated(tmp_path, framework, authenticator):
    with mock.patch(authenticator, return_value=None) as authenticate:
        assert framework(tmp_path, "client key").post(TEXT, is_dropped=True) == INCOMPLETE
    authenticate.assert_not_called()


def test_a_flask_view_that_raises_the_size_limit_reads_no_partial_body(tmp_path):
    shop = FlaskShop(tmp_path, "client key")
    shop.app.config["MAX_CONTENT_LENGTH"] = 10
    assert shop.post(TEXT, is_dropped=True) == (400, None)
    assert shop.post(TEXT) == ACCEPTED
    assert shop.notes == [NOTE]


@pytest.mark.parametrize("policy", ["key", "lock"])
def test_flask_rejects_dropped_json_without_a_length(tmp_path, policy):
    def post(sent):
        headers = {"Content-Type": JSON, "Transfer-Encoding": "chunked"}
        environ = create_environ(shop.path, method="POST", headers=headers)
        environ["wsgi.input"] = Body(ChunkedReader(SimpleNamespace(), IterUnreader([sent])))
        environ["wsgi.input_terminated"] = True
        _, status, _ = run_wsgi_app(shop.app, environ, buffered=True)
        return int(status[:3])

    shop = FlaskShop(tmp_path, policy)
    chunked = b"%x\r\n%s\r\n0\r\n\r\n" % (len(NOTE), NOTE)
    assert [post(chunked[:100]), post(chunked)] == [400, 200]
    assert shop.notes == [NOTE]


class FastApiShop(Shop):
    def __init__(self, folder, policy):
        super().__init__(folder, policy)
        self.app = fastapi.FastAPI()
        self.app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, db=self.url)
        self.incoming = []
        self.unread_at_start = None

        async def view(order: str, request: fastapi.Request):
            self.unread_at_start = len(self.incoming)
            self.notes.append(await request.body())

        self.app.post("/orders/{order}")(self.protect(onceflight.fastapi.once, view))

    def post(self, headers, *, is_dropped=False):
        async def receive():
            return self.incoming.pop(0)

        headers = {**self.headers, **headers, "Host": "shop.example"}
        scope = {"type": "http", "method": "POST", "path": self.path, "query_string": b""}
        scope["headers"] = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
        last_message = {"type": "http.disconnect"} if is_dropped else {"type": "http.request", "body": NOTE[7:]}
        self.incoming = [{"type": "http.request", "body": NOTE[:7], "more_body": True}, last_message]
        send = mock.AsyncMock()
        asyncio.run(self.app(scope, receive, send))
        return send.call_args_list[0].args[0]["status"]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize(
    "headers",
    [{"Content-Length": str(len(NOTE))}, {"Content-Length": str(MAX_COMPARED_LEN + 1)}, {"Content-Type": JSON}],
)
def test_fastapi_rejects_a_dropped_upload(tmp_path, policy, headers):
    shop = FastApiShop(tmp_path, policy)
    assert [shop.post(headers, is_dropped=True), shop.post(headers)] == [400, 200]
    assert shop.notes == [NOTE]


@pytest.mark.parametrize("headers", [{"Content-Length": str(MAX_BUFFERED_LEN + 1)}, {"Content-Type": "audio/ogg"}])
def test_fastapi_leaves_a_large_or_live_upload_to_the_endpoint(tmp_path, headers):
    shop = FastApiShop(tmp_path, "lock")
    assert (shop.post(headers), shop.unread_at_start, shop.notes) == (200, 2, [NOTE])
