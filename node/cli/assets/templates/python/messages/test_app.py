"""Tests the application without WebAssembly."""

import unittest

import app


class AppTest(unittest.TestCase):
    """Tests the handler."""

    def test_message_is_described(self) -> None:
        self.assertEqual(app.handle("orders.new", b"tea"), "Received on orders.new: tea")
