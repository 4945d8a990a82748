"""Tests the application without WebAssembly, on a database in memory."""

import sqlite3
import unittest
from pathlib import Path

from sqlalchemy import create_engine

from app import create_app


class AppTest(unittest.TestCase):
    """Tests the routes."""

    def setUp(self) -> None:
        database = sqlite3.connect(":memory:")
        self.addCleanup(database.close)
        for migration in sorted(Path(__file__).parents[1].glob("migrations/*.sql")):
            database.executescript(migration.read_text())
        self.client = create_app(create_engine("sqlite://", creator=lambda: database)).test_client()

    def test_note_is_stored(self) -> None:
        self.assertEqual(self.client.get("/notes/monday").status_code, 404)
        self.client.put("/notes/monday", data="buy tea")
        self.client.put("/notes/monday", data="buy milk")
        self.assertEqual(self.client.get("/notes/monday").text, "buy milk")
        self.assertEqual(self.client.get("/notes").json, ["monday"])
