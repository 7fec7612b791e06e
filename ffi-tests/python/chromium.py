"""Drives a headless Chromium through the DevTools protocol over two pipes."""

import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time

from support import PATIENCE, until

PROGRAM = shutil.which("chromium")


class Browser:
    """One browser window with its own profile, which represents one person."""

    def __init__(self):
        self.profile = tempfile.mkdtemp()
        to_read, self.to_write = os.pipe()
        self.from_browser, to_test = os.pipe()
        command = [
            PROGRAM, "--headless", "--no-sandbox", "--disable-gpu", f"--user-data-dir={self.profile}",
            "--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            "--remote-debugging-pipe",
        ]  # fmt: skip
        # The browser reads from descriptor 3 and writes to 4.
        script = f'exec "$@" 3<&{to_read} 4>&{to_test}'
        self.process = subprocess.Popen(
            ["bash", "-c", script, "bash", *command], pass_fds=(to_read, to_test), stderr=subprocess.DEVNULL
        )
        os.close(to_read)
        os.close(to_test)
        self.replies = os.fdopen(self.from_browser, "rb")
        self.numbers, self.session, self.buffer = itertools.count(1), None, b""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]

    def call(self, method, **parameters):
        number = next(self.numbers)
        message = {"id": number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.to_write, json.dumps(message).encode() + b"\0")
        while True:
            text = bytearray()
            while (byte := self.replies.read(1)) != b"\0":
                if not byte:
                    raise AssertionError("the browser has ended")
                text += byte
            reply = json.loads(text)
            if reply.get("id") == number:
                if "error" in reply:
                    raise RuntimeError(reply["error"]["message"])
                return reply["result"]

    def run(self, script):
        """Evaluates JavaScript on the page, and returns its value."""
        result = self.call(
            "Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True, userGesture=True
        )
        if "exceptionDetails" in result:
            raise AssertionError(result["exceptionDetails"])
        return result["result"].get("value")

    def text(self):
        try:
            return self.run("document.readyState == 'complete' ? document.body.innerText : ''") or ""
        except RuntimeError:  # The page is navigating.
            return ""

    def until(self, text):
        """Waits until the page contains this text."""
        deadline = time.monotonic() + PATIENCE
        while text not in (seen := self.text()):
            if time.monotonic() > deadline:
                raise AssertionError(f"no {text!r} in: {seen}")
            time.sleep(0.05)
        return seen

    def open(self, url, text):
        self.call("Page.navigate", url=url)
        return self.until(text)

    def fill(self, **fields):
        for name, value in fields.items():
            self.run(f"document.querySelector('[name={name}]').value = {json.dumps(value)}")

    def click(self, times=1):
        """Clicks the form's button, with no delay between clicks."""
        self.run(f"for (let i = 0; i < {times}; i++) document.querySelector('form button').click()")

    def back(self):
        """Goes back by one entry of the history, and returns the text of that page."""
        self.run("document.body.replaceChildren(); history.back()")
        until(self.text, "the previous page")
        return self.text()

    def close(self):
        self.process.kill()
        self.process.wait()
        self.replies.close()
        os.close(self.to_write)
        shutil.rmtree(self.profile, ignore_errors=True)
