"""An mdBook preprocessor for links that leave `docs`, whose targets the book does not contain.

If ORBWEAVE_SOURCE_URL is the address under which the repository's files are served, the links lead there.
Otherwise each becomes its text, with the file's path as a tooltip.
"""

import json
import os
import posixpath
import re
import sys

LINK = re.compile(r"\[([^\[\]]*)\]\(([^):#][^):]*)\)")
SOURCE_URL = os.environ.get("ORBWEAVE_SOURCE_URL", "").rstrip("/")


def rewrite_link(link, directory):
    path = posixpath.normpath(posixpath.join("docs", directory, link[2]))
    if path == "docs/README.md":
        # mdBook renames the index, but not the links to it.
        return link[0].replace("README.md", "index.md")
    if path.startswith("docs/"):
        return link[0]
    if SOURCE_URL:
        return f"[{link[1]}]({SOURCE_URL}/{path})"
    return f'<abbr title="{path}">{link[1]}</abbr>'


def rewrite_chapters(items):
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        directory = posixpath.dirname(chapter["path"])
        chapter["content"] = LINK.sub(lambda link: rewrite_link(link, directory), chapter["content"])
        rewrite_chapters(chapter["sub_items"])


# mdBook first runs `book.py supports RENDERER`, and expects exit code 0.
if len(sys.argv) == 1:
    _context, book = json.load(sys.stdin)
    rewrite_chapters(book["items"])
    json.dump(book, sys.stdout)
