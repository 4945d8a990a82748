//! The files of a new Python project.

use super::File;
use crate::args::project::Template;

/// The import through which `urllib`, `requests` and `httpx` send requests.
const HTTP_IMPORT: &str = "  import wasi:http/outgoing-handler@0.2.12;\n";
/// The temporary directory. Web frameworks keep large uploads there.
const TEMPORARY_FILES: &str = "files: { /tmp: 256Mi }";

/// The text of `requirements.txt`: the compiler, the time zones, and the packages of a template.
macro_rules! requirements {
    ($($file:literal),*) => {
        concat!(asset!("python/requirements.txt"), "tzdata==2026.6\n" $(, asset!($file))*)
    };
}

pub(super) fn files(template: Template) -> Vec<File> {
    let requirements = match template {
        Template::Http => requirements!("python/http/requirements.txt"),
        Template::Asgi => requirements!("python/asgi/requirements.txt"),
        Template::Database => {
            requirements!("python/http/requirements.txt", "python/database/requirements.txt")
        }
        Template::Messages | Template::Job => requirements!(),
    };
    let (app, test) = match template {
        Template::Asgi => (asset!("python/asgi/app.py"), asset!("python/asgi/test_app.py")),
        _ => (own_asset_of!(template, "python", "app.py"), own_asset_of!(template, "python", "test_app.py")),
    };
    vec![
        ("requirements.txt", requirements),
        ("src/app.py", app),
        ("src/component.py", own_asset_of!(template, "python", "component.py")),
        ("src/test_app.py", test),
    ]
}

/// Changes a file that other languages or templates share.
pub(super) fn adapt(path: &str, text: &mut String, template: Template) {
    *text = match (path, template) {
        ("wit/world.wit", _) if !text.contains(HTTP_IMPORT) => {
            text.replacen(" {\n", &format!(" {{\n{HTTP_IMPORT}"), 1)
        }
        ("orbweave.yaml", Template::Http | Template::Asgi | Template::Database) => {
            format!("{text}    {TEMPORARY_FILES}\n")
        }
        ("orbweave.yaml", Template::Messages) => format!("{text}  uses:\n    {TEMPORARY_FILES}\n"),
        ("orbweave.yaml", Template::Job) => format!("{text}      uses:\n        {TEMPORARY_FILES}\n"),
        ("src/component.py", Template::Asgi) => {
            text.replace("runtime, wsgi", "asgi, runtime").replace("wsgi.", "asgi.")
        }
        _ => return,
    };
}
