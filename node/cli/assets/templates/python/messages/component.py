"""Connects the application to `wasmcloud:messaging`."""

import traceback

from componentize_py_types import Err
from wit_world import exports
from wit_world.imports.types import BrokerMessage

import app


class Handler(exports.Handler):
    """Exports `wasmcloud:messaging/handler`."""

    def handle_message(self, msg: BrokerMessage) -> None:
        try:
            print(app.handle(msg.subject, msg.body), flush=True)
        except Exception as error:
            traceback.print_exc()
            raise Err(repr(error)) from error
