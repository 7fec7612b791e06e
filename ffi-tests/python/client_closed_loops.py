"""A request whose event loop is closed ends as if its task had been cancelled."""

import asyncio

import pytest
from client_cases import merging
from httpx_library import httpx, once_httpx
from loop_jobs import job_fixture, run  # noqa: F401

from support import Thread, until_waiting

URL = "http://shop.test/report"


class Service:
    """All requests use one client, because requests to different mocks are not coalesced."""

    def __init__(self, **options):
        coalesce = merging(**options)
        self.table = coalesce.table
        self._mock = httpx.MockTransport(respond)
        self._client = httpx.AsyncClient(transport=once_httpx.AsyncTransport(coalesce, self._mock), timeout=None)

    async def send(self, handler, method="GET"):
        self._mock.handler = handler
        return (await self._client.request(method, URL)).text


async def respond(_):
    return httpx.Response(200, text="done")


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_the_next_job_sends_its_own_request(job, method):
    service = Service()
    job.strand(service.send(job.hang, method))
    assert run(service.send(respond, method)) == "done"
    assert service.table.stats().timeouts == 0


def test_a_waiting_follower_does_not_repeat_a_post(job):
    service = Service()

    def follow():
        with pytest.raises(httpx.ReadError):
            run(service.send(respond, "POST"))

    job.start(service.send(job.hang, "POST"))
    follower = Thread(follow)
    until_waiting(service.table, 1)
    job.loop.close()
    follower.result()


def test_the_next_job_does_not_join_the_old_stream(job):
    async def events():
        yield b"data: first\n\n"
        await job.hang()

    async def stream(_):
        return httpx.Response(200, headers={"content-type": "text/event-stream"}, content=events())

    service = Service()
    job.strand(service.send(stream, "POST"))
    assert run(service.send(respond, "POST")) == "done"


def test_a_refresh_releases_its_key(job):
    service = Service(ttl=0.001, stale_for=3600)

    async def read_until(handler, text):
        while await service.send(handler) != text:
            await asyncio.sleep(0.001)

    run(service.send(respond))
    job.strand(read_until(job.hang, "new"))
    run(read_until(lambda _: httpx.Response(200, text="new"), "new"))
