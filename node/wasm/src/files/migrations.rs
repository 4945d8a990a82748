//! The migrations of SQLite databases, which are bundled with a component and therefore signed with its release.

use std::collections::BTreeMap;

/// The bundled directory that has a directory of migrations for each database.
#[doc(hidden)]
pub const MIGRATIONS_DIR: &str = ".orbweave-migrations";

/// Returns a database's migrations by their file names, which are in the order in which they must run.
#[doc(hidden)]
pub fn bundled_migrations<'a>(component: &'a [u8], database: &str) -> BTreeMap<&'a str, &'a [u8]> {
    let prefix = format!("{MIGRATIONS_DIR}/{database}/");
    let files = super::own::bundled(component).unwrap_or_default().into_iter();
    files.filter_map(|(path, bytes)| Some((path.strip_prefix(&prefix)?, &**bytes?))).collect()
}
