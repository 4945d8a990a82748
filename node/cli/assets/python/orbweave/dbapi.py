"""The exceptions and constructors of DB-API 2.0, for `orbweave.sqlite` and `orbweave.postgres`.

Unlike those modules, this one can be imported outside a component, for example in unit tests.
"""

import datetime as dt

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IndeterminateError",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotAppliedError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "apilevel",
    "threadsafety",
]

apilevel = "2.0"
threadsafety = 1


class Warning(Exception):  # noqa: A001, N818
    """Required by DB-API, and never raised."""


class Error(Exception):
    """The base of all errors. `code` is SQLite's extended result code, PostgreSQL's SQLSTATE, or `None`."""

    def __init__(self, message: str, code: int | str | None = None) -> None:
        super().__init__(message)
        self.code = code


class InterfaceError(Error):
    """A closed connection or cursor was used."""


class DatabaseError(Error):
    """The base of the errors that a database reports."""


class DataError(DatabaseError):
    """A value is invalid or too large."""


class IntegrityError(DatabaseError):
    """The statement would violate a constraint."""


class InternalError(DatabaseError):
    """The database is damaged, or the transaction is in the wrong state."""


class ProgrammingError(DatabaseError):
    """The statement or its parameters are wrong."""


class NotSupportedError(DatabaseError):
    """The database or its interface lacks a feature."""


class OperationalError(DatabaseError):
    """The database cannot run the statement."""


class NotAppliedError(OperationalError):
    """Nothing of the transaction was applied. Call `rollback()`, and repeat it."""


class IndeterminateError(OperationalError):
    """The statement or the commit may have been applied. Check that before you repeat it."""


class TypeGroup:
    """Is equal to the type codes of some columns."""

    def __init__(self, *codes: str) -> None:
        self._codes = codes

    def __eq__(self, other: object) -> bool:
        """Compares with the second item of a column's description."""
        return other is self or other in self._codes

    def __hash__(self) -> int:
        """Lets a group be a key."""
        return hash(self._codes)


STRING = TypeGroup("str")
BINARY = TypeGroup("binary")
NUMBER = TypeGroup("int16", "int32", "int64", "floating32", "floating64", "decimal")
DATETIME = TypeGroup("date", "time", "datetime", "interval")
ROWID = TypeGroup()

Binary = bytes
Date, Time, Timestamp = dt.date, dt.time, dt.datetime


def TimestampFromTicks(ticks: float) -> dt.datetime:  # noqa: N802
    """Converts seconds since 1970 to a date and time in UTC."""
    return dt.datetime.fromtimestamp(ticks, dt.timezone.utc)  # noqa: UP017


def DateFromTicks(ticks: float) -> dt.date:  # noqa: N802
    """Converts seconds since 1970 to a date in UTC."""
    return TimestampFromTicks(ticks).date()


def TimeFromTicks(ticks: float) -> dt.time:  # noqa: N802
    """Converts seconds since 1970 to a time of day in UTC."""
    return TimestampFromTicks(ticks).time()
