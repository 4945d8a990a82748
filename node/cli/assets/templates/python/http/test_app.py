"""Tests the application without WebAssembly."""

import unittest

from app import create_app


class MemoryStore(dict[str, bytes]):
    """A store in a dictionary."""

    def set(self, key: str, value: bytes) -> None:
        self[key] = value


class AppTest(unittest.TestCase):
    """Tests the routes."""

    def test_note_is_stored(self) -> None:
        client = create_app(MemoryStore()).test_client()
        self.assertEqual(client.get("/notes/monday").status_code, 404)
        client.put("/notes/monday", data="buy milk")
        self.assertEqual(client.get("/notes/monday").text, "buy milk")
