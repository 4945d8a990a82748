"""SQLAlchemy's dialect for `orbweave.postgres`."""

import datetime as dt
import decimal
import uuid
from collections.abc import Callable
from typing import Any

from sqlalchemy import cast, type_coerce, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql.base import PGDialect

from orbweave._sqlalchemy import Driver

Processor = Callable[[Any], Any] | None


def with_cast(base: type, **methods: object) -> type:
    """Returns a type whose parameters have a cast, because the server cannot always infer their types."""
    return type(base.__name__, (base,), {"render_bind_cast": True, **methods})


def no_processor(*_arguments: object) -> Processor:
    """Leaves values as they are."""
    return None


def read_number(self: types.Numeric[Any], *_arguments: object) -> Processor:
    """Converts to the column's Python type, since an expression may have another type on the server."""
    convert = decimal.Decimal if self.asdecimal else float
    return lambda value: None if value is None else convert(str(value))


def read_datetime(self: types.DateTime, *_arguments: object) -> Processor:
    """Adds the zone, which the interface omits."""
    return (lambda value: value and value.replace(tzinfo=dt.UTC)) if self.timezone else None


class Interval(postgresql.INTERVAL):
    """An interval whose parameters have a cast."""

    render_bind_cast = True

    @classmethod
    def adapt_emulated_to_native(cls, interval: Any, **_options: object) -> "Interval":  # type: ignore[override]  # noqa: ANN401
        return cls(precision=interval.second_precision)


class Array(postgresql.ARRAY[Any]):
    """An array. Booleans and floats are read as text, because the interface has no arrays of them."""

    render_bind_cast = True

    def _parser(self) -> Processor:
        if isinstance(self.item_type, types.Boolean):
            return lambda text: text == "true"
        if isinstance(self.item_type, types.Uuid) and self.item_type.as_uuid:
            return uuid.UUID
        return float if isinstance(self.item_type, types.Float) else None

    def column_expression(self, colexpr: Any) -> Any:  # noqa: ANN401
        return type_coerce(cast(colexpr, postgresql.ARRAY(types.Text)), self) if self._parser() else colexpr

    def result_processor(self, dialect: Any, coltype: object) -> Any:  # noqa: ANN401
        parse, process = self._parser(), super().result_processor(dialect, coltype)
        if not parse or not process:
            return process
        return lambda items: process(items and [item and parse(item) for item in items])


class Dialect(Driver, PGDialect):
    """`postgresql+orbweave`."""

    interface = "postgres"
    supports_statement_cache = True
    supports_native_decimal = True
    colspecs = {  # noqa: RUF012
        **PGDialect.colspecs,
        **{
            generic: with_cast(PGDialect.colspecs.get(generic, generic))
            for generic in (
                types.BigInteger,
                types.Boolean,
                types.Date,
                types.Integer,
                types.LargeBinary,
                types.SmallInteger,
                types.String,
                types.Time,
                postgresql.OID,
                postgresql.REGCLASS,
                postgresql.REGCONFIG,
            )
        },
        **{
            number: with_cast(number, bind_processor=no_processor, result_processor=read_number)
            for number in (types.Float, types.Numeric)
        },
        types.ARRAY: Array,
        types.DateTime: with_cast(types.DateTime, result_processor=read_datetime),
        types.JSON.JSONIntIndexType: with_cast(types.JSON.JSONIntIndexType, __visit_name__="json_int_index"),
        types.JSON.JSONStrIndexType: with_cast(types.JSON.JSONStrIndexType, __visit_name__="json_str_index"),
        types.Interval: Interval,
        postgresql.INTERVAL: Interval,
        postgresql.CITEXT: postgresql.CITEXT,
    }
