"""Fields that may differ between a request and its retry."""

import json

from case import Answer, Case, needs

FORM = ("Content-Type", "application/x-www-form-urlencoded")
JSON = ("Content-Type", "application/json")
TOKENS = [
    "csrf_test_name",
    "gorilla.csrf.Token",
    "_xsrf",
    "jakarta.faces.ViewState",
    "__VIEWSTATE",
    "form_build_id",
    "cf-turnstile-response",
    "g-recaptcha-response",
    "h-captcha-response",
]


class Payloads(Case):
    def form(self, text, **more):
        return self.post(body=text.encode(), headers=[FORM], **more)

    def json(self, value, **more):
        return self.post(body=json.dumps(value).encode(), headers=[JSON], **more)

    def test_tokens_of_a_form_dont_count(self):
        first = self.form("tea=3")
        for token in TOKENS:
            self.replays(self.form(f"tea=3&{token}=7Yq1"), first)
        self.problem(self.form("tea=3&stripeToken=7Yq1"), 422, "key-reused")
        self.executed(1)

    def test_server_can_ignore_more_fields(self):
        server = self.server(ignore_fields=["sent_at"])
        first = self.json({"tea": 3, "sent_at": 1}, at=server)
        self.replays(self.json({"sent_at": {"hour": 2}, "tea": 3}, at=server), first)
        self.problem(self.json({"tea": 4, "sent_at": 1}, at=server), 422, "key-reused")
        self.key += "-form"
        first = self.form("tea=3&sent_at=1", at=server)
        self.replays(self.form("sent_at=2&tea=3", at=server), first)
        self.executed(2)

    @needs("shared")
    def test_record_is_found_after_a_field_becomes_ignored(self):
        """This happens after an upgrade that ignores more fields."""
        first = self.form("tea=3&sent_at=1")
        self.replays(self.form("tea=3&sent_at=1", at=self.server(ignore_fields=["sent_at"])), first)
        self.executed(1)

    def test_a_persisted_query_is_the_same_with_and_without_its_text(self):
        hashed = {"variables": {"query": "tea"}, "extensions": {"persistedQuery": {"sha256Hash": "4f2c81"}}}
        asks = Answer(200, body=b'{"errors": [{"message": "PersistedQueryNotFound"}]}')
        self.origin.answers(self.path, asks, Answer(200, body=b'{"data": {"order": 7}}'))
        self.told(self.json(hashed), 200)
        first = self.json({**hashed, "query": "mutation ($query: String) { order(by: $query) }"})
        self.replays(self.json(hashed), first)
        self.problem(self.json({**hashed, "variables": {"query": "coffee"}}), 422, "key-reused")
        self.executed(2)
