#!/usr/bin/env python3
"""Tests the admin page in headless Chromium: page.py target/debug/onceflight"""

import http.client
import http.server
import subprocess
import sys
import tempfile
import threading


class Backend(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.send_response(201)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def main():
    backend = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Backend)
    threading.Thread(target=backend.serve_forever, daemon=True).start()
    flags = [
        "--backend",
        f"http://127.0.0.1:{backend.server_port}",
        "--listen",
        "127.0.0.1:0",
        "--admin",
        "127.0.0.1:0",
        "--store",
        "memory:",
    ]
    proxy = subprocess.Popen([sys.argv[1], "proxy", *flags], stdout=subprocess.PIPE, text=True)
    try:
        address, admin = (proxy.stdout.readline().split()[-1] for _ in range(2))
        for _ in range(3):
            client = http.client.HTTPConnection(address)
            # If the page treated this path as HTML, its first part would become a tag.
            client.request("POST", '/&lt;b&gt;"x"', headers={"Idempotency-Key": "1"})
            assert client.getresponse().status == 201
        with tempfile.TemporaryDirectory() as profile:
            # The sandbox needs a user that isn't root, and test machines have none.
            browser = ["chromium", "--headless", "--no-sandbox", "--disable-gpu", f"--user-data-dir={profile}"]
            # The browser must not connect to other hosts.
            browser += ["--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
            shown = subprocess.run(
                [*browser, "--virtual-time-budget=3000", "--dump-dom", f"http://{admin}/"],
                capture_output=True,
                text=True,
                timeout=120,
                check=True,
            ).stdout
    finally:
        proxy.terminate()
        proxy.wait()
    for part in [
        "<dt>led</dt><dd>1</dd>",
        "<dt>replayed</dt><dd>2</dd>",
        "<dt>deduplicated</dt><dd>67 %</dd>",
        "<td>POST /&amp;lt;b&amp;gt;%22x%22</td><td>2</td>",
    ]:
        assert part in shown, f"no {part} in\n{shown}"
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
