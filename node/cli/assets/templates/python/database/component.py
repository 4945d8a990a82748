"""Connects the application to `wasi:http` and `spin:sqlite`."""

from functools import cache

from orbweave import runtime, wsgi
from sqlalchemy import create_engine
from wit_world import exports
from wit_world.imports.types import IncomingRequest, ResponseOutparam


@cache
def server() -> wsgi.Server:
    """Starts the application. The top level of this file runs during the build, without the environment."""
    from app import create_app

    # The URL ends with the database's name in the manifest.
    return wsgi.Server(create_app(create_engine("sqlite+orbweave:///default")))


class IncomingHandler(exports.IncomingHandler):
    """Exports `wasi:http/incoming-handler`."""

    def handle(self, request: IncomingRequest, response_out: ResponseOutparam) -> None:
        server().serve(request, response_out)


runtime.prepare()
