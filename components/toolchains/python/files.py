"""A program that reads its bundled files and writes to its scratch directory, using the standard library."""

import tempfile
from pathlib import Path

from wit_world import exports

SCRATCH = Path("/tmp")  # noqa: S108  The manifest mounts a scratch directory here.


class Run(exports.Run):
    """`wasi:cli/run`."""

    def run(self) -> None:
        kept = SCRATCH / "kept.txt"
        kept.write_text(Path("/assets/names.txt").read_text())
        with tempfile.NamedTemporaryFile("w+", dir=SCRATCH, delete=False) as file:
            file.write("a temporary file")
            file.seek(0)
            print("python:", kept.read_text(), "and", file.read())
        Path(file.name).unlink()
        print(*(file.name for file in SCRATCH.iterdir()))
        try:
            Path("/assets/names.txt").write_text("mine")
        except OSError as error:
            print(type(error).__name__)
