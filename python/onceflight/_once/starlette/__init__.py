"""The adapter for Starlette and FastAPI.

``endpoint`` claims the key when the framework calls the endpoint, because the endpoint's dependencies are resolved by
then. ``middleware`` settles the key after the response is complete and before the response is sent. The two share one
``exchange`` per request, whose ``incoming`` waits for the body. In FastAPI, ``dependencies`` finds the user and notes
when the endpoint's checks began.
"""
