"""The connection and the cursor of DB-API 2.0, apart from what differs between the databases."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, ClassVar, NamedTuple, Self

from orbweave import _calls
from orbweave._statement import ENDING, ENDING_WITH_MORE, READING, outline
from orbweave.dbapi import DataError, Error, InterfaceError, NotAppliedError, ProgrammingError

Row = tuple[Any, ...]
Parameters = Sequence[Any] | Mapping[str, Any]
Column = tuple[str, str | None, None, None, None, None, None]
AUTOCOMMIT = "AUTOCOMMIT"


class Result(NamedTuple):
    """The result of a statement."""

    columns: Sequence[Column] = ()
    rows: Sequence[Row] = ()
    rowcount: int = -1
    lastrowid: int | None = None


class Connection(ABC):
    """A connection. Its first statement starts a transaction, unless `isolation_level` is `AUTOCOMMIT`.

    As with `sqlite3`, a `with` block commits or rolls back, and leaves the connection open.
    """

    ISOLATION_LEVELS: ClassVar[tuple[str, ...]]

    def __init__(self, isolation_level: str | None) -> None:
        self.isolation_level = isolation_level
        self._is_closed = False
        # The number of the call in which the open transaction began.
        self._call: int | None = None
        self._has_written = False

    @property
    def isolation_level(self) -> str | None:
        """How the next transaction starts. `None` selects the default."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is not None and level not in self.ISOLATION_LEVELS:
            message = f"unknown isolation level {level!r}: use one of {', '.join(self.ISOLATION_LEVELS)}"
            raise ProgrammingError(message)
        self._isolation_level = level

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. One from an earlier call of the component is not."""
        return self._call == _calls.state.number

    def cursor(self) -> "Cursor":
        """Creates a cursor."""
        self._check_open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = ()) -> "Cursor":
        """Runs a statement with a new cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Iterable[Parameters]) -> "Cursor":
        """Runs a statement for each set of parameters, with a new cursor."""
        return self.cursor().executemany(sql, rows)

    def commit(self) -> None:
        """Commits. The transaction has ended even if this fails."""
        self._check_open()
        if not self.in_transaction:
            is_lost, self._call = self._call is not None and self._has_written, None
            if is_lost:
                message = "the node rolled back the transaction, because the call in which it began has ended"
                raise NotAppliedError(message)
            return
        try:
            self._commit()
        except Error:
            self._rollback()
            raise
        finally:
            self._call = None

    def rollback(self) -> None:
        """Rolls back."""
        self._check_open()
        was_open, self._call = self.in_transaction, None
        if was_open:
            self._rollback()

    def close(self) -> None:
        """Closes the connection, which rolls back its transaction."""
        if not self._is_closed:
            self._is_closed, self._call = True, None
            self._drop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_details: object) -> None:
        (self.rollback if error_type else self.commit)()

    def _check_open(self) -> None:
        if self._is_closed:
            message = "the connection is closed"
            raise InterfaceError(message)

    def _execute(self, sql: str, parameters: Parameters) -> Result:
        self._check_open()
        verb = outline(sql).verb
        if verb in ENDING:
            (self.commit if verb in {"COMMIT", "END"} else self.rollback)()
            return Result()
        if verb == ENDING_WITH_MORE:
            message = "nothing may follow COMMIT or ROLLBACK: run BEGIN, or the next statement, separately"
            raise ProgrammingError(message)
        # SQLite would start a transaction of which `commit` knows nothing.
        if verb == "SAVEPOINT" and self.isolation_level == AUTOCOMMIT and not self.in_transaction:
            message = "SAVEPOINT needs a transaction: run BEGIN first"
            raise ProgrammingError(message)
        is_begin = verb in {"BEGIN", "START"}
        if not self.in_transaction and (is_begin or self.isolation_level != AUTOCOMMIT):
            self._begin(verb, sql if is_begin else None)
            self._call, self._has_written = _calls.state.number, False
            if is_begin:
                return Result()
        self._has_written |= verb not in READING
        return self._run(sql, parameters)

    def _run(self, sql: str, parameters: Parameters) -> Result:
        """Runs the application's statement."""
        return self._send(sql, parameters)

    def _commit(self) -> None:
        self._send("COMMIT")

    def _rollback(self) -> None:
        # If the session is lost meanwhile, so is the transaction, but the node waits for another `ROLLBACK`.
        for _ in range(2):
            with contextlib.suppress(Error):
                self._send("ROLLBACK")
                return

    @abstractmethod
    def _begin(self, verb: str, own_begin: str | None) -> None:
        """Starts a transaction for a statement with this verb, or with the application's own `BEGIN`."""

    @abstractmethod
    def _send(self, sql: str, parameters: Parameters = ()) -> Result:
        """Passes a statement to the node."""

    @abstractmethod
    def _drop(self) -> None:
        """Releases the node's resource."""


class Cursor:
    """A cursor. It holds all rows of its last statement."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self.lastrowid: int | None = None
        self._is_closed = False
        self._show(Result())

    def _show(self, result: Result) -> None:
        self.description = tuple(result.columns) or None
        self.rowcount = result.rowcount
        self._rows = iter(result.rows)
        if result.lastrowid is not None:
            self.lastrowid = result.lastrowid

    def execute(self, sql: str, parameters: Parameters = ()) -> Self:
        """Runs one statement."""
        self._check_open()
        self._show(Result())
        self._show(self.connection._execute(sql, parameters))  # noqa: SLF001
        return self

    def executemany(self, sql: str, rows: Iterable[Parameters]) -> Self:
        """Runs a statement for each set of parameters, and discards its rows."""
        total = sum(max(self.execute(sql, parameters).rowcount, 0) for parameters in rows)
        self._show(Result(rowcount=total))
        return self

    def fetchone(self) -> Row | None:
        """Returns the next row, if there is one."""
        return next(iter(self), None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        """Returns up to `size` rows, or `arraysize`."""
        return list(islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        """Returns the remaining rows."""
        return list(self)

    def setinputsizes(self, _sizes: object) -> None:
        """Does nothing, as DB-API allows."""

    def setoutputsize(self, _size: int, _column: int | None = None) -> None:
        """Does nothing, as DB-API allows."""

    def close(self) -> None:
        """Discards the remaining rows."""
        self._is_closed, self._rows = True, iter(())

    def __iter__(self) -> Iterator[Row]:
        self._check_open()
        return self._rows

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_details: object) -> None:
        self.close()

    def _check_open(self) -> None:
        if self._is_closed:
            message = "the cursor is closed"
            raise InterfaceError(message)


def valid_text(text: str) -> str:
    """Returns a text that can be passed to the node. The bindings would trap on a lone surrogate."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        message = f"a text is not valid Unicode: {error.reason}"
        raise DataError(message) from None
    return text
