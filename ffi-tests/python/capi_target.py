"""A minimal WSGI server for tests/http/conformance that uses the C ABI exactly as its header describes."""

import contextlib
import json
from ctypes import addressof, byref, c_size_t, c_uint64, c_void_p, sizeof

import wsgi_target

from onceflight.errors import Stale

import capi
from capi import api

config = wsgi_target.options()
forward = wsgi_target.Forward(config["origin"])
AT_MOST_ONCE = 32
INCOMPLETE = 400
NOT_KEPT = c_size_t(-1).value
SCOPE_LEN = 32
USUAL = 0
OPTIONAL = 2
KEEPS = {"response": 4, "nothing": 5, "maybe": 6}
TABLE_OPTIONS = {
    "at_most_once": "at_most_once",
    "hold": "on_lease_expired",
    "max_in_flight": "max_in_flight",
    "max_response": "max_response_len",
    "store_timeout_ms": "store_timeout_ms",
}
WAIT_MS = config.get("wait_ms", 0 if config.get("created_then_ok") else 30_000)


class Execution:
    """The handler's view of its lead."""

    def __init__(self, lead, name):
        details = capi.LeadInfo(sizeof(capi.LeadInfo))
        assert api.lead_details(table, lead, byref(details)) == capi.OK
        self.lead = lead
        self.key = bytes(name.name)[SCOPE_LEN : SCOPE_LEN + name.client_key_len]
        self.attempt = details.attempt
        self.fence = details.fence
        self.checkpoint = capi.read(details.checkpoint)[1] if details.checkpoint else None
        api.response_free(details.checkpoint)

    def set_checkpoint(self, data):
        code = api.checkpoint(table, self.lead, data, len(data))
        if code == capi.E_STALE:
            raise Stale("another request has taken over")
        assert code == capi.OK


def open_table():
    options, table = c_void_p(api.options_new()), c_void_p()
    api.options_set_completed_ttl_ms(options, config.get("ttl_ms", capi.FOREVER))
    for option in TABLE_OPTIONS.keys() & config.keys():
        assert getattr(api, f"options_set_{TABLE_OPTIONS[option]}")(options, int(config[option])) == capi.OK
    if config.get("repeats"):
        assert api.options_set_at_most_once(options, 0) == capi.OK
    if "lease_ms" in config:
        api.options_set_lease_ms(options, config["lease_ms"] or capi.FOREVER)
    assert api.table_open(config["store"].encode(), options, byref(table)) == capi.OK
    return table


def make_rules():
    texts = {name: "\n".join(config.get(name, ())).encode() for name in ("ignore_fields", "strip")}
    texts["docs"] = config.get("docs", "").encode() or None
    options = capi.HttpOptions(sizeof(capi.HttpOptions), **texts)
    options.max_request = config.get("max_request", capi.DEFAULT)
    options.retry_after_ms = config.get("retry_after_ms", capi.DEFAULT)
    options.strict_keys = config.get("strict", False)
    if config.get("created_then_ok"):
        options.first_status = 201
        options.repeated_status = 200
    rules = c_void_p()
    assert api.http_new(byref(options), byref(rules)) == capi.OK
    return rules


table, rules = open_table(), make_rules()


def describe(environ, body):
    keys = dict.fromkeys(
        environ[name] for name in ("HTTP_IDEMPOTENCY_KEY", "HTTP_X_IDEMPOTENCY_KEY") if name in environ
    )
    texts = {
        "key": ",".join(keys) if keys else None,
        "principal": environ.get("HTTP_AUTHORIZATION"),
        "path": environ["PATH_INFO"],
        "query": environ["QUERY_STRING"] or None,
        "content_type": environ["CONTENT_TYPE"],
        "payload": body.decode("latin-1"),
        "headers": "".join(f"{name}: {value}\r\n" for name, value in dict(wsgi_target.headers(environ)).items()),
        "host": environ.get("HTTP_HOST", ""),
        **{name: environ.get(f"HTTP_{name.upper()}") for name in ("cookie", "accept", "origin")},
    }
    if "payload_field" in config:
        texts["payload"] = json.dumps(json.loads(body)[config["payload_field"]])
    method = environ["REQUEST_METHOD"].encode()
    fields = {name: text.encode("latin-1") for name, text in texts.items() if text is not None}
    request = capi.HttpRequest(sizeof(capi.HttpRequest), method, body_len=len(body))
    request.scheme, request.path_is_decoded, request.is_from_proxy = b"http", 1, "HTTP_ONCEFLIGHT_ATTEMPT" in environ
    # ctypes keeps a field's bytes alive under the field's index, and the indices of a subclass start at 0 again.
    # Setting a field of the subclass can therefore free the bytes of an inherited field.
    request.references = (method, fields)
    for name, value in fields.items():
        setattr(request, name, value)
        setattr(request, f"{name}_len", len(value))
    return request


@contextlib.contextmanager
def response():
    out = c_void_p()
    yield out
    api.response_free(out)


def read(out):
    status, text = capi.read(out.value)
    head, _, body = text.partition(b"\r\n\r\n")
    return status, [tuple(line.split(": ", 1)) for line in head.decode("latin-1").split("\r\n")], body


def settle(lead, request, status, headers, body):
    """Settles the lead, and returns the `Onceflight-Keep` value for a proxy in front of this server."""
    head = "".join(f"{name}: {value}\r\n" for name, value in headers).encode("latin-1")
    native = capi.HttpAnswer(sizeof(capi.HttpAnswer), status, 0, head, len(head), body, len(body))
    native.keep = KEEPS.get(config.get("keep", {}).get(str(status)), USUAL)
    native.signs = AT_MOST_ONCE if config.get("at_most_once") else 0
    verdict = capi.HttpVerdict(sizeof(capi.HttpVerdict))
    api.http_settle_answer(table, lead, rules, byref(request), byref(native), byref(verdict))
    return verdict.told.decode()


def respond(environ, body):
    def execute(lead=None):
        request_headers = dict(wsgi_target.headers(environ))
        execution = lead and Execution(lead, name)
        try:
            status, headers, content = forward.ask(
                execution, environ["REQUEST_METHOD"], wsgi_target.target(environ), request_headers, body
            )
        except Exception:
            if lead:
                head = b"Onceflight-Keep: unknown\r\n"
                api.http_settle_for(table, lead, rules, byref(request), USUAL, 500, head, len(head), None, NOT_KEPT)
            raise
        keep_header = lead and settle(lead, request, status, headers, content)
        if lead:
            status = api.http_first_status(rules, request.method, status)
        headers = [pair for pair in headers if pair[0].lower() != "onceflight-keep"]
        return status, headers + [("Onceflight-Keep", keep_header)] * bool(keep_header), content

    request, name, lead = describe(environ, body), capi.HttpName(sizeof(capi.HttpName)), c_uint64()
    with response() as out, response() as stored:
        if len(body) < int(environ.get("CONTENT_LENGTH") or 0):
            api.http_refuse_for(rules, byref(request), INCOMPLETE, byref(out))
            return read(out)
        checked = api.http_check_for(
            rules, OPTIONAL if config.get("optional") else USUAL, byref(request), None, byref(out)
        )
        if checked == capi.BYPASS:
            return execute()
        if checked != capi.OK or api.http_identify(rules, byref(request), byref(name), byref(out)) != capi.OK:
            return read(out)
        begin = capi.Request(sizeof(capi.Request), lease_ms=capi.DEFAULT, ttl_ms=capi.DEFAULT)
        begin.http_name, begin.timeout_ms = addressof(name), WAIT_MS
        begun = api.begin_request(table, byref(begin), byref(lead), byref(stored))
        if begun == capi.LEAD:
            return execute(lead.value)
        if begun < 0:
            api.http_refuse_for(rules, byref(request), begun, byref(out))
        else:
            api.http_replay_for(rules, byref(request), stored, byref(out))
        return read(out)


def app(environ, start_response):
    status, headers, body = respond(environ, environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)))
    start_response(f"{status} Status", headers)
    return [body]


if __name__ == "__main__":
    wsgi_target.by_wsgiref(app)
