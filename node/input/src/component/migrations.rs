//! Bundles the migrations of a manifest's SQLite databases with its component.

use super::Component;
use crate::manifest::model::Uses;
use orbweave_failure::Failure;
use orbweave_wasm::MIGRATIONS_DIR;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Maximum size of one migration.
const MIGRATION_BYTES_MAX: u64 = 16 << 20;

impl Component {
    /// Bundles the files of `uses.files` and the migrations of `uses.sqlite`. Paths are relative to `base_dir`.
    #[doc(hidden)]
    pub fn with_files_and_migrations(self, uses: &Uses, base_dir: &Path) -> Result<Self, Failure> {
        let mut all = BTreeMap::new();
        for (database, dir) in uses.migrations() {
            let field = format!("uses.sqlite.{database}.migrations");
            let files = list_migrations(&base_dir.join(dir)).map_err(|failure| failure.about(field))?;
            all.extend(
                files.into_iter().map(|(name, path)| (format!("{MIGRATIONS_DIR}/{database}/{name}"), path)),
            );
        }
        self.bundle(&uses.files, &all, base_dir)
    }
}

/// Returns the `.sql` files of a directory by name. Hidden files belong to editors, and are left out.
fn list_migrations(dir: &Path) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let unreadable = |path: &Path, error| {
        Failure::new(format!("cannot read {}: {error}", path.display()))
            .fix("name a directory of .sql files in UTF-8, relative to the manifest")
    };
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).map_err(|error| unreadable(dir, error))? {
        let entry = entry.map_err(|error| unreadable(dir, error))?;
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        if name.starts_with('.') {
            continue;
        }
        if !is_sql(&path) {
            if fs::read_dir(&path).into_iter().flatten().flatten().any(|inner| is_sql(&inner.path())) {
                return Err(Failure::new(format!("the .sql files in the subdirectory {name} would not run"))
                    .fix(format!("move each migration into {}, and other files out of it", dir.display())));
            }
            continue;
        }
        if format!(".{}", name.to_ascii_lowercase()).ends_with(".down.sql") {
            return Err(Failure::new(format!(
                "{name} looks like it undoes a migration, but every file would run"
            ))
            .fix("move it out of the directory"));
        }
        let metadata = fs::metadata(&path).map_err(|error| unreadable(&path, error))?;
        if !metadata.is_file() || metadata.len() > MIGRATION_BYTES_MAX {
            let max_mib = MIGRATION_BYTES_MAX >> 20;
            return Err(Failure::new(format!("{name} is not a file of at most {max_mib} MiB"))
                .fix("split it, or move it out of the directory"));
        }
        fs::read_to_string(&path).map_err(|error| unreadable(&path, error))?;
        files.insert(name, path);
    }
    let number = |name: &str| name.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u128>().ok();
    let is_out_of_order =
        |(one, next): &(&String, &String)| number(one).zip(number(next)).is_some_and(|(a, b)| a > b);
    if let Some((one, next)) = files.keys().zip(files.keys().skip(1)).find(is_out_of_order) {
        return Err(Failure::new(format!(
            "{one} would run before {next}, because names are compared as text"
        ))
        .fix("give all numbers the same length, as in 0002 and 0010"));
    }
    if files.is_empty() {
        return Err(Failure::new(format!("{} has no .sql file", dir.display()))
            .fix("add one, such as 0001-tables.sql, or remove `migrations`"));
    }
    Ok(files)
}

fn is_sql(path: &Path) -> bool {
    path.extension().is_some_and(|end| end.eq_ignore_ascii_case("sql"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::parse_yaml;
    use orbweave_wasm::bundled_migrations;

    fn bundle(files: &[&str]) -> Result<Component, String> {
        let temp = tempfile::tempdir().unwrap();
        fs::create_dir_all(temp.path().join("sql/inner")).unwrap();
        files.iter().for_each(|name| fs::write(temp.path().join("sql").join(name), name).unwrap());
        let component = Component {
            bytes: b"\0asm\x0d\0\x01\0"[..].into(),
            interfaces: Default::default(),
            name: "empty".to_owned(),
            user_notes: Vec::new(),
        };
        let uses =
            parse_yaml("{ sqlite: { a: { migrations: sql }, b: mesh }, files: { /sql: sql } }").unwrap();
        component.with_files_and_migrations(&uses, temp.path()).map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_sql_files_are_bundled_for_their_database() {
        let component = bundle(&["02.SQL", "01.sql", "README.md", ".#01.sql", "inner/notes.md"]).unwrap();
        let found = Vec::from_iter(bundled_migrations(&component.bytes, "a"));
        assert_eq!(found, [("01.sql", &b"01.sql"[..]), ("02.SQL", b"02.SQL")]);
        assert!(bundled_migrations(&component.bytes, "b").is_empty());
    }

    #[test]
    fn a_directory_that_would_not_run_as_intended_is_refused() {
        for (files, expected) in [
            (&["README.md"][..], "has no .sql file"),
            (&["2-b.sql", "10-c.sql"], "10-c.sql would run before 2-b.sql"),
            (&["1.up.sql", "1.down.sql"], "undoes a migration"),
            (&["1.sql", "inner/migration.sql"], "subdirectory inner would not run"),
        ] {
            let error = bundle(files).err().unwrap();
            assert!(error.contains("uses.sqlite.a.migrations") && error.contains(expected), "{error}");
        }
    }
}
