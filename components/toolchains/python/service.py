"""An HTTP service: GET returns the method and the path, POST echoes the body."""

from componentize_py_types import Err, Ok
from wit_world import exports
from wit_world.imports.streams import OutputStream, StreamError_Closed
from wit_world.imports.types import (
    Fields,
    IncomingRequest,
    Method_Post,
    OutgoingBody,
    OutgoingResponse,
    ResponseOutparam,
)

# Maximum number of bytes that a stream is guaranteed to accept in one write.
PIECE_BYTES = 4096


class IncomingHandler(exports.IncomingHandler):
    """`wasi:http/incoming-handler`."""

    def handle(self, request: IncomingRequest, response_out: ResponseOutparam) -> None:
        response = OutgoingResponse(Fields.from_list([("content-type", b"text/plain")]))
        body = response.body()
        ResponseOutparam.set(response_out, Ok(response))
        with body.write() as stream:
            if isinstance(request.method(), Method_Post):
                echo(request, stream)
            else:
                path = request.path_with_query() or "/"
                stream.blocking_write_and_flush(f"python: GET {path}\n".encode())
        OutgoingBody.finish(body, None)


def echo(request: IncomingRequest, stream: OutputStream) -> None:
    """Writes the request's body to the stream as it arrives."""
    with request.consume() as body, body.stream() as received:
        while True:
            try:
                piece = received.blocking_read(PIECE_BYTES)
            except Err as end:
                if isinstance(end.value, StreamError_Closed):
                    return
                raise
            stream.blocking_write_and_flush(piece)
