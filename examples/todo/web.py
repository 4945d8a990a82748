"""Forms and pages over `wasi:http`."""

from urllib.parse import parse_qsl

from componentize_py_types import Err, Ok
from wit_world.imports.streams import StreamError_Closed
from wit_world.imports.types import Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam

# Maximum number of bytes that a stream is guaranteed to accept in one write.
PIECE_BYTES = 4096
FORM_BYTES_MAX = 65_536


def read_form(request: IncomingRequest) -> dict[str, str]:
    """Reads a submitted form."""
    received = b""
    with request.consume() as body, body.stream() as stream:
        while len(received) < FORM_BYTES_MAX:
            try:
                received += stream.blocking_read(PIECE_BYTES)
            except Err as end:
                if isinstance(end.value, StreamError_Closed):
                    break
                raise
    return dict(parse_qsl(received.decode(errors="replace")))


def respond(response_out: ResponseOutparam, status: int, page: str, **headers: str) -> None:
    """Responds with an HTML page."""
    fields = {"content-type": "text/html; charset=utf-8", **headers}
    response = OutgoingResponse(Fields.from_list([(name, value.encode()) for name, value in fields.items()]))
    response.set_status_code(status)
    body = response.body()
    ResponseOutparam.set(response_out, Ok(response))
    text = page.encode()
    with body.write() as stream:
        for begin in range(0, len(text), PIECE_BYTES):
            stream.blocking_write_and_flush(text[begin : begin + PIECE_BYTES])
    OutgoingBody.finish(body, None)


def redirect(response_out: ResponseOutparam, path: str) -> None:
    """Redirects the browser, so that reloading the page does not resubmit the form."""
    respond(response_out, 303, "", location=path)
