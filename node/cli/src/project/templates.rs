//! The files of new projects. Their sources are in `assets/templates`.

use crate::args::project::{Language, Template};
use orbweave_model::WorkloadName;

/// A file's path in the project, and its text.
type File = (&'static str, &'static str);

macro_rules! asset {
    ($($part:expr),+) => {
        include_str!(concat!("../../assets/templates/", $($part),+))
    };
}

/// Selects the file with this name in the directory of a template.
macro_rules! asset_of {
    ($template:expr, $dir:literal, $name:literal) => {
        match $template {
            Template::Http => asset!($dir, "/http/", $name),
            Template::Messages => asset!($dir, "/messages/", $name),
            Template::Job => asset!($dir, "/job/", $name),
        }
    };
}

macro_rules! wit_packages {
    ($($name:literal),+) => {
        [$((concat!("wit/deps/", $name, ".wit"), include_str!(concat!("../../assets/wit/", $name, ".wit")))),+]
    };
}

/// Every project has all of these packages, so that a new import needs only a line in its world.
const WIT_PACKAGES: [File; 14] = wit_packages!(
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
    "random",
    "sockets"
);

/// Returns the path and the text of each file of a new project.
pub(super) fn render(
    name: &WorkloadName,
    language: Language,
    template: Template,
) -> Vec<(&'static str, String)> {
    let (sources, instructions, memory) = match language {
        Language::Rust => (rust(template), asset!("rust/instructions.txt"), "64Mi"),
        Language::Python => (python(template), asset!("python/instructions.txt"), "128Mi"),
        Language::Javascript | Language::Typescript => {
            (javascript(template, language), asset!("javascript/instructions.txt"), "256Mi")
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
    let unchanged = sources.into_iter().chain(common).chain(input).chain(WIT_PACKAGES);
    files.extend(unchanged.map(|(path, text)| (path, text.to_owned())));
    files
}

fn rust(template: Template) -> Vec<File> {
    vec![
        // `cargo package` leaves out directories that contain a file named `Cargo.toml`.
        ("Cargo.toml", asset!("rust/Cargo.toml.txt")),
        ("Cargo.lock", asset!("rust/Cargo.lock.txt")),
        ("src/lib.rs", asset!("rust/lib.rs")),
        ("src/app.rs", asset_of!(template, "rust", "app.rs")),
        ("src/component.rs", asset_of!(template, "rust", "component.rs")),
    ]
}

fn python(template: Template) -> Vec<File> {
    let mut files = vec![
        ("src/app.py", asset_of!(template, "python", "app.py")),
        ("src/component.py", asset_of!(template, "python", "component.py")),
        ("src/test_app.py", asset_of!(template, "python", "test_app.py")),
    ];
    if template == Template::Http {
        let requirements = concat!(asset!("python/requirements.txt"), asset!("python/http/requirements.txt"));
        files.extend([("requirements.txt", requirements), ("src/wsgi.py", asset!("python/http/wsgi.py"))]);
    } else {
        files.push(("requirements.txt", asset!("python/requirements.txt")));
    }
    files
}

/// A TypeScript project differs in the application. The code that connects it to WASI is JavaScript with type
/// annotations in both.
fn javascript(template: Template, language: Language) -> Vec<File> {
    let (test, config) =
        (asset_of!(template, "javascript", "app.test.js"), asset!("javascript/tsconfig.json"));
    let mut files = if language == Language::Typescript {
        let app = asset_of!(template, "typescript", "app.ts");
        vec![("src/app.ts", app), ("src/app.test.ts", test), ("tsconfig.json", config)]
    } else {
        let app = asset_of!(template, "javascript", "app.js");
        vec![("src/app.js", app), ("src/app.test.js", test), ("jsconfig.json", config)]
    };
    files.extend([
        ("package.json", asset!("javascript/package.json")),
        ("package-lock.json", asset!("javascript/package-lock.json")),
        ("src/component.js", asset_of!(template, "javascript", "component.js")),
    ]);
    if template != Template::Messages {
        files.push(("src/streams.js", asset!("javascript/streams.js")));
    }
    if template == Template::Http {
        files.push(("src/form.js", asset!("javascript/http/form.js")));
        files.push(("src/request.js", asset!("javascript/http/request.js")));
        files.push(("src/serve.js", asset!("javascript/http/serve.js")));
    }
    files
}
