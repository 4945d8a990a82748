"""An HTTP service that works within a span of its own, and carelessly puts its secret into telemetry."""

import dataclasses
import json
import os

from componentize_py_types import Ok
from wit_world import exports
from wit_world.imports import atomics, consumer, greeter, logs, outgoing_handler, tracing, wall_clock
from wit_world.imports import wasi_config_store as config
from wit_world.imports import wasi_http_types as http
from wit_world.imports import wasi_keyvalue_store as keyvalue
from wit_world.imports.wasi_otel_types import InstrumentationScope, KeyValue
from wit_world.imports.wasmcloud_messaging_types import BrokerMessage


class IncomingHandler(exports.IncomingHandler):
    """`wasi:http/incoming-handler`."""

    def handle(self, request: http.IncomingRequest, response_out: http.ResponseOutparam) -> None:
        outer, started = tracing.outer_span_context(), wall_clock.now()
        own = dataclasses.replace(outer, span_id=os.urandom(8).hex())
        token = config.get("token")
        attributes = [KeyValue("token", json.dumps(token)), KeyValue("items", "3")]
        tracing.on_start(own)
        with request, keyvalue.open("default") as bucket:
            atomics.increment(bucket, "visits", 1)
        print(greeter.greet("Ada"), token, flush=True)
        body = json.dumps(f"paid with {token}")
        logs.on_emit(logs.LogRecord(None, None, "WARN", 13, body, attributes, *[None] * 6))
        tracing.on_end(
            tracing.SpanData(
                span_context=own,
                parent_span_id=outer.span_id,
                span_kind=tracing.SpanKind.INTERNAL,
                name="checkout",
                start_time=started,
                end_time=wall_clock.now(),
                attributes=attributes,
                events=[],
                links=[],
                status=tracing.Status_Unset(),
                instrumentation_scope=InstrumentationScope("shop", None, None, []),
                dropped_attributes=0,
                dropped_events=0,
                dropped_links=0,
            )
        )
        consumer.publish(BrokerMessage("orders.new", b"order", None))
        outgoing = http.OutgoingRequest(http.Fields())
        outgoing.set_scheme(http.Scheme_Http())
        outgoing.set_authority("stock.mesh")
        outgoing.set_path_with_query("/")
        with outgoing_handler.handle(outgoing, None) as pending, pending.subscribe() as ready:
            ready.block()
        http.ResponseOutparam.set(response_out, Ok(http.OutgoingResponse(http.Fields())))
