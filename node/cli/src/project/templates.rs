//! The files of new projects. Their sources are in `assets/templates`.

use crate::args::project::{Language, Template};
use orbweave_model::WorkloadName;

/// A file's path in the project, and its text.
type File = (&'static str, &'static str);

macro_rules! asset {
    ($($part:expr),+) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/assets/templates/", $($part),+))
    };
}

/// Selects the file with this name in the directory of a template.
macro_rules! asset_of {
    ($template:expr, $dir:literal, $name:literal) => {
        match $template {
            Template::Http | Template::Asgi | Template::Database => asset!($dir, "/http/", $name),
            Template::Messages => asset!($dir, "/messages/", $name),
            Template::Job => asset!($dir, "/job/", $name),
        }
    };
}

/// Like `asset_of`, for a file of which the template `database` has its own version.
macro_rules! own_asset_of {
    ($template:expr, $dir:literal, $name:literal) => {
        match $template {
            Template::Database => asset!($dir, "/database/", $name),
            other => asset_of!(other, $dir, $name),
        }
    };
}

mod javascript;
mod python;
mod rust;

macro_rules! wit_packages {
    ($($name:literal),+) => {
        [$((concat!("wit/deps/", $name, ".wit"), include_str!(concat!("../../assets/wit/", $name, ".wit")))),+]
    };
}

/// Every project has all of these packages, so that a new import needs only a line in its world.
const WIT_PACKAGES: [File; 16] = wit_packages!(
    "blobstore",
    "cli",
    "clocks",
    "config",
    "filesystem",
    "http",
    "io",
    "keyvalue-draft2",
    "logging",
    "mesh",
    "messaging",
    "otel",
    "postgres",
    "random",
    "sockets",
    "sqlite"
);

/// Returns the path and the text of each file of a new project.
pub(super) fn render(
    name: &WorkloadName,
    language: Language,
    template: Template,
) -> Vec<(&'static str, String)> {
    let (sources, instructions, memory) = match language {
        Language::Rust => (rust::files(template), asset!("rust/instructions.txt"), "64Mi"),
        Language::Python => (python::files(template), asset!("python/instructions.txt"), "128Mi"),
        Language::Javascript | Language::Typescript => {
            (javascript::files(template, language), asset!("javascript/instructions.txt"), "256Mi")
        }
    };
    let extension = if language == Language::Typescript { "ts" } else { "js" };
    let fill = |text: &str| {
        text.replace("{{name}}", name.as_str())
            .replace("{{memory}}", memory)
            .replace("{{extension}}", extension)
    };
    let readme =
        [asset_of!(template, "common", "introduction.txt"), instructions, asset!("common/files.txt")];
    let mut files = vec![
        ("README.md", fill(&readme.concat())),
        ("orbweave.yaml", fill(asset_of!(template, "common", "orbweave.yaml.txt"))),
    ];
    let common = [
        (".gitignore", asset!("common/gitignore")),
        ("wit/world.wit", asset_of!(template, "common", "world.wit")),
    ];
    let input = (template == Template::Job).then_some(("input.txt", asset!("common/job/input.txt")));
    let migration = (template == Template::Database)
        .then_some(("migrations/0001-notes.sql", asset!("common/database/0001-notes.sql")));
    let unchanged = sources.into_iter().chain(common).chain(input).chain(migration).chain(WIT_PACKAGES);
    files.extend(unchanged.map(|(path, text)| (path, text.to_owned())));
    for (path, text) in &mut files {
        if template == Template::Database {
            use_database(path, text);
        }
        match language {
            Language::Rust => rust::adapt(path, text, template),
            Language::Python => python::adapt(path, text, template),
            Language::Javascript | Language::Typescript => javascript::adapt(path, text, template),
        }
    }
    files
}

/// Makes a common file of the HTTP template use a database in place of its key-value store.
fn use_database(path: &str, text: &mut String) {
    let (old, new) = match path {
        "README.md" => ("key-value store.", "SQLite database."),
        "orbweave.yaml" => {
            ("keyvalue: { default: mesh }", "sqlite: { default: { mesh: 64Mi, migrations: migrations } }")
        }
        "wit/world.wit" => ("wasi:keyvalue/store@0.2.0-draft2", "spin:sqlite/sqlite@3.0.0"),
        _ => return,
    };
    *text = text.replacen(old, new, 1);
    if path == "README.md" {
        text.push_str(asset!("common/database/files.txt"));
    }
}
