"""An HTTP service that keeps notes in an SQLite database."""

from flask import Flask, Response, request
from sqlalchemy import Engine, select
from sqlalchemy.dialects.sqlite import insert
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker


class Base(DeclarativeBase):
    """The base of the models. The files in `migrations` create their tables."""


class Note(Base):
    """A note."""

    __tablename__ = "notes"

    title: Mapped[str] = mapped_column(primary_key=True)
    body: Mapped[str]


def create_app(engine: Engine) -> Flask:
    """Creates the application."""
    app = Flask(__name__)
    sessions = sessionmaker(engine)

    @app.get("/")
    def hello() -> Response:
        return Response("Hello, world!\n", mimetype="text/plain")

    @app.get("/notes")
    def list_notes() -> list[str]:
        with sessions() as session:
            return list(session.scalars(select(Note.title).order_by(Note.title)))

    @app.get("/notes/<title>")
    def read_note(title: str) -> Response:
        with sessions() as session:
            note = session.get(Note, title)
            if note is None:
                return Response("No such note\n", 404, mimetype="text/plain")
            return Response(note.body, mimetype="text/plain")

    @app.put("/notes/<title>")
    def write_note(title: str) -> Response:
        body = request.get_data(as_text=True)
        statement = insert(Note).values(title=title, body=body)
        with sessions.begin() as session:
            session.execute(statement.on_conflict_do_update(set_={"body": body}))
        return Response(status=204)

    return app
