//! The files of a new JavaScript or TypeScript project.

use super::File;
use crate::args::project::{Language, Template};

/// Lists files of `assets/templates/javascript`, with the directory that gets them in the project.
macro_rules! files_in {
    ($dir:literal, $($name:literal),+) => {
        &[$((concat!($dir, $name), asset!("javascript/", $name))),+]
    };
}

const TOOLS: &[File] = files_in!("", "tools/componentize.js", "tools/bundle.js");
const RUNTIME: &[File] = files_in!(
    "src/",
    "runtime/crypto/curves.js",
    "runtime/crypto/derivation.js",
    "runtime/crypto/hmac.js",
    "runtime/crypto/index.js",
    "runtime/crypto/keys.js",
    "runtime/crypto/provider.d.ts",
    "runtime/crypto/rsa.js",
    "runtime/crypto/secret.js",
    "runtime/fetch.js",
    "runtime/form.js",
    "runtime/globals.js",
    "runtime/index.js",
    "runtime/positions.js",
    "runtime/provided.d.ts",
    "runtime/response.js",
    "runtime/stack.js",
    "runtime/startup.js"
);
const HTTP_RUNTIME: &[File] =
    files_in!("src/", "runtime/request.js", "runtime/serve.js", "runtime/websocket.js");
const DATABASE_RUNTIME: &[File] = files_in!(
    "src/",
    "runtime/kysely/driver.js",
    "runtime/kysely/errors.js",
    "runtime/kysely/postgres.js",
    "runtime/kysely/sqlite.js"
);
/// The entries of `package.json` that only the template `database` needs.
const DATABASE_PACKAGES: [&str; 2] = ["kysely", "sql.js"];

/// A TypeScript project differs in the application. The code that connects it to WASI is JavaScript with type
/// annotations in both.
pub(super) fn files(template: Template, language: Language) -> Vec<File> {
    let (test, config) =
        (own_asset_of!(template, "javascript", "app.test.js"), asset!("javascript/tsconfig.json"));
    let mut files = if language == Language::Typescript {
        let app = own_asset_of!(template, "typescript", "app.ts");
        vec![("src/app.ts", app), ("src/app.test.ts", test), ("tsconfig.json", config)]
    } else {
        let app = own_asset_of!(template, "javascript", "app.js");
        vec![("src/app.js", app), ("src/app.test.js", test), ("jsconfig.json", config)]
    };
    files.extend([
        ("package.json", asset!("javascript/package.json")),
        ("package-lock.json", asset!("javascript/package-lock.json")),
        ("src/component.js", own_asset_of!(template, "javascript", "component.js")),
    ]);
    files.extend(TOOLS.iter().chain(RUNTIME));
    if template != Template::Messages {
        files.push(("src/runtime/streams.js", asset!("javascript/runtime/streams.js")));
    }
    if template.is_http() {
        files.extend(HTTP_RUNTIME);
    }
    if template == Template::Database {
        files.extend(DATABASE_RUNTIME);
    }
    files
}

/// Adds to the common world the import that `process.env` needs, and removes the packages of other templates.
pub(super) fn adapt(path: &str, text: &mut String, template: Template) {
    if path == "wit/world.wit" {
        let separator = if text.contains("  import ") { "" } else { "\n" };
        *text = text.replacen("{\n", &format!("{{\n  import wasi:cli/environment@0.2.12;\n{separator}"), 1);
    } else if matches!(path, "package.json" | "package-lock.json") && template != Template::Database {
        DATABASE_PACKAGES.iter().for_each(|package| remove_package(text, package));
    }
}

/// Removes a package that has no dependencies and is not the last in its list.
fn remove_package(text: &mut String, name: &str) {
    for (start, end) in
        [(format!("\"{name}\": "), "\n"), (format!("\"node_modules/{name}\": "), "\n    },\n")]
    {
        if let Some((head, rest)) = text.split_once(&start)
            && let Some((_, tail)) = rest.split_once(end)
        {
            *text = format!("{}{tail}", head.trim_end_matches(' '));
        }
    }
}
