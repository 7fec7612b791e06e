"""The adapter for Starlette and FastAPI.

| file | |
|-|-|
| ``endpoint`` | the decorator and the middleware |
| ``exchange`` | one request, from its claim to its answer, as messages of ASGI |
| ``body`` | its payload |
"""
