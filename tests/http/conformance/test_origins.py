"""Headers for pages of other origins (CORS), and for a onceflight proxy in front of the server."""

from case import Answer, Case
from differences import Difference
from origin import PAGES

ALLOWED = "access-control-allow-origin"


class Origins(Case):
    def by(self, page, **more):
        return self.post(headers=[("Origin", page)], **more)

    def test_a_page_reads_replays_and_refusals_whoever_asked_first(self):
        self.assertEqual(self.by(PAGES[0]).header(ALLOWED), PAGES[0])
        for page in reversed(PAGES):
            replay, refusal = self.by(page), self.by(page, body=b"another payload")
            self.told(replay, replayed=True)
            self.problem(refusal, 422, "key-reused")
            # The stored header is valid for the page that sent the first request.
            for reply, is_stored in (replay, page == PAGES[0]), (refusal, False):
                expected = [] if self.differs(Difference.NO_CORS) and not is_stored else [page.encode()]
                self.assertEqual([value for name, value in reply.fields if name == ALLOWED.encode()], expected)
        self.executed(1)

    def test_a_replay_has_no_grant_of_another_page(self):
        self.by(PAGES[0])
        replay = self.by("https://stranger.example")
        self.told(replay, replayed=True)
        self.assertEqual(replay.header(ALLOWED), "")
        self.executed(1)


class Proxies(Case):
    def test_clients_never_see_the_keep_header(self):
        self.origin.answers(self.path, Answer(headers=[(b"onceflight-keep", b"yes")]))
        for reply in self.send("GET"), self.send("PUT"), self.post(), self.post():
            self.assertEqual(reply.header("onceflight-keep"), "")

    def test_a_proxy_in_front_hears_what_became_of_the_key(self):
        server = self.server(at_most_once=True)

        def told(path, **more):
            return self.post(path, headers=[("Onceflight-Attempt", "1")], at=server, **more).header("onceflight-keep")

        for status, headers, heard in [
            (402, [], "no"),
            (500, [], "no"),  # this server blocks the key
            (402, [(b"onceflight-keep", b"90s")], "90000ms"),
            (201, [], "yes"),
        ]:
            path = f"{self.path}/{status}/{heard}"
            self.origin.answers(path, Answer(status, headers))
            self.assertEqual(told(path), heard, status)
        self.assertEqual([told(path), told(path, body=b"another payload")], ["no", "no"])
