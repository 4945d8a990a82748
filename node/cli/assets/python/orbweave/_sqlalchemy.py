"""Gives SQLAlchemy the URLs `sqlite+orbweave:///NAME` and `postgresql+orbweave:///NAME`."""

import contextlib
import importlib
from importlib.util import find_spec
from types import ModuleType
from typing import Any

from sqlalchemy.dialects import registry
from sqlalchemy.engine import URL
from sqlalchemy.engine.default import DefaultDialect
from sqlalchemy.exc import ArgumentError

# The name of each database in SQLAlchemy, and that of its interface.
DATABASES = {"sqlite": "sqlite", "postgresql": "postgres"}


def adapt_sqlalchemy(_module: ModuleType) -> None:
    """Registers the dialects. Imports those that the world can use, so that they are in the snapshot."""
    for name, interface in DATABASES.items():
        registry.register(f"{name}.orbweave", f"orbweave._{interface}_dialect", "Dialect")
        if find_spec(f"wit_world.imports.{interface}"):
            # The world may have another interface with that name.
            with contextlib.suppress(AttributeError):
                importlib.import_module(f"orbweave.{interface}")
                importlib.import_module(f"orbweave._{interface}_dialect")


class Driver(DefaultDialect):
    """What the two dialects share."""

    driver = "orbweave"
    interface: str

    @classmethod
    def import_dbapi(cls) -> Any:  # noqa: ANN401
        if not find_spec(f"wit_world.imports.{cls.interface}"):
            version = "3.0.0" if cls.interface == "sqlite" else "4.0.0"
            message = f"add `import spin:{cls.interface}/{cls.interface}@{version};` to wit/world.wit"
            raise ImportError(message)
        return importlib.import_module(f"orbweave.{cls.interface}")

    def create_connect_args(self, url: URL) -> tuple[list[str], dict[str, Any]]:
        if url.host or url.port or url.username or url.password or url.query:
            message = f"use the URL {url.drivername}:///NAME, with a name from `uses.{self.interface}`"
            raise ArgumentError(message)
        return [url.database or "default"], {}

    def get_isolation_level_values(self, dbapi_conn: Any) -> Any:  # noqa: ANN401
        return dbapi_conn.ISOLATION_LEVELS

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:  # noqa: ANN401
        dbapi_connection.isolation_level = level

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:  # noqa: ANN401
        return bool(dbapi_conn.isolation_level == "AUTOCOMMIT")
