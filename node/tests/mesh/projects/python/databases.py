"""Checks the DB-API modules and SQLAlchemy's dialects inside a component."""
# ruff: noqa: PT009, PT027, S608

import datetime as dt
import decimal
import enum
import traceback
import uuid
from functools import cache
from typing import Any
from unittest import TestCase

import sqlalchemy as sa
from orbweave import dbapi, postgres, sqlite
from sqlalchemy import exc, orm

from flask import Flask

expect = TestCase()
expect.maxDiff = None
MODULES: dict[str, Any] = {"sqlite": sqlite, "postgres": postgres}


class Base(orm.DeclarativeBase):
    """The base of the models."""


class Owner(Base):
    """A row with a generated key and a version."""

    __tablename__ = "owners"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str] = orm.mapped_column(sa.String(20), unique=True)
    version: orm.Mapped[int] = orm.mapped_column()
    pets: orm.Mapped[list["Pet"]] = orm.relationship(order_by="Pet.id", cascade="all, delete")
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Pet(Base):
    """A row with a foreign key."""

    __tablename__ = "pets"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    owner_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("owners.id"), index=True)


Colour = enum.Enum("Colour", ["RED", "BLUE"])
SAMPLES: list[tuple[Any, object]] = [
    (sa.BigInteger, -(2**63)),
    (sa.Boolean, True),
    (sa.Date, dt.date(2024, 2, 29)),
    (sa.DateTime, dt.datetime(2024, 2, 29, 1, 2, 3, 456789)),  # noqa: DTZ001
    (sa.Double, 0.1),
    (sa.Enum(Colour), Colour.BLUE),
    (sa.Interval, dt.timedelta(days=-2, microseconds=5)),
    (sa.JSON, {"a": [1, "é", None]}),
    (sa.LargeBinary, b"\0\xff"),
    (sa.Numeric(10, 2), decimal.Decimal("12.50")),
    (sa.Text, "'é😀 %s ? $1"),
    (sa.Time, dt.time(23, 59, 1, 7)),
    (sa.Uuid, uuid.UUID(int=7)),
]
POSTGRES_SAMPLES: list[tuple[Any, object]] = [
    (sa.ARRAY(sa.Boolean), [True, None, False]),
    (sa.ARRAY(sa.Double), [0.1]),
    (sa.ARRAY(sa.Uuid), [uuid.UUID(int=7)]),
    (sa.ARRAY(sa.Integer), [1, None, -3]),
    (sa.ARRAY(sa.Text), ['a"b', None, "NULL"]),
    (sa.DateTime(timezone=True), dt.datetime(2024, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=2)))),
]


@cache
def engine_of(kind: str) -> sa.Engine:
    """Returns the instance's engine."""
    return sa.create_engine(f"{kind.replace('postgres', 'postgresql')}+orbweave:///default")


@cache
def kept_connection(kind: str) -> Any:  # noqa: ANN401
    """Returns a connection that outlasts a request."""
    return MODULES[kind].connect()


def check_module(kind: str) -> None:
    """Checks cursors, transactions and errors without SQLAlchemy."""
    db, other = MODULES[kind].connect(), MODULES[kind].connect(isolation_level="AUTOCOMMIT")
    first = "?" if kind == "sqlite" else "$1"
    with db:
        db.execute("CREATE TABLE t (n INTEGER PRIMARY KEY, s TEXT)")
        expect.assertEqual(db.executemany(f"INSERT INTO t (n) VALUES ({first})", [[1], [2], [3]]).rowcount, 3)
    cursor = db.execute("SELECT n FROM t ORDER BY n")
    expect.assertEqual(cursor.description[0][0], "n")
    expect.assertEqual([cursor.fetchone(), cursor.fetchmany(), cursor.fetchall()], [(1,), [(2,)], [(3,)]])
    counts = {
        "UPDATE t SET s = ' returning ' -- returning": 3,
        "/* select */ WITH two AS (SELECT 2 AS n) DELETE FROM t WHERE n IN (SELECT n FROM two)": 1,
        "DELETE FROM t RETURNING n": 2,
    }
    expect.assertEqual({sql: db.execute(sql).rowcount for sql in counts}, counts)
    expect.assertEqual(other.execute("SELECT count(*) FROM t").fetchall(), [(3,)])
    db.rollback()
    for error, sql, parameters in [
        (dbapi.IntegrityError, "INSERT INTO t (n) VALUES (1)", []),
        (dbapi.ProgrammingError, "SELECT 1", [1]),
        (dbapi.ProgrammingError, "COMMIT AND CHAIN", []),
        (dbapi.ProgrammingError, "COMMIT; DELETE FROM t", []),
        (dbapi.ProgrammingError, f"SELECT {first}", [object()]),
        (dbapi.DataError, f"SELECT {first}", ["\ud800"]),
        (dbapi.DataError, f"SELECT n FROM t WHERE n = {first}", [2**63]),
    ]:
        with expect.assertRaises(error), db:
            db.execute(sql, parameters)
    expect.assertRaises(dbapi.ProgrammingError, other.execute, "SAVEPOINT a")
    expect.assertRaises(dbapi.DatabaseError, other.execute, "COMMIT PREPARED 'unknown'")
    expect.assertRaises(dbapi.OperationalError, MODULES[kind].connect, "undeclared")
    (check_sqlite if kind == "sqlite" else check_postgres)(db, other)
    db.close()
    expect.assertRaises(dbapi.InterfaceError, db.cursor)


def check_sqlite(db: sqlite.Connection, other: sqlite.Connection) -> None:
    """Checks that a transaction that reads first fails only if its own reads have changed."""
    expect.assertEqual(other.execute("INSERT INTO t (s) VALUES (:s || ':x' || :s)", {"s": "a"}).lastrowid, 4)
    with db:
        expect.assertEqual(db.execute("SELECT s FROM t WHERE n = 4").fetchall(), [("a:xa",)])
        other.execute("UPDATE t SET s = 'other' WHERE n = 1")
        db.execute("UPDATE t SET s = 'mine' WHERE n = 4")
    db.execute("SELECT s FROM t WHERE n = 1")
    other.execute("UPDATE t SET s = 'again' WHERE n = 1")
    for _ in range(2):
        expect.assertRaises(dbapi.NotAppliedError, db.execute, "UPDATE t SET s = 'lost'")
    expect.assertRaises(dbapi.NotAppliedError, db.commit)
    expect.assertEqual(db.execute("SELECT s FROM t WHERE n IN (1, 4)").fetchall(), [("again",), ("mine",)])


def check_postgres(db: postgres.Connection, other: postgres.Connection) -> None:
    """Checks a serialization failure, and the commit of a transaction that has failed."""
    db.isolation_level = "SERIALIZABLE"
    db.execute("SELECT * FROM t")
    other.execute("UPDATE t SET s = 'other'")
    with expect.assertRaises(dbapi.NotAppliedError) as raised:
        db.execute("UPDATE t SET s = 'lost'")
    expect.assertEqual(raised.exception.code, "40001")
    expect.assertRaises(dbapi.NotAppliedError, db.commit)
    expect.assertRaises(dbapi.NotSupportedError, db.execute, "SELECT point(1, 2)")


def check_core(kind: str) -> None:
    """Checks that values of each type return unchanged, also as parameters without a column."""
    samples = SAMPLES + (POSTGRES_SAMPLES if kind == "postgres" else [])
    columns = [sa.Column(f"c{index}", of_type) for index, (of_type, _) in enumerate(samples)]
    table = sa.Table("samples", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *columns)
    values = [value for _, value in samples]
    with engine_of(kind).begin() as connection:
        table.create(connection)
        inserted = connection.execute(table.insert().values(dict(zip(columns, values, strict=True))))
        expect.assertEqual(inserted.inserted_primary_key, (1,))
        connection.execute(table.insert())
        rows = connection.execute(sa.select(*columns).order_by(table.c.id)).all()
        expect.assertEqual([list(row) for row in rows], [values, [None] * len(values)])
        expressions = sa.select(sa.literal(1) + 2, table.c.c7[("a", 1)].as_string(), table.c.c7["a"][0])
        expect.assertEqual(connection.execute(expressions.where(table.c.id.in_([1, 9]))).one(), (3, "é", 1))
        expect.assertEqual(connection.execute(table.delete()).rowcount, 2)


def check_orm(kind: str) -> None:
    """Checks generated keys, savepoints, versions, errors and reflection."""
    engine = engine_of(kind)
    for _ in range(2):
        Base.metadata.create_all(engine)
    sessions = orm.sessionmaker(engine)
    with sessions.begin() as session:
        session.add_all([Owner(name="ann", pets=[Pet(), Pet()]), Owner(name="bob")])
        session.flush()
        with expect.assertRaises(exc.IntegrityError), session.begin_nested():
            session.add(Owner(name="ann"))
        with session.begin_nested():
            session.add(Owner(name="cy"))
    with expect.assertRaises(exc.IntegrityError), sessions.begin() as session:
        session.add_all([Owner(name="lost"), Pet(owner_id=99)])
    with sessions.begin() as session:
        owners = session.scalars(sa.select(Owner).order_by(Owner.id)).all()
        found = [(owner.name, [pet.id for pet in owner.pets]) for owner in owners]
        expect.assertEqual(found, [("ann", [1, 2]), ("bob", []), ("cy", [])])
        session.delete(owners[0])
    with sessions() as session:
        bob = session.scalars(sa.select(Owner).filter_by(name="bob")).one()
        with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
            connection.execute(sa.update(Owner).values(version=7))
        bob.name = "rob"
        expect.assertRaises(
            exc.OperationalError if kind == "sqlite" else orm.exc.StaleDataError, session.commit
        )
    pets = sa.Table("pets", sa.MetaData(), autoload_with=engine)
    expect.assertEqual([key.target_fullname for key in pets.foreign_keys], ["owners.id"])
    expect.assertEqual([index.name for index in pets.indexes], ["ix_pets_owner_id"])


def run_step(kind: str, step: str) -> None:
    """Runs the part of the checks that belongs to one request."""
    db = kept_connection(kind)
    if step == "all":
        check_module(kind)
        check_core(kind)
        check_orm(kind)
    elif step == "abandon":
        db.execute("INSERT INTO t (n) VALUES (10)")
    elif step == "resume":
        # Without a new transaction, this row would be committed.
        db.execute("INSERT INTO t (n) VALUES (11)")
        db.rollback()
        with db:
            expect.assertEqual(db.execute("SELECT n FROM t WHERE n >= 10").fetchall(), [])
    elif step == "disconnect":
        with expect.assertRaises(dbapi.IndeterminateError), db:
            db.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        expect.assertEqual(db.execute("SELECT 1").fetchall(), [(1,)])
    else:
        with expect.assertRaises(exc.OperationalError) as raised, engine_of(kind).begin() as connection:
            connection.execute(sa.text("SELECT 1"))
        expect.assertIsInstance(raised.exception.orig, dbapi.NotAppliedError)


def add_route(app: Flask) -> None:
    """Serves the checks. The response is `ok` or a traceback."""

    @app.get("/checks/<kind>/<step>")
    def check(kind: str, step: str) -> str:
        try:
            run_step(kind, step)
        except Exception:  # noqa: BLE001
            return traceback.format_exc()
        return "ok"
