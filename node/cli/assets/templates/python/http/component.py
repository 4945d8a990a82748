"""Connects the application to `wasi:http` and `wasi:keyvalue`."""

import gc

from componentize_py_types import Err
from wit_world import exports
from wit_world.imports import store
from wit_world.imports.types import IncomingRequest, ResponseOutparam

import wsgi
from app import create_app


class DefaultStore:
    """The store that the manifest names `default`. Its errors are raised as `OSError`."""

    def get(self, key: str) -> bytes | None:
        try:
            with store.open("default") as bucket:
                return bucket.get(key)
        except Err as error:
            raise OSError(error.value) from None

    def set(self, key: str, value: bytes) -> None:
        try:
            with store.open("default") as bucket:
                bucket.set(key, value)
        except Err as error:
            raise OSError(error.value) from None


# This runs during the build, so instances start with the application ready.
application = create_app(DefaultStore())
# Instances share the memory from the build until they write to it, as the garbage collector would.
gc.collect()
gc.freeze()


class IncomingHandler(exports.IncomingHandler):
    """Exports `wasi:http/incoming-handler`."""

    def handle(self, request: IncomingRequest, response_out: ResponseOutparam) -> None:
        wsgi.serve(application, request, response_out)
