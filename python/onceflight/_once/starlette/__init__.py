"""The adapter for Starlette and FastAPI.

``endpoint`` claims the key when the framework calls the endpoint, because its dependencies are resolved by then.
``middleware`` settles the key once the response is complete and before it is sent. The two share one ``exchange`` per
request. In FastAPI, ``lookup`` replays a response before the endpoint's own dependencies run.
"""
