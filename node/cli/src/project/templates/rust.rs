//! The files of a new Rust project.

use super::File;
use crate::args::project::Template;

pub(super) fn files(template: Template) -> Vec<File> {
    let is_http = template.is_http();
    let mut files = vec![
        // `cargo package` leaves out directories that contain a file named `Cargo.toml`.
        ("Cargo.toml", asset!("rust/Cargo.toml.txt")),
        ("Cargo.lock", asset!("rust/Cargo.lock.txt")),
        ("src/lib.rs", if is_http { asset!("rust/http/lib.rs") } else { asset!("rust/lib.rs") }),
        ("src/app.rs", asset_of!(template, "rust", "app.rs")),
        ("src/component.rs", asset_of!(template, "rust", "component.rs")),
    ];
    files.extend(is_http.then_some(("src/websocket.rs", asset!("rust/http/websocket.rs"))));
    files
}

/// Makes the HTTP template keep its notes in a database.
pub(super) fn adapt(path: &str, text: &mut String, template: Template) {
    *text = match (path, template) {
        ("src/app.rs", Template::Database) => text
            .replace("notes in a key-value store", "notes in an SQLite database")
            .replace("/// A key-value store.", "/// The notes, by their titles."),
        ("src/component.rs", Template::Database) => {
            let Some((head, rest)) = text.split_once("/// The store that") else { return };
            let Some((_, tail)) = rest.split_once("fn read_request") else { return };
            let head = head
                .replace("`wasi:keyvalue`", "`spin:sqlite`")
                .replace("use wasi::keyvalue::store;\n", "")
                .replace("use std::", "use spin::sqlite::sqlite::{Connection, RowResult, Value};\nuse std::");
            format!("{head}{}\nfn read_request{tail}", asset!("rust/database/store.rs"))
        }
        _ => return,
    };
}
