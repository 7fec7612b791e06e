"""A browser whose request is rejected gets an HTML page instead of the problem document."""

from case import Case
from differences import Difference

BROWSER = ("Accept", "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8")


class Pages(Case):
    def page(self, reply, status, *says):
        """Asserts that the reply is an HTML page with this text."""
        self.assertEqual((reply.status, reply.header("content-type")), (status, "text/html; charset=utf-8"), reply)
        text = reply.body.decode()
        self.assertIn("<h1>", text)
        for part in says:
            self.assertIn(part, text)

    def test_a_browser_gets_a_page(self):
        keyless = self.send("POST", f"{self.path}/keyless", headers=[BROWSER])
        if self.differs(Difference.KEY_IS_OPTIONAL):
            self.told(keyless)
        else:
            self.page(keyless, 400, "You haven’t been charged.")
        self.page(self.post(header=b"a b", headers=[BROWSER]), 400, "You haven’t been charged.")
        first = self.post(headers=[BROWSER])
        self.told(first)
        self.page(self.post(body=b"999", headers=[BROWSER]), 422, "This form was sent before")
        self.replays(self.post(headers=[BROWSER]), first)
        self.executed(1)

    def test_browser_gets_a_page_while_in_progress(self):
        server = self.server(wait_ms=20)
        with self.origin.holding(self.path):
            first = self.later(self.post, at=server)
            self.origin.wait_for(self.path, 1)
            reply = self.post(at=server, headers=[BROWSER])
            self.page(reply, 409, "won’t charge you twice")
            self.passes(reply)
        self.told(first.result())

    def test_programs_get_the_document(self):
        for accept in ["*/*", "application/json, text/plain, */*", "application/problem+json, text/html;q=0.9"]:
            self.problem(self.post(header=b"a b", headers=[("Accept", accept)]), 400, "key-invalid")
