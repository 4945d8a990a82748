"""A to-do list on one page, in a store that all replicas share."""

from html import escape

import web
from componentize_py_types import Err
from wit_world import exports
from wit_world.imports import atomics, batch, store
from wit_world.imports.types import IncomingRequest, Method_Post, ResponseOutparam

TEXT_LENGTH_MAX = 200
# Maximum number of items read at a time.
SHOWN_MAX = 1000

PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>To do</title>
<style>
  body {{ font: 1.1rem system-ui; max-width: 32rem; margin: 3rem auto; padding: 0 1rem }}
  form {{ display: flex; gap: 1rem; margin: .5rem 0 }}
  input, span {{ flex: 1; font: inherit; overflow-wrap: anywhere }}
</style>
<h1>To do</h1>
{items}
<form method="post"><input name="add" maxlength="{length}" required autofocus><button>Add</button></form>
"""
ITEM = '<form method="post"><span>{text}</span><button name="done" value="{key}">Done</button></form>'


class IncomingHandler(exports.IncomingHandler):
    """`wasi:http/incoming-handler`."""

    def handle(self, request: IncomingRequest, response_out: ResponseOutparam) -> None:
        try:
            items = store.open("")
            if isinstance(request.method(), Method_Post):
                change(items, web.read_form(request))
                web.redirect(response_out, request.path_with_query() or "/")
            else:
                web.respond(response_out, 200, page(items))
        except Err as error:
            web.respond(response_out, 503, f"<p>The store does not answer: {escape(str(error.value))}")


def change(items: store.Bucket, form: dict[str, str]) -> None:
    """Adds an item, or removes one that is done."""
    if text := form.get("add", "").strip():
        number = atomics.increment(store.open("numbers"), "last", 1)
        # One key per item, so that concurrent additions do not overwrite each other.
        items.set(f"{number:08}", text[:TEXT_LENGTH_MAX].encode())
    if key := form.get("done"):
        items.delete(key)


def page(items: store.Bucket) -> str:
    """Shows the items, the oldest first."""
    keys: list[str] = []
    cursor = None
    while True:
        found = items.list_keys(cursor)
        keys += found.keys
        cursor = found.cursor
        if cursor is None:
            break
    # An item that was removed concurrently has no value.
    entries = [entry for entry in batch.get_many(items, sorted(keys)[:SHOWN_MAX]) if entry]
    rows = [ITEM.format(key=escape(key), text=escape(text.decode())) for key, text in entries]
    return PAGE.format(items="\n".join(rows), length=TEXT_LENGTH_MAX)
