"""Serves a WSGI application over `wasi:http`, and releases each request's resources for the next one."""

# Only modules that are imported during the build are in the component. Werkzeug loads this one on demand.
import encodings.idna  # noqa: F401
import io
import sys
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any
from urllib.parse import unquote, urlsplit

from componentize_py_types import Err, Ok
from wit_world.imports import types
from wit_world.imports.streams import OutputStream, StreamError_Closed

# Maximum number of bytes in one blocking write to a stream.
WRITE_BYTES_MAX = 4096
READ_BYTES_MAX = 65_536
# The node manages the connection, and rejects these headers.
CONNECTION_HEADERS = {"connection", "keep-alive", "transfer-encoding", "upgrade"}


def serve(
    application: Callable[..., Iterable[bytes]], request: types.IncomingRequest, out: types.ResponseOutparam
) -> None:
    """Handles one request. The request body is read first, and the response body is streamed."""
    with request:
        environ = read_request(request)
    response = Response(out, is_wanted=environ["REQUEST_METHOD"] != "HEAD")
    chunks = application(environ, response.start)
    try:
        for chunk in chunks:
            response.write(chunk)
            if not response.is_wanted:
                break
        response.finish()
    finally:
        if hasattr(chunks, "close"):
            chunks.close()


def read_request(request: types.IncomingRequest) -> dict[str, Any]:
    """Converts a request to a WSGI environment."""
    method = request.method()
    verb = method.value if isinstance(method, types.Method_Other) else type(method).__name__[7:].upper()
    path, _, query = (request.path_with_query() or "/").partition("?")
    scheme = "https" if isinstance(request.scheme(), types.Scheme_Https) else "http"
    host = request.authority() or "localhost"
    server = urlsplit(f"//{host}")
    environ = read_headers(request)
    body = read_body(request)
    environ.pop("HTTP_CONTENT_LENGTH", None)
    content_type = environ.pop("HTTP_CONTENT_TYPE", "")
    return environ | {
        "REQUEST_METHOD": verb,
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote(path, "latin-1"),
        "QUERY_STRING": query,
        "CONTENT_TYPE": content_type,
        "CONTENT_LENGTH": str(len(body)),
        "HTTP_HOST": host,
        "SERVER_NAME": server.hostname,
        "SERVER_PORT": "443" if scheme == "https" else "80",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": scheme,
        "wsgi.input": io.BytesIO(body),
        "wsgi.input_terminated": True,
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": False,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
    }


def read_headers(request: types.IncomingRequest) -> dict[str, Any]:
    """Converts the headers of a request to WSGI variables."""
    environ: dict[str, str] = {}
    with request.headers() as headers:
        for name, value in headers.entries():
            key = variable_name(name)
            if key in environ:
                environ[key] += ("; " if key == "HTTP_COOKIE" else ",") + value.decode("latin-1")
            elif key:
                environ[key] = value.decode("latin-1")
    return environ


@lru_cache(maxsize=64)
def variable_name(header: str) -> str:
    """Returns a header's WSGI variable. A name with `_` has none: it could pass for the name with `-`."""
    return "" if "_" in header else "HTTP_" + header.upper().replace("-", "_")


def read_body(request: types.IncomingRequest) -> bytes:
    """Reads the whole body of a request."""
    chunks = []
    with request.consume() as body, body.stream() as stream:
        try:
            while True:
                chunks.append(stream.blocking_read(READ_BYTES_MAX))
        except Err as error:
            if not isinstance(error.value, StreamError_Closed):
                raise
    return b"".join(chunks)


class Response:
    """A response whose status and headers are sent with the first part of its body."""

    def __init__(self, out: types.ResponseOutparam, *, is_wanted: bool) -> None:
        """Prepares a response."""
        self.out = out
        # False for a HEAD request, and once the client has stopped reading the body.
        self.is_wanted = is_wanted
        self.status = 500
        self.headers: list[tuple[str, str]] = []
        self.sending: tuple[types.OutgoingBody, OutputStream] | None = None

    def start(
        self, status: str, headers: list[tuple[str, str]], _error: object = None
    ) -> Callable[[bytes], None]:
        """Implements `start_response`."""
        if self.sending:
            message = "the headers were already sent"
            raise RuntimeError(message)
        self.status, self.headers = int(status[:3]), headers
        return self.write

    def write(self, chunk: bytes) -> None:
        """Sends a part of the body."""
        _, stream = self.sending or self.send_headers()
        try:
            for begin in range(0, len(chunk) if self.is_wanted else 0, WRITE_BYTES_MAX):
                stream.blocking_write_and_flush(chunk[begin : begin + WRITE_BYTES_MAX])
        except Err as error:
            if not isinstance(error.value, StreamError_Closed):
                raise
            self.is_wanted = False

    def finish(self) -> None:
        """Completes the response."""
        body, stream = self.sending or self.send_headers()
        stream.__exit__(None, None, None)
        try:
            types.OutgoingBody.finish(body, None)
        except Err:
            # An unwanted body may be shorter than its `content-length`.
            if self.is_wanted:
                raise

    def send_headers(self) -> tuple[types.OutgoingBody, OutputStream]:
        """Sends the status and the headers."""
        headers = [(k, v.encode("latin-1")) for k, v in self.headers if k.lower() not in CONNECTION_HEADERS]
        response = types.OutgoingResponse(types.Fields.from_list(headers))
        response.set_status_code(self.status)
        body = response.body()
        types.ResponseOutparam.set(self.out, Ok(response))
        self.sending = body, body.write()
        return self.sending
