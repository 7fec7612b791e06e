"""Streams one model response to all clients that send the same request. It uses OpenAI's protocol on both sides.

uvicorn model:app --port 8001
OPENAI_BASE_URL=http://127.0.0.1:8001/v1 OPENAI_API_KEY=none uvicorn gateway:app
"""

from typing import Any, AsyncIterator, Dict

from fastapi import FastAPI, HTTPException
from fastapi.responses import StreamingResponse
from openai import APIError, AsyncOpenAI

from onceflight import Table, dedupe

app = FastAPI()
model = AsyncOpenAI()
table = Table(completed_ttl=60)  # A response runs to completion, and is then cached for a minute.


@dedupe(table, key=lambda params: params)
async def completion_events(params: Dict[str, Any]) -> AsyncIterator[str]:
    async with await model.chat.completions.create(**params) as chunks:
        async for chunk in chunks:
            yield f"data: {chunk.model_dump_json(exclude_unset=True)}\n\n"
    yield "data: [DONE]\n\n"


@app.post("/v1/chat/completions")
async def chat(params: Dict[str, Any]) -> StreamingResponse:
    if not params.get("stream"):
        raise HTTPException(400, 'this gateway only streams: send "stream": true')
    events = completion_events(params)
    try:
        first = await events.__anext__()  # An error must surface before the status is sent.
    except APIError as error:
        raise HTTPException(502, error.message) from error

    async def all_events() -> AsyncIterator[str]:
        yield first
        async for event in events:
            yield event

    return StreamingResponse(all_events(), media_type="text/event-stream")
