"""Fetches $API_URL twice with the token $API_TOKEN, and sends one request."""

import asyncio
import os

import aiohttp

from onceflight import Table, dedupe


@dedupe(Table(), key=lambda session, url, token: (url, token))
async def fetch(session: aiohttp.ClientSession, url: str, token: str) -> str:
    async with session.get(url, headers={"Authorization": f"Bearer {token}"}, raise_for_status=True) as response:
        text: str = await response.text()
        return text


async def main(url: str, token: str) -> None:
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=30)) as session:
        print(*await asyncio.gather(fetch(session, url, token), fetch(session, url, token)))


asyncio.run(main(os.environ["API_URL"], os.environ["API_TOKEN"]))
