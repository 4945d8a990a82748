"""Tests the application without WebAssembly."""

import unittest

import app


class AppTest(unittest.TestCase):
    """Tests a task."""

    def test_words_are_counted(self) -> None:
        self.assertEqual(app.process("one two\nthree\n"), "3 words")
