"""DB-API 2.0 for the databases in `uses.sqlite`. The world must import `spin:sqlite/sqlite@3.0.0`."""

import datetime as dt
import re
from collections.abc import Mapping

from componentize_py_types import Err
from wit_world.imports import sqlite as wit

from orbweave import _connection, dbapi
from orbweave._connection import AUTOCOMMIT, Cursor, Parameters, Result, valid_text  # noqa: F401
from orbweave._statement import MODIFYING, READING, outline
from orbweave.dbapi import *  # noqa: F403

paramstyle = "qmark"
# The oldest version that any node has.
sqlite_version_info = (3, 55, 0)

# The number of statements and rows that a transaction keeps in order to repeat its reads.
READS_MAX = 10_000
READING_OR_SAVEPOINT = READING | {"SAVEPOINT", "RELEASE", "ROLLBACK TO"}
INTEGER_LIMIT = 1 << 63
SQLITE_FULL = 13
# The exceptions for SQLite's primary result codes. Others are operational, as in `sqlite3`.
ERRORS: dict[int, type[dbapi.Error]] = {
    2: dbapi.InternalError,
    11: dbapi.InternalError,
    18: dbapi.DataError,
    19: dbapi.IntegrityError,
    20: dbapi.IntegrityError,
    21: dbapi.ProgrammingError,
    25: dbapi.ProgrammingError,
}


def connect(database: str = "default", *, isolation_level: str | None = None) -> "Connection":
    """Opens a database of the manifest."""
    return Connection(database, isolation_level)


class Connection(_connection.Connection):
    """A connection, whose transactions are serializable.

    A transaction that starts with a read does not delay others until it writes. If the database has changed
    by then, its reads are repeated, and it fails only if their results differ. With the level `IMMEDIATE`, it
    is the only writer from its start.
    """

    ISOLATION_LEVELS = ("SERIALIZABLE", "IMMEDIATE", AUTOCOMMIT)

    def __init__(self, database: str, isolation_level: str | None) -> None:
        super().__init__(isolation_level)
        # The statements so far, while the transaction has only read and they can be repeated.
        self._reads: list[tuple[str, Parameters, Result]] | None = None
        self._read_count = 0
        self._is_conflicted = False
        try:
            self._handle = wit.Connection.open(valid_text(database))
        except Err as error:
            raise to_exception(error.value) from None

    def _begin(self, verb: str, own_begin: str | None) -> None:
        is_deferred = not own_begin and self.isolation_level != "IMMEDIATE" and verb not in MODIFYING
        self._send(own_begin or ("BEGIN DEFERRED" if is_deferred else "BEGIN IMMEDIATE"))
        self._reads, self._read_count, self._is_conflicted = [] if is_deferred else None, 0, False

    def _commit(self) -> None:
        self._check_conflict()
        super()._commit()

    def _run(self, sql: str, parameters: Parameters) -> Result:
        self._check_conflict()
        reads, self._reads = self._reads, None
        if reads is None or not self.in_transaction:
            return self._send(sql, parameters)
        if outline(sql).verb in READING_OR_SAVEPOINT:
            result = self._send(sql, parameters)
            self._read_count += 1 + len(result.rows)
            if self._read_count <= READS_MAX:
                copy = dict(parameters) if isinstance(parameters, Mapping) else tuple(parameters)
                reads.append((sql, copy, result))
                self._reads = reads
            return result
        try:
            return self._send(sql, parameters)
        except dbapi.NotAppliedError:
            self._repeat(reads)
        return self._send(sql, parameters)

    def _repeat(self, reads: list[tuple[str, Parameters, Result]]) -> None:
        """Starts the transaction again as the only writer. Fails unless its reads have the same results."""
        self._is_conflicted = True
        self._rollback()
        self._send("BEGIN IMMEDIATE")
        if all(self._send(sql, parameters).rows == result.rows for sql, parameters, result in reads):
            self._is_conflicted = False
        else:
            # Others must not wait until the application rolls back.
            self._rollback()
        self._check_conflict()

    def _check_conflict(self) -> None:
        if self._is_conflicted and self.in_transaction:
            message = "another transaction has changed what this one read: roll back, and repeat it"
            raise dbapi.NotAppliedError(message)

    def _send(self, sql: str, parameters: Parameters = ()) -> Result:
        statement = outline(valid_text(sql))
        if isinstance(parameters, Mapping):
            if missing := [name for name in statement.names if name not in parameters]:
                message = f"the parameter :{missing[0]} has no value"
                raise dbapi.ProgrammingError(message)
            parameters = [parameters[name] for name in statement.names]
        try:
            result = self._handle.execute(sql, [to_value(parameter) for parameter in parameters])
        except Err as error:
            raise to_exception(error.value) from None
        return Result(
            [(name, None, None, None, None, None, None) for name in result.columns],
            [tuple(getattr(cell, "value", None) for cell in row.values) for row in result.rows],
            self._handle.changes() if statement.verb in MODIFYING else -1,
            self._handle.last_insert_rowid() if statement.verb in {"INSERT", "REPLACE"} else None,
        )

    def _drop(self) -> None:
        self._handle.__exit__(None, None, None)


def to_value(parameter: object) -> wit.Value:
    """Converts a parameter. The bindings would trap on an invalid value."""
    match parameter:
        case None:
            return wit.Value_Null()
        case int():
            if not -INTEGER_LIMIT <= parameter < INTEGER_LIMIT:
                message = "an integer parameter has more than 64 bits"
                raise dbapi.DataError(message)
            return wit.Value_Integer(int(parameter))
        case float():
            return wit.Value_Real(float(parameter))
        case str():
            return wit.Value_Text(valid_text(parameter))
        case bytes() | bytearray() | memoryview():
            return wit.Value_Blob(bytes(parameter))
        case dt.date() | dt.time():
            return wit.Value_Text(str(parameter))
    message = f"a parameter cannot be of type {type(parameter).__name__}"
    raise dbapi.ProgrammingError(message)


def to_exception(error: wit.Error) -> dbapi.Error:
    """Converts the interface's error."""
    if isinstance(error, wit.Error_DatabaseFull):
        return dbapi.OperationalError("the database is full: delete rows, or raise its size", SQLITE_FULL)
    if not isinstance(error, wit.Error_Io):
        return dbapi.OperationalError(
            "the database is not available: add it to `uses.sqlite` in the manifest"
        )
    if refusal := re.match(r"sqlite (\d+):", error.value):
        code = int(refusal[1])
        return ERRORS.get(code & 0xFF, dbapi.OperationalError)(error.value, code)
    kinds = {"unavailable": dbapi.NotAppliedError, "indeterminate": dbapi.IndeterminateError}
    return kinds.get(error.value.partition(":")[0], dbapi.OperationalError)(error.value)
