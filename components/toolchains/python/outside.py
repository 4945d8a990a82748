"""A program that sends its token to the configured port, over HTTP and over TCP."""

import socket

from componentize_py_types import Ok
from wit_world import exports
from wit_world.imports import logging, outgoing_handler, store
from wit_world.imports.wasi_http_types import Fields, OutgoingRequest, Scheme_Http


class Run(exports.Run):
    """`wasi:cli/run`."""

    def run(self) -> None:
        port, token = int(store.get("port") or 0), f"Bearer {store.get('token')}"
        logging.log(logging.Level.WARN, "python", token)
        request = OutgoingRequest(Fields.from_list([("authorization", token.encode())]))
        request.set_scheme(Scheme_Http())
        request.set_authority(f"127.0.0.1:{port}")
        request.set_path_with_query("/")
        pending = outgoing_handler.handle(request, None)
        with pending.subscribe() as ready:
            ready.block()
        match pending.get():
            case Ok(Ok(response)):
                print("http:", response.status())
            case failure:
                print("http:", failure)
        with socket.socket() as connection:
            connection.connect(("127.0.0.1", port))
            connection.sendall(token.encode())
            print("tcp:", connection.recv(100).split()[1].decode())
