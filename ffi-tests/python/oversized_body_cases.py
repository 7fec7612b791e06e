"""Tests that `@once` rejects an oversized body without loading it, in Flask and FastAPI."""

import asyncio
import io
import tempfile
import tracemalloc
import uuid

import fastapi
import flask
import httpx
import pytest

import onceflight.fastapi
import onceflight.flask
from onceflight._once import bodies

MIB = 1 << 20
LIMIT = 16 * MIB
OVERSIZED = 8 * LIMIT
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
VIDEO = {"Content-Type": "video/mp4"}
KEY = {"Idempotency-Key": "upload-1"}
FIELD = b"&idempotency_key=upload-1"


def post_to_flask(database, file, headers, *, opens_stream=False):
    app = flask.Flask(__name__)
    onceflight.flask.Idempotency(app, database)

    @app.before_request
    def open_stream():
        if opens_stream:
            assert flask.request.stream is not None

    @app.post("/")
    @onceflight.flask.once(lock="uploads")
    def upload():
        return str(sum(map(len, iter(lambda: flask.request.stream.read(MIB), b""))))

    chunked = {"wsgi.input": file, "wsgi.input_terminated": True, "HTTP_TRANSFER_ENCODING": "chunked"}
    return app.test_client().post("/", headers=headers, environ_overrides=chunked)


def post_to_flask_with_open_stream(database, file, headers):
    return post_to_flask(database, file, headers, opens_stream=True)


def post_to_fastapi(database, file, headers):
    app = fastapi.FastAPI()
    app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, db=database)

    @app.post("/")
    @onceflight.fastapi.once(lock="uploads")
    async def upload(request: fastapi.Request):
        return sum([len(chunk) async for chunk in request.stream()])

    async def chunks():
        while chunk := file.read(MIB):
            yield chunk

    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")
    return asyncio.run(client.post("/", content=chunks(), headers=headers))


@pytest.fixture(params=[post_to_flask, post_to_flask_with_open_stream, post_to_fastapi])
def post(request, tmp_path):
    """Provides a function that posts `length` bytes and then `end`, and checks the memory that this takes."""

    def post(headers, length, end=b""):
        with tempfile.TemporaryFile() as file:
            file.truncate(length)
            file.seek(length)
            file.write(end)
            file.seek(0)
            tracemalloc.start()
            try:
                response = request.param(f"sqlite:///{tmp_path}/once.db", file, headers)
                _, peak = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()
        assert peak < OVERSIZED
        return response

    return post


@pytest.mark.parametrize("content_type", [VIDEO, FORM])
def test_an_oversized_body_with_a_key_is_rejected(post, content_type):
    response = post({**content_type, **KEY}, OVERSIZED)
    assert (response.status_code, response.headers["Onceflight-Problem"]) == (413, "request-too-large")


def test_a_key_at_the_end_of_an_oversized_form_is_found(post):
    assert post(FORM, OVERSIZED, FIELD).status_code == 413


def test_an_oversized_form_without_a_key_reaches_its_view(post):
    assert post(FORM, OVERSIZED).text == str(OVERSIZED)


def test_the_limit_is_exact(post):
    assert post({**VIDEO, **KEY}, LIMIT + 1).status_code == 413
    assert post({**VIDEO, **KEY}, LIMIT).text == str(LIMIT)


@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.parametrize(
    "hook",
    [lambda: None, lambda: flask.request.form.get("csrf_token"), lambda: flask.request.get_data() and None],
    ids=["unread", "parsed", "cached"],
)
def test_flask_accepts_a_body_of_exactly_its_own_limit(tmp_path, hook, is_chunked):
    limit = 1000
    app = flask.Flask(__name__)
    app.config["MAX_CONTENT_LENGTH"] = limit
    onceflight.flask.Idempotency(app, f"sqlite:///{tmp_path}/once.db")
    app.before_request(hook)

    @app.post("/")
    @onceflight.flask.once(lock="uploads")
    def upload():
        return next(iter(flask.request.form), None) or flask.request.get_data()

    def post(length, content_type):
        headers = {**content_type, "Idempotency-Key": str(uuid.uuid4())}
        server = {"wsgi.input_terminated": True, **({"HTTP_TRANSFER_ENCODING": "chunked"} if is_chunked else {})}
        return app.test_client().post("/", data="x" * length, headers=headers, environ_overrides=server)

    for content_type in VIDEO, FORM:
        assert post(limit, content_type).text == "x" * limit
        assert post(limit + 1, content_type).status_code == 413


def test_a_key_is_found_at_every_offset(monkeypatch):
    monkeypatch.setattr(bodies, "MAX_PAYLOAD_LEN", 128)
    monkeypatch.setattr(bodies, "CHUNK_SIZE", 32)
    for offset in range(300):
        for rest in b"", b"&note=" + b"x" * 200:
            body = bodies.from_file(io.BytesIO(b"x" * offset + FIELD + rest), FORM["Content-Type"])
            assert body.fields == {"idempotency_key": "upload-1"}, offset
