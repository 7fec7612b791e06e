"""Runs the real Sentry and OpenTelemetry SDKs with in-memory transports, for the nightly tests.

The SDKs are imported on first use, because only packages-nightly.txt installs them. Sentry's patches of a framework
stay in the process after its client has closed.
"""

from contextlib import contextmanager


class SentryReports:
    """The envelopes and spans that Sentry would have sent."""

    def __init__(self):
        self.envelopes = []
        self.spans = []

    def note_span(self, span, hint):
        """Records a span when it ends, because Sentry's background thread sends the spans later and in any order."""
        self.spans.append(span)
        return span

    def errors(self):
        """Returns the exception type or log message, the transaction name and the user ID of each error event."""
        return [
            (_summary(event), event.get("transaction"), event.get("user", {}).get("id"))
            for event in self._payloads("event")
        ]

    def requests(self):
        """Returns the name and status of each root span."""
        return [(span["name"], span["status"]) for span in self.spans if span["is_segment"]]

    def _payloads(self, item_type):
        import sentry_sdk

        sentry_sdk.flush()
        items = [item for envelope in self.envelopes for item in envelope.items]
        return [item.payload.json for item in items if item.type == item_type]


def _summary(event):
    if "exception" in event:
        return event["exception"]["values"][-1]["type"]
    return event.get("message") or event["logentry"]["message"]


@contextmanager
def sentry(**options):
    """Enables Sentry with its default integrations, and yields its `SentryReports`."""
    import sentry_sdk
    from sentry_sdk.transport import Transport

    reports = SentryReports()

    class InMemory(Transport):
        def capture_envelope(self, envelope):
            reports.envelopes.append(envelope)

    sentry_sdk.init(
        "http://key@127.0.0.1/1",
        transport=InMemory,
        traces_sample_rate=1.0,
        before_send_span=reports.note_span,
        **options,
    )
    try:
        yield reports
    finally:
        sentry_sdk.get_client().close()
        sentry_sdk.get_global_scope().set_client(None)


class Traces:
    """Collects OpenTelemetry's spans. Pass ``provider`` to an instrumentor as its ``tracer_provider``."""

    def __init__(self):
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import SimpleSpanProcessor
        from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

        self._exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.tracer = self.provider.get_tracer("shop")

    def spans(self):
        """Returns the name, the parent's name, the status and the event names of each span, in the order of ending."""
        spans = self._exporter.get_finished_spans()
        names = {span.context.span_id: span.name for span in spans}
        return [
            (
                span.name,
                span.parent and names.get(span.parent.span_id, "a span that never ended"),
                span.status.status_code.name,
                [event.name for event in span.events],
            )
            for span in spans
        ]
