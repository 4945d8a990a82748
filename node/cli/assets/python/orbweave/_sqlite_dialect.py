"""SQLAlchemy's dialect for `orbweave.sqlite`."""

from typing import Any

from sqlalchemy.dialects.sqlite.base import SQLiteDialect

from orbweave._sqlalchemy import Driver


class Dialect(Driver, SQLiteDialect):
    """`sqlite+orbweave`."""

    interface = "sqlite"
    supports_statement_cache = True
    returns_native_bytes = True

    def get_isolation_level(self, dbapi_connection: Any) -> Any:  # noqa: ANN401
        return dbapi_connection.isolation_level or "SERIALIZABLE"

    def _get_server_version_info(self, connection: Any) -> Any:  # noqa: ANN401, ARG002
        return self.loaded_dbapi.sqlite_version_info
