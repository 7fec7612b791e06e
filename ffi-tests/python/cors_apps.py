"""Flask and Starlette shops that accept orders from two other origins. Prints whether each origin may send a
key, and whether it can read a rejection, the first response and replays."""

import asyncio
import sys

import support  # noqa: F401 # finds the package

PAGE, SECOND, OTHER = "https://shop.example", "https://shop.example.org", "https://other.example"
ASKED = "content-type,idempotency-key,x-idempotency-key"


def flask():
    from flask import Flask
    from flask_cors import CORS

    from onceflight import wsgi

    app = Flask("shop")
    CORS(app, origins=[PAGE, SECOND], allow_headers=["Content-Type"])
    app.post("/orders")(lambda: ("ordered", 201))
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, "memory:")
    client = app.test_client()

    def ask(method, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = client.open("/orders", method=method, headers=headers, json={})
        return answer.status_code, answer.headers

    return ask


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

    def ask(method, **headers):
        async def asked():
            transport = httpx.ASGITransport(served)
            async with httpx.AsyncClient(transport=transport, base_url="https://api.shop.example") as client:
                told = {name.replace("_", "-"): value for name, value in headers.items()}
                return await client.request(method, "/orders", headers=told, json={})

        answer = asyncio.run(asked())
        return answer.status_code, answer.headers

    return ask


def main():
    for make in (flask, starlette):
        ask = make()  # a server that hasn't been asked anything yet
        print(make.__name__)
        for origin, key in [(PAGE, ""), (PAGE, "1"), (PAGE, "1"), (SECOND, "1"), (OTHER, "1"), (OTHER, "")]:
            status, told = ask("POST", Origin=origin, X_Idempotency_Key=key, Sec_Fetch_Site="cross-site")
            print(status, told.get("Idempotent-Replayed", "first"), told.get("Access-Control-Allow-Origin"))
        for origin in (PAGE, OTHER):
            question = {"Access_Control_Request_Method": "POST", "Access_Control_Request_Headers": ASKED}
            status, told = ask("OPTIONS", Origin=origin, **question)
            allowed = {name.strip().lower() for name in told.get("Access-Control-Allow-Headers", "").split(",")}
            print("may" if status < 300 and allowed.issuperset(ASKED.split(",")) else "may not")


if __name__ == "__main__":
    sys.exit(main())
