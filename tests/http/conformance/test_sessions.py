"""A request changes its caller's session, and is then sent again.

The origin's ``x-session`` header names the change. A framework applies it to its own session, and discards the origin's
cookies. Every other server passes those cookies on.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator

from case import Answer, Case
from differences import Difference

from client import Reply

Cookies = dict[str, str]

SET_COOKIES = {
    "visit": ["sid={random}; Path=/"],
    "form": ["sid={random}; Path=/"],  # A framework also renders the hidden field, which gives the guest an ID.
    "login": ["sid={random}; Path=/", "customer={random}; Path=/"],
    "logout": ["sid=; Path=/; Max-Age=0", "customer=; Path=/; Max-Age=0"],
}


def answer_that(change: str) -> Answer:
    cookies = [(b"set-cookie", line.format(random=uuid.uuid4().hex).encode()) for line in SET_COOKIES[change]]
    return Answer(headers=[(b"x-session", change.encode()), *cookies])


def headers_with(cookies: Cookies) -> list[tuple[str, str]]:
    return [("Cookie", "; ".join(f"{name}={value}" for name, value in cookies.items()))] if cookies else []


def cookies_after(reply: Reply, cookies: Cookies) -> Cookies:
    updated = dict(cookies)
    for line in (value.decode() for name, value in reply.fields if name == b"set-cookie"):
        name, _, value = line.partition(";")[0].partition("=")
        updated[name] = value
        if "max-age=0" in line.lower() or " 1970 " in line:
            del updated[name]
    return updated


class Sessions(Case):
    def browse(self, change: str, cookies: Cookies) -> Cookies:
        """Changes the session in a request without a key."""
        path = f"/pages/{uuid.uuid4().hex}"
        self.origin.answers(path, answer_that(change))
        reply = self.send("GET", path, headers=headers_with(cookies))
        self.told(reply)
        return cookies_after(reply, cookies)

    def each_caller(self, *beginnings: str) -> Iterator[Cookies]:
        """Yields the cookies of a new session for each way to begin it, and for each kind of key."""
        for beginning in beginnings:
            for self.key in uuid.uuid4().hex[:12], str(uuid.uuid4()):
                self.path = f"/orders/{uuid.uuid4().hex}"
                cookies = self.browse(beginning, {})
                self.assertTrue(cookies)
                yield cookies

    def order(self, cookies: Cookies) -> Reply:
        reply: Reply = self.post(headers=headers_with(cookies))
        return reply

    def order_that(self, change: str, cookies: Cookies) -> Cookies:
        self.origin.answers(self.path, answer_that(change), Answer())
        reply = self.order(cookies)
        self.told(reply, body=b"execution 1")
        return cookies_after(reply, cookies)

    def retry_in_ended_session(self, cookies: Cookies) -> None:
        reply = self.order(cookies)
        if self.differs(Difference.DELETES_SESSIONS):
            self.problem(reply, 409, "carried-out")
            # The client must keep its cookie, or the next retry would come from a stranger.
            self.problem(self.order(cookies_after(reply, cookies)), 409, "carried-out")
        else:
            self.told(reply, replayed=True, body=b"execution 1")
        self.executed(1)

    def strangers_get_nothing(self, *others: Cookies) -> None:
        """An ordinary key belongs to its caller, so a stranger's request may be executed as another order."""
        for cookies in *others, {}, self.browse("visit", {}), self.browse("form", {}):
            reply = self.order(cookies)
            self.assertNotEqual(reply.body, b"execution 1", cookies)
            if self.has_unique_key or reply.status != 201:
                self.problem(reply, 409, "carried-out")
        if self.has_unique_key:
            self.executed(1)

    def test_an_unchanged_session_gets_its_replay(self) -> None:
        for cookies in self.each_caller("visit", "form", "login"):
            self.told(self.order(cookies))
            self.strangers_get_nothing()
            self.told(self.order(cookies), replayed=True, body=b"execution 1")

    def test_a_guest_logs_in(self) -> None:
        for cookies in self.each_caller("visit", "form"):
            logged_in = self.order_that("login", cookies)
            self.retry_in_ended_session(cookies)
            if self.has_unique_key:
                self.assertIn(self.order(logged_in).status, (201, 409))
                self.executed(1)
            self.strangers_get_nothing()

    def test_a_guest_or_user_logs_out(self) -> None:
        for cookies in self.each_caller("visit", "form", "login"):
            logged_out = self.order_that("logout", cookies)
            self.retry_in_ended_session(cookies)
            self.strangers_get_nothing(logged_out)

    def test_a_guest_loses_the_session_before_the_retry(self) -> None:
        for cookies in self.each_caller("visit", "form"):
            self.told(self.order(cookies))
            self.browse("logout", cookies)
            self.retry_in_ended_session(cookies)
            self.strangers_get_nothing()

    def test_a_guest_retries_with_the_session_that_the_response_left(self) -> None:
        for cookies in self.each_caller("visit", "form"):
            reply = self.order(self.order_that("visit", cookies))
            self.executed(1)
            if self.differs(Difference.ORIGINAL_COOKIES_ONLY) and self.has_unique_key:
                self.problem(reply, 409, "carried-out")
            else:
                self.told(reply, replayed=True, body=b"execution 1")

    def test_the_response_has_the_guests_first_form(self) -> None:
        for cookies in self.each_caller("visit"):
            self.order_that("form", cookies)
            self.retry_in_ended_session(cookies)

    def test_an_ended_session_can_place_a_new_order(self) -> None:
        for cookies in self.each_caller("visit"):
            self.browse("logout", cookies)
            self.told(self.order(cookies))
            self.told(self.order(cookies), replayed=True, body=b"execution 1")
