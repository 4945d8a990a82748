"""Connects the application to `wasi:cli`."""

import sys
import traceback

from componentize_py_types import Err
from wit_world import exports

import app


class Run(exports.Run):
    """Exports `wasi:cli/run`."""

    def run(self) -> None:
        try:
            print(app.process(sys.stdin.buffer.read().decode()), flush=True)
        except Exception as error:
            traceback.print_exc()
            raise Err(None) from error
