"""Finds out what kind of statement a text is."""

import re
from functools import lru_cache
from typing import NamedTuple

# Comments and quoted texts match as a whole, so that the words in them are skipped.
TOKEN = re.compile(
    r"""--[^\n]* | /\*.*?\*/ | [Ee]'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*" | `[^`]*`
    | \$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$ | (?P<word>[()] | :?\w+)""",
    re.DOTALL | re.VERBOSE,
)
READING = frozenset({"SELECT", "VALUES", "TABLE"})
MODIFYING = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "MERGE"})
ENDING = frozenset({"COMMIT", "END", "ROLLBACK", "ABORT"})
# The verb of a text that goes on after it has ended a transaction, as with `COMMIT AND CHAIN`.
ENDING_WITH_MORE = "END AND MORE"
PLAIN_ENDING = re.compile(r"\w+( TRANSACTION| WORK)?( AND NO CHAIN)?")


class Statement(NamedTuple):
    """The outline of a statement."""

    # The main keyword in upper case, which follows any `WITH` clause. `ROLLBACK TO`, `COMMIT PREPARED` and
    # `ROLLBACK PREPARED` count as one keyword.
    verb: str
    has_returning: bool
    # The distinct parameters of the form `:name`, in order.
    names: tuple[str, ...]


@lru_cache(maxsize=256)
def outline(sql: str) -> Statement:
    """Returns the outline of a statement. That of an invalid one is arbitrary."""
    depth, words, names = 0, [], []
    for match in TOKEN.finditer(sql):
        word = match["word"] or ""
        if word in {"(", ")"}:
            depth += 1 if word == "(" else -1
        elif word.startswith(":"):
            names.append(word[1:])
        elif word and depth == 0:
            words.append(word.upper())
    verb = words[0] if words else ""
    if verb == "WITH":
        verb = next((word for word in words if word in READING or word in MODIFYING), verb)
    elif verb == "ROLLBACK" and "TO" in words:
        verb = "ROLLBACK TO"
    elif verb in ENDING and words[1:2] == ["PREPARED"]:
        verb += " PREPARED"
    elif verb in ENDING and not PLAIN_ENDING.fullmatch(" ".join(words)):
        verb = ENDING_WITH_MORE
    return Statement(verb, "RETURNING" in words, tuple(dict.fromkeys(names)))
