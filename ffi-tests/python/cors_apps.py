"""Flask and Starlette applications that accept orders from two other origins, for test_cors.py.

The program prints whether each origin can read a rejection, the first response and replays, and whether its preflight
request allows it to send a key.
"""

import asyncio
import sys

import support  # noqa: F401 # This puts the package on the path.

PAGE, SECOND, OTHER = "https://shop.example", "https://shop.example.org", "https://other.example"
REQUESTED_HEADERS = "content-type,idempotency-key,x-idempotency-key"


def flask():
    from flask import Flask
    from flask_cors import CORS

    from onceflight import wsgi

    app = Flask("shop")
    CORS(app, origins=[PAGE, SECOND], allow_headers=["Content-Type"])
    app.post("/orders")(lambda: ("ordered", 201))
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, "memory:")
    client = app.test_client()

    def send(method, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        response = client.open("/orders", method=method, headers=headers, json={})
        return response.status_code, response.headers

    return send


def starlette():
    import httpx
    from starlette.applications import Starlette
    from starlette.middleware.cors import CORSMiddleware
    from starlette.responses import PlainTextResponse
    from starlette.routing import Route

    from onceflight import asgi

    async def order(request):
        return PlainTextResponse("ordered", 201)

    app = Starlette(routes=[Route("/orders", order, methods=["POST"])])
    app.add_middleware(CORSMiddleware, allow_origins=[PAGE, SECOND], allow_methods=["POST"])
    served = asgi.Idempotency(app, "memory:")

    def send(method, **headers):
        async def request():
            transport = httpx.ASGITransport(served)
            async with httpx.AsyncClient(transport=transport, base_url="https://api.shop.example") as client:
                sent = {name.replace("_", "-"): value for name, value in headers.items()}
                return await client.request(method, "/orders", headers=sent, json={})

        response = asyncio.run(request())
        return response.status_code, response.headers

    return send


def main():
    for make in (flask, starlette):
        send = make()  # Each framework starts with a new server.
        print(make.__name__)
        for origin, key in [(PAGE, ""), (PAGE, "1"), (PAGE, "1"), (SECOND, "1"), (OTHER, "1"), (OTHER, "")]:
            status, received = send("POST", Origin=origin, X_Idempotency_Key=key, Sec_Fetch_Site="cross-site")
            print(status, received.get("Idempotent-Replayed", "first"), received.get("Access-Control-Allow-Origin"))
        for origin in (PAGE, OTHER):
            preflight = {"Access_Control_Request_Method": "POST", "Access_Control_Request_Headers": REQUESTED_HEADERS}
            status, received = send("OPTIONS", Origin=origin, **preflight)
            allowed = {name.strip().lower() for name in received.get("Access-Control-Allow-Headers", "").split(",")}
            print("may" if status < 300 and allowed.issuperset(REQUESTED_HEADERS.split(",")) else "may not")


if __name__ == "__main__":
    sys.exit(main())
