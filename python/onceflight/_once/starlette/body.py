"""The body of a request of Starlette's. The endpoint still gets to parse it in its own way."""

from __future__ import annotations

from functools import partial
from typing import IO

from starlette.concurrency import run_in_threadpool
from starlette.datastructures import FormData, UploadFile
from starlette.exceptions import HTTPException
from starlette.formparsers import MultiPartException
from starlette.requests import Request

from ..._asgi_response import Message, Receive
from .. import bodies
from ..bodies import Body
from ..forms import FORM, PIECE, is_form


async def body_of(request: Request) -> Body:
    try:
        return await _read(request)
    except HTTPException as error:  # as of a limit. It is the endpoint's to meet, if that reads the body
        request._receive = partial(_raise, error)
        return bodies.of_length(request.headers.get("content-length"))


async def _raise(error: Exception) -> Message:
    raise error


async def _read(request: Request) -> Body:
    content_type = request.headers.get("content-type", "")
    form = getattr(request, "_form", None)
    if form is not None and is_form(content_type):
        return await run_in_threadpool(_of_form, form)
    if request._stream_consumed and not hasattr(request, "_body"):  # by a dependency
        return bodies.of_length(request.headers.get("content-length"))
    if not is_form(content_type):
        return bodies.of_bytes(await request.body(), content_type)
    if content_type.lower().startswith(FORM):
        await request.body()
    file = bodies.spool()
    async for piece in request.stream():
        file.write(piece)
    rest = request.receive
    request._receive, request._stream_consumed = _again(file, rest), False
    try:
        form = await _parse(Request(request.scope, _again(file, rest)))
    except (HTTPException, MultiPartException, AssertionError):  # the last one: nothing is installed that parses it
        if hasattr(request, "_body"):
            return bodies.of_bytes(await request.body(), content_type)
        return bodies.of_length(request.headers.get("content-length"))
    try:
        return await run_in_threadpool(_of_form, form)
    finally:
        await form.close()


async def _parse(copy: Request) -> FormData:
    try:
        parsed = copy.form(max_part_size=bodies.LONGEST_FIELD)
    except TypeError:  # an older Starlette has no such limit
        parsed = copy.form()
    return await parsed


def _again(file: IO[bytes], rest: Receive) -> Receive:
    """Gives the file from its start, and then what the server says."""
    place, is_over = 0, False

    async def receive() -> Message:
        nonlocal place, is_over
        if is_over:
            return await rest()
        file.seek(place)
        piece = file.read(PIECE)
        place, is_over = place + len(piece), not piece
        return {"type": "http.request", "body": piece, "more_body": not is_over}

    return receive


def _of_form(form: FormData) -> Body:
    items = form.multi_items()
    fields = [(name, value) for name, value in items if isinstance(value, str)]
    files = [(name, value.filename or "", value.file) for name, value in items if isinstance(value, UploadFile)]
    return bodies.of_form(fields, files)
