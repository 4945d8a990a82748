"""An HTTP service that keeps notes in a key-value store."""

from typing import Protocol

from flask import Flask, Response, request


class Store(Protocol):
    """A key-value store."""

    def get(self, key: str) -> bytes | None: ...

    def set(self, key: str, value: bytes) -> None: ...


def create_app(store: Store) -> Flask:
    """Creates the application."""
    app = Flask(__name__)

    @app.get("/")
    def hello() -> Response:
        return Response("Hello, world!\n", mimetype="text/plain")

    @app.get("/notes/<key>")
    def read_note(key: str) -> Response:
        note = store.get(key)
        if note is None:
            return Response("No such note\n", 404, mimetype="text/plain")
        return Response(note, mimetype="text/plain")

    @app.put("/notes/<key>")
    def write_note(key: str) -> Response:
        store.set(key, request.get_data())
        return Response(status=204)

    return app
