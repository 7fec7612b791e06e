"""The adapter for Starlette and FastAPI.

| file | |
|-|-|
| ``endpoint`` | ``@once`` begins the work where the framework calls the endpoint: its dependencies are there |
| ``lookup`` | in FastAPI, replays a response before the endpoint's own dependencies run |
| ``requests`` | reads the caller, the payload and the key |
| ``middleware`` | ends the work where the response is whole, and before any of it is sent |
| ``exchange`` | what ``endpoint`` and ``middleware`` share of one request |
"""
