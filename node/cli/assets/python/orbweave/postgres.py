"""DB-API 2.0 for the databases in `uses.postgres`. The world must import `spin:postgres/postgres@4.0.0`."""

import datetime as dt
import decimal
import uuid
from collections.abc import Callable, Mapping
from typing import Any

from componentize_py_types import Err
from wit_world.imports import postgres as wit

from orbweave import _connection, dbapi
from orbweave._connection import AUTOCOMMIT, Cursor, Parameters, Result, valid_text  # noqa: F401
from orbweave._statement import MODIFYING, outline
from orbweave.dbapi import *  # noqa: F403

# PostgreSQL's own placeholders, `$1` and `$2`, under the name that SQLAlchemy gives them.
paramstyle = "numeric_dollar"

DAYS_PER_MONTH = 30
# The exceptions for SQLSTATEs and their classes. Others are operational.
ERRORS: dict[str, type[dbapi.Error]] = {
    "0A": dbapi.NotSupportedError,
    "21": dbapi.ProgrammingError,
    "22": dbapi.DataError,
    "23": dbapi.IntegrityError,
    "25": dbapi.InternalError,
    "3B": dbapi.ProgrammingError,
    "3F": dbapi.ProgrammingError,
    "40001": dbapi.NotAppliedError,
    "40P01": dbapi.NotAppliedError,
    "42": dbapi.ProgrammingError,
    "XX": dbapi.InternalError,
}
# The exceptions for the first word of the node's own errors. After any other, the outcome is unknown.
NODE_ERRORS: dict[str, type[dbapi.Error]] = {
    "denied": dbapi.OperationalError,
    "parameter": dbapi.ProgrammingError,
    "unavailable": dbapi.NotAppliedError,
}
DECODERS: dict[type, Callable[[Any], object]] = {
    wit.DbValue_ArrayDecimal: lambda items: [item and decimal.Decimal(item) for item in items],
    wit.DbValue_Date: lambda fields: dt.date(*fields),
    wit.DbValue_Datetime: lambda at: dt.datetime.combine(dt.date(*at[:3]), to_time(at[3:])),
    wit.DbValue_Decimal: decimal.Decimal,
    # The type "char" of the system catalogues.
    wit.DbValue_Int8: lambda byte: chr(byte % 256) if byte else "",
    wit.DbValue_Interval: lambda of: dt.timedelta(of.months * DAYS_PER_MONTH + of.days, 0, of.micros),
    wit.DbValue_Jsonb: bytes.decode,
    wit.DbValue_Time: lambda fields: to_time(fields),  # noqa: PLW0108
    wit.DbValue_Uuid: uuid.UUID,
}
UNSUPPORTED = (
    wit.DbValue_RangeDecimal,
    wit.DbValue_RangeInt32,
    wit.DbValue_RangeInt64,
    wit.DbValue_Unsupported,
)


def connect(database: str = "default", *, isolation_level: str | None = None) -> "Connection":
    """Opens a database of the manifest. The first statement contacts the server."""
    return Connection(database, isolation_level)


class Connection(_connection.Connection):
    """A connection. It has a session from its first statement until it closes or the call ends."""

    ISOLATION_LEVELS = ("READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", AUTOCOMMIT)

    def __init__(self, database: str, isolation_level: str | None) -> None:
        super().__init__(isolation_level)
        self._has_failed = False
        try:
            self._handle = wit.Connection.open(valid_text(database))
        except Err as error:
            raise to_exception(error.value) from None

    def _begin(self, _verb: str, own_begin: str | None) -> None:
        level = self.isolation_level
        self._send(own_begin or (f"BEGIN ISOLATION LEVEL {level}" if level else "BEGIN"))

    def _commit(self) -> None:
        # The server would roll back, and report success.
        if self._has_failed:
            message = "the transaction was rolled back, because one of its statements failed"
            raise dbapi.NotAppliedError(message)
        super()._commit()

    def _send(self, sql: str, parameters: Parameters = ()) -> Result:
        if parameters and isinstance(parameters, Mapping):
            message = "parameters must be a sequence, for the placeholders $1, $2 and so on"
            raise dbapi.ProgrammingError(message)
        statement, values = outline(valid_text(sql)), [to_value(parameter) for parameter in parameters]
        try:
            # The interface returns either rows or their number.
            if statement.verb in MODIFYING and not statement.has_returning:
                result = Result(rowcount=self._handle.execute(sql, values))
            else:
                result = to_result(self._handle.query(sql, values))
        except Err as error:
            self._has_failed |= isinstance(error.value, wit.Error_QueryFailed)
            raise to_exception(error.value) from None
        self._has_failed = False
        return result

    def _drop(self) -> None:
        self._handle.__exit__(None, None, None)


def to_value(parameter: object) -> wit.ParameterValue:
    """Converts a parameter. The server converts text to the type that the statement needs."""
    match parameter:
        case None:
            return wit.ParameterValue_DbNull()
        case bytes() | bytearray() | memoryview():
            return wit.ParameterValue_Binary(bytes(parameter))
        case list() | tuple():
            return wit.ParameterValue_ArrayStr(
                [None if item is None else to_text(item) for item in parameter]
            )
    return wit.ParameterValue_Str(to_text(parameter))


def to_text(parameter: object) -> str:
    """Returns a value in the server's input syntax."""
    match parameter:
        case str():
            return valid_text(parameter)
        case bool():
            return "true" if parameter else "false"
        case dt.datetime():
            in_utc = parameter.astimezone(dt.UTC) if parameter.tzinfo else parameter.replace(tzinfo=dt.UTC)
            return in_utc.isoformat()
        case dt.timedelta():
            return f"{parameter.days:+} days {parameter.seconds:+}.{parameter.microseconds:06} seconds"
        case int():
            return str(int(parameter))
        case float() | decimal.Decimal() | uuid.UUID() | dt.date() | dt.time():
            return str(parameter)
    message = f"a parameter cannot be of type {type(parameter).__name__}"
    raise dbapi.ProgrammingError(message)


def to_result(table: wit.RowSet) -> Result:
    """Converts the rows of a query."""
    rows = [tuple(map(from_value, table.columns, row)) for row in table.rows]
    codes = [type(column.data_type).__name__.removeprefix("DbDataType_").lower() for column in table.columns]
    columns = [
        (of.name, code, None, None, None, None, None) for of, code in zip(table.columns, codes, strict=True)
    ]
    return Result(columns, rows, len(rows) if columns else -1)


def from_value(column: wit.Column, cell: wit.DbValue) -> object:
    """Converts a cell."""
    if isinstance(cell, UNSUPPORTED):
        message = f"the type of the column {column.name} is not supported: cast it to text"
        raise dbapi.NotSupportedError(message)
    value, decode = getattr(cell, "value", None), DECODERS.get(type(cell))
    try:
        return decode(value) if decode else value
    except (OverflowError, ValueError) as error:
        message = f"Python cannot represent a value of the column {column.name} ({error}): cast it to text"
        raise dbapi.DataError(message) from None


def to_time(fields: tuple[int, int, int, int]) -> dt.time:
    """Converts hours, minutes, seconds and nanoseconds."""
    return dt.time(*fields[:3], fields[3] // 1000)


def to_exception(error: wit.Error) -> dbapi.Error:
    """Converts the interface's error."""
    if not isinstance(error, wit.Error_QueryFailed):
        return NODE_ERRORS.get(error.value.partition(":")[0], dbapi.IndeterminateError)(error.value)
    if isinstance(error.value, wit.QueryError_Text):
        return dbapi.DatabaseError(error.value.value)
    refusal = error.value.value
    kind = ERRORS.get(refusal.code) or ERRORS.get(refusal.code[:2], dbapi.OperationalError)
    return kind("\n".join(filter(None, [refusal.as_text, refusal.detail])), refusal.code)
