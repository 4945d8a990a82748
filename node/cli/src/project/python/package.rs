//! The Python package `orbweave`, which connects applications to WASI. Its source is in `assets/python`.

use crate::project::tools::file_failure;
use orbweave_failure::Failure;
use std::fs;
use std::path::Path;

macro_rules! files {
    ($($name:literal),+) => {
        [$(($name, include_bytes!(concat!("../../../assets/python/orbweave/", $name)).as_slice())),+]
    };
}

/// The name and the contents of each file.
pub(super) const FILES: [(&str, &[u8]); 26] = files!(
    "__init__.py",
    "_calls.py",
    "_client.py",
    "_connection.py",
    "_http_client.py",
    "_httpx.py",
    "_kdf.abi3.so",
    "_loop.py",
    "_passwords.py",
    "_postgres_dialect.py",
    "_scan.py",
    "_server.py",
    "_snapshot.py",
    "_sqlalchemy.py",
    "_sqlite_dialect.py",
    "_ssl.py",
    "_statement.py",
    "_streams.py",
    "asgi.py",
    "dbapi.py",
    "postgres.py",
    "py.typed",
    "runtime.py",
    "sqlite.py",
    "websocket.py",
    "wsgi.py"
);

/// Returns whether a project's `component.py` imports the package. Those of earlier releases do not.
pub(super) fn is_imported_by(source: &str) -> bool {
    source.lines().any(|line| {
        let mut words = line.split([' ', '.', ',']);
        matches!((words.next(), words.next()), (Some("from" | "import"), Some("orbweave")))
    })
}

/// Writes the files that differ into `dir`, so that Python's cached bytecode stays valid.
pub(super) fn install(dir: &Path) -> Result<(), Failure> {
    fs::create_dir_all(dir).map_err(|e| file_failure("create", dir, &e))?;
    for (name, contents) in FILES {
        let path = dir.join(name);
        if !fs::read(&path).is_ok_and(|installed| installed == contents) {
            fs::write(&path, contents).map_err(|e| file_failure("write", &path, &e))?;
        }
    }
    Ok(())
}
