"""Makes the interpreter in a component behave like an ordinary one.

The build imports `component.py`, and saves the interpreter's memory as the snapshot from which instances
start. The project has the same paths during the build and afterwards, so the import system needs no help.
"""

import contextlib
import gc
import hashlib
import importlib
import json
import os
import pkgutil
import random
import sys
import traceback
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType

from orbweave import _calls, _passwords, _scan, _snapshot, _ssl
from orbweave._snapshot import LIBRARY, PACKAGES, SOURCES, BuildError

# The directory through which the build receives the standard library and the report.
WORK = PACKAGES / ".orbweave"
# Parts of the standard library that need a screen, a terminal or pip.
OMITTED = {"__pycache__", "curses", "ensurepip", "idlelib", "tkinter", "turtle.py", "turtledemo", "venv"}
TEMPORARY = Path("/tmp")  # noqa: S108
# The function that adapts a module after its import, as a module of this package and a name in it.
ADAPTERS = {
    "anyio._backends._asyncio": ("_loop", "adapt_anyio"),
    "asyncio": ("_loop", "adapt_asyncio"),
    "http.client": ("_http_client", "adapt_http_client"),
    "httpx": ("_httpx", "adapt_httpx"),
    "sqlalchemy": ("_sqlalchemy", "adapt_sqlalchemy"),
    "urllib3": ("_http_client", "adapt_urllib3"),
}


def install() -> None:
    """Supplies what the engine lacks, and starts to watch the build. Importing `orbweave` calls it."""
    if early := sorted(ADAPTERS.keys() & sys.modules.keys()):
        message = f"src/component.py must import orbweave before {early[0]}"
        raise BuildError(message)
    vars(hashlib).update(pbkdf2_hmac=_passwords.pbkdf2_hmac, scrypt=_passwords.scrypt)
    sys.modules["ssl"] = _ssl
    sys.meta_path.insert(0, AdaptingFinder())
    _snapshot.watch()


def prepare() -> None:
    """Imports the libraries that the files in `src` import. Call it on the last line of `component.py`."""
    _snapshot.check_random()
    world = importlib.import_module("wit_world")
    for module in pkgutil.walk_packages(world.__path__, "wit_world."):
        importlib.import_module(module.name)
    # Web frameworks load this codec on their first request.
    importlib.import_module("encodings.idna")
    try:
        imports = _scan.library_imports(SOURCES)
    except SyntaxError as error:
        raise error.with_traceback(None) from None
    for statement in imports:
        preload(statement)
    notes = _snapshot.finish()

    if not (WORK / "python").exists():
        copy_library(LIBRARY, WORK / "partial")
        (WORK / "partial").rename(WORK / "python")
    files = [
        str(vars(module).get("__file__")) for module in sys.modules.values() if type(module) is ModuleType
    ]
    has_sources = any(file.startswith(f"{SOURCES}/") and file != f"{SOURCES}/component.py" for file in files)
    is_specific = has_sources or _snapshot.state.has_read_data
    (WORK / "report.json").write_text(json.dumps({"notes": notes, "has_sources": is_specific}))

    if sys.modules.keys() & {"wit_world.imports.postgres", "wit_world.imports.sqlite"}:
        _calls.count_calls(sys.modules["component"])
    start_before_first_call(needs_files=not has_sources)
    # Instances share the snapshot's memory until they write to it, as the garbage collector would.
    gc.collect()
    gc.freeze()


def preload(statement: _scan.Import) -> None:
    """Imports a library. Fails if it is required, and can never be imported."""
    try:
        with _snapshot.importing(statement.module):
            __import__(statement.module, fromlist=statement.names)
    except ImportError as error:
        if statement.is_required:
            message = f"{statement.place} imports {statement.module}, but {explain(error)}"
            raise BuildError(message) from None
    except Exception as error:  # noqa: BLE001
        # The library may need settings that the application makes first, as Django's models do.
        _snapshot.note(f"{statement.module} is imported when an instance starts: {type(error).__name__}")


def explain(error: ImportError) -> str:
    """Returns why a module is missing, and what to do."""
    cause: BaseException | None = error
    while cause and not isinstance(cause, ModuleNotFoundError):
        cause = cause.__cause__ or cause.__context__
    name = cause.name if isinstance(cause, ModuleNotFoundError) else None
    if not name:
        return f"that fails: {traceback.format_exception_only(error)[-1].strip()}"
    if name.partition(".")[0] in sys.stdlib_module_names:
        return f"the engine lacks the standard module {name}; choose a library that does not need it"
    if name.startswith("wit_world."):
        return "the world lacks that interface; add it to wit/world.wit"
    if any(file.suffix in {".so", ".pyd"} for file in PACKAGES.glob(name.replace(".", "/") + ".*")):
        return f"{name} is native code, which a component cannot run; choose a package in pure Python"
    return f"{name} is not installed; add its package to requirements.txt"


def copy_library(source: Path, target: Path) -> None:
    """Copies the standard library, which is otherwise visible only during the build."""
    target.mkdir(parents=True, exist_ok=True)
    for entry in source.iterdir():
        if entry.name in OMITTED:
            continue
        if entry.is_dir():
            copy_library(entry, target / entry.name)
        else:
            (target / entry.name).write_bytes(entry.read_bytes())


def start_before_first_call(*, needs_files: bool) -> None:
    """Hooks `start` into `random.seed`, which componentize-py calls once it has set the environment."""
    seed = random.seed

    def seed_and_start() -> None:
        vars(random).update(seed=seed)
        seed()
        start(needs_files=needs_files)

    vars(random).update(seed=seed_and_start)


def start(*, needs_files: bool) -> None:
    """Prepares a new instance."""
    _snapshot.reseed()
    if SOURCES.is_dir():
        os.chdir(SOURCES)
    elif needs_files:
        print(
            "The component's files are not mounted: deploy it with the orbweave that built it",
            file=sys.stderr,
        )
    # The instances of a replica share this directory, so only the first one compiles a module.
    sys.dont_write_bytecode = not TEMPORARY.is_dir()
    sys.pycache_prefix = str(TEMPORARY / ".pycache")
    SourceFileLoader.set_data = write_bytecode  # type: ignore[method-assign,assignment]


def write_bytecode(_loader: SourceFileLoader, path: str, data: bytes, **_options: int) -> None:
    """Caches bytecode. Python's own temporary name is an address, which is the same in all instances."""
    partial = Path(f"{path}.{os.urandom(8).hex()}")
    try:
        partial.parent.mkdir(parents=True, exist_ok=True)
        partial.write_bytes(data)
        partial.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            partial.unlink()


class AdaptingFinder:
    """Finds the modules in `ADAPTERS`."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: object = None, /
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in ADAPTERS else None
        if spec and spec.origin:
            spec.loader = AdaptingLoader(name, spec.origin)
        return spec


class AdaptingLoader(SourceFileLoader):
    """Loads a module, and runs its adapter."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        adapter, function = ADAPTERS[self.name]
        getattr(importlib.import_module(f"orbweave.{adapter}"), function)(module)
