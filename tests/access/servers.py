"""Starts every kind of server from one build. README.md describes them."""

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

PROXY_FLAGS = {
    "proxy": [],
    "proxy-cookie": ["--caller-cookie", "sid"],
    "proxy-account": ["--scope-header", "X-Account"],
}
GROUPS = {
    "all middleware": ["wsgi", "wsgi-account", "asgi", "asgi-user", "c", "tower"],
    "all frameworks": ["django", "flask", "fastapi"],
    "all proxies": list(PROXY_FLAGS),
}
BUILD = "cargo build -p onceflight -p onceflight-c --all-features --lib --bins --example http_target"


@contextmanager
def running_servers(checkout, build, folder):
    """Provides each server's address. `build` has the checkout's programs, and `folder` has the stores."""
    library = build / "libonceflight.so"
    proxy = build / "onceflight"
    tower = build / "examples/http_target"
    for file in library, proxy, tower:
        assert file.exists(), f"{file} is missing: run `{BUILD}` in {checkout}"
    environment = {**os.environ, "PYTHONPATH": str(checkout / "python"), "ONCEFLIGHT_LIBRARY": str(library)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # Each run would otherwise compile the frameworks again.

    with ExitStack() as stack:

        def start(*command, **variables):
            """Returns the addresses in the first line that the program prints."""
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            process = stack.enter_context(subprocess.Popen(command, env=environment | variables, text=True, **pipes))
            stack.callback(process.kill)
            addresses = re.findall(r"127\.0\.0\.1:\d+", process.stdout.readline())
            assert addresses, f"{command} should print its address"
            return addresses

        wsgi, asgi = start(sys.executable, Path(__file__).with_name("shops.py"), folder)
        servers = dict.fromkeys(["wsgi", "wsgi-account", "django", "flask"], wsgi)
        servers |= dict.fromkeys(["asgi", "asgi-user", "fastapi"], asgi)

        backend = f"http://{wsgi}"
        options = json.dumps({"origin": backend, "store": f"sqlite:{folder}/middleware.db"})
        (servers["c"],) = start(sys.executable, checkout / "ffi-tests/python/capi_target.py", ONCEFLIGHT_TARGET=options)
        (servers["tower"],) = start(tower, ONCEFLIGHT_TARGET=options, ONCEFLIGHT_TARGET_LAYER="1")
        for name, flags in PROXY_FLAGS.items():
            common_flags = ["--listen", "127.0.0.1:0", "--backend", backend, "--store", f"sqlite:{folder}/{name}.db"]
            servers[name] = start(proxy, "proxy", *common_flags, *flags)[0]
        yield servers
