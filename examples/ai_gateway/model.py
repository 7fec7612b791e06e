"""A mock model that repeats the prompt word by word, and numbers its responses."""

import asyncio
import itertools
import json
from typing import Any, AsyncIterator, Dict

from fastapi import FastAPI
from fastapi.responses import StreamingResponse

app = FastAPI()
numbers = itertools.count(1)


async def wait_for_next_word() -> None:
    await asyncio.sleep(0.5)


@app.post("/v1/chat/completions")
async def chat(params: Dict[str, Any]) -> StreamingResponse:
    head = {
        "id": f"response-{next(numbers)}",
        "object": "chat.completion.chunk",
        "created": 0,
        "model": params["model"],
    }

    async def words() -> AsyncIterator[str]:
        for word in params["messages"][-1]["content"].split():
            choice = {"index": 0, "delta": {"content": f"{word} "}}
            yield f"data: {json.dumps({**head, 'choices': [choice]})}\n\n"
            await wait_for_next_word()
        yield "data: [DONE]\n\n"

    return StreamingResponse(words(), media_type="text/event-stream")
