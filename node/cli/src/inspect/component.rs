//! `inspect`: lists a component's imports and exports, and the manifest fields that it needs.

use crate::args::develop::InspectArgs;
use crate::output::{self, Format, TextColour, cell, format_table, sanitise_for_terminal};
use orbweave_failure::Failure;
use orbweave_input::component::Component;
use orbweave_input::component::interfaces::Interfaces;
use orbweave_model::WorkloadName;
use orbweave_wasm::{Lacking, UnmetImport, is_http_handler, is_message_handler, is_program, unmet_imports};
use serde::Serialize;
use serde_json::{Map, Value, json};

/// The fields of `uses` that a component can start without: the field, an example value, and the imports
/// that it applies to. Standard libraries import these interfaces whether or not a program calls them.
const OPTIONAL_USES: [(&str, &str, &[&str]); 3] = [
    ("http", "[api.example.com]", &["wasi:http/outgoing-handler", "wasi:http/client"]),
    ("tcp", "[\"db.example.com:5432\"]", &["wasi:sockets/tcp", "wasi:sockets/types"]),
    ("files", "{ /tmp: 64Mi }", &["wasi:filesystem/preopens"]),
];

/// The result of `inspect`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report<'a> {
    imports: Vec<Import<'a>>,
    exports: Vec<Export<'a>>,
    /// The manifest fields that the component needs, with example values.
    spec: Map<String, Value>,
    /// The fields of `uses` that the component can use, but starts without.
    optional_uses: Vec<&'static str>,
}

#[derive(Serialize)]
struct Import<'a> {
    name: &'a str,
    /// Whether nodes implement the interface.
    served: bool,
    /// The manifest field without which the component does not start.
    needs: Option<&'static str>,
    /// The reason why neither a node nor a link can serve the import.
    problem: Option<String>,
}

#[derive(Serialize)]
struct Export<'a> {
    name: &'a str,
    /// How nodes use the export: `http`, `messages`, `program` or `calls`.
    role: &'static str,
}

/// Runs the `inspect` command.
pub(crate) async fn run(args: InspectArgs) -> Result<(), Failure> {
    let component = Component::read(&args.component, &args.registries.plain()).await?;
    component.tell();
    let unmet =
        unmet_imports(&component.bytes).map_err(|e| Failure::new(e).about(args.component.display()))?;
    let report = Report::new(&component.interfaces, &unmet);
    match args.output.format {
        Format::Json => output::print_json(&report),
        Format::Text => output::print(&report.format()),
    }
}

impl<'a> Report<'a> {
    fn new(interfaces: &'a Interfaces, unmet: &[UnmetImport]) -> Self {
        let import = |name: &'a String| Import::new(name, unmet.iter().find(|import| import.name == *name));
        let is_imported = |names: &[&str]| names.iter().any(|name| interfaces.imports(name));
        let optional = OPTIONAL_USES.iter().filter(|(_, _, imports)| is_imported(imports));
        Self {
            imports: interfaces.imports.iter().map(import).collect(),
            exports: interfaces.exports.iter().map(|name| Export { name, role: export_role(name) }).collect(),
            spec: needed_fields(interfaces, unmet),
            optional_uses: optional.map(|(field, ..)| *field).collect(),
        }
    }

    fn format(&self) -> String {
        let name = |name: &str| cell(sanitise_for_terminal(name), None);
        let imports = self.imports.iter().map(|import| {
            let served = match (&import.problem, import.needs) {
                (Some(problem), _) => cell(format!("no: {problem}"), Some(TextColour::Red)),
                (None, Some(field)) if import.served => {
                    cell(format!("yes, with {field}"), Some(TextColour::Green))
                }
                (None, Some(_)) => cell("no: needs a link, a plugin or a part", Some(TextColour::Yellow)),
                (None, None) => cell("yes", Some(TextColour::Green)),
            };
            vec![name(import.name), served]
        });
        let exports = self.exports.iter().map(|export| vec![name(export.name), cell(export.role, None)]);
        format!(
            "{}\n{}\n{}",
            format_table(&["IMPORT", "SERVED BY NODES"], imports.collect()),
            format_table(&["EXPORT", "ROLE"], exports.collect()),
            self.format_manifest_fields()
        )
    }

    /// Formats the needed fields as YAML, and the optional ones as comments.
    fn format_manifest_fields(&self) -> String {
        let mut text = match self.spec.is_empty() {
            true => "# The manifest needs no `uses`, `links` or `messages`.\n".to_owned(),
            false => {
                "# For the manifest. Replace the example names with those that the code uses.\n".to_owned()
            }
        };
        // `uses` comes last, so the optional entries follow its required ones.
        for (field, value) in
            ["links", "messages", "uses"].iter().filter_map(|key| self.spec.get_key_value(*key))
        {
            text += &format!("{field}:\n");
            for item in value.as_array().into_iter().flatten() {
                text += &format!("  - {}\n", format_inline(item));
            }
            for (key, item) in value.as_object().into_iter().flatten() {
                text += &format!("  {key}: {}\n", format_inline(item));
            }
        }
        let has_uses = self.spec.contains_key("uses");
        if !has_uses && !self.optional_uses.is_empty() {
            text += "# uses:\n";
        }
        for (field, example, _) in
            OPTIONAL_USES.iter().filter(|(field, ..)| self.optional_uses.contains(field))
        {
            let prefix = if has_uses { "  # " } else { "#   " };
            text += &format!("{prefix}{field}: {example}   # only if the code uses it\n");
        }
        let unserved = || self.imports.iter().filter(|import| import.problem.is_some());
        let is_passed_on = |import: &Import<'_>| self.exports.iter().any(|export| export.name == import.name);
        if unserved().any(is_passed_on) {
            text += "# This is middleware: list it under `compose.middleware` of a service.\n";
        } else if unserved().next().is_some() {
            text += "# Some imports are not served. Provide them with `compose`, or, if they are never called:\n\
                     # stubUnknownImports: true\n";
        }
        text
    }
}

impl<'a> Import<'a> {
    fn new(name: &'a str, unmet: Option<&UnmetImport>) -> Self {
        let served = |needs| Self { name, served: true, needs, problem: None };
        let problem = |text: &str| Self { name, served: false, needs: None, problem: Some(text.to_owned()) };
        match unmet.map(|import| &import.lacks) {
            None => served(None),
            Some(Lacking::Config) => served(Some("uses.config")),
            Some(Lacking::Data) => served(Some("uses.keyvalue")),
            Some(Lacking::Containers) => served(Some("uses.blobstore")),
            Some(Lacking::Sqlite) => served(Some("uses.sqlite")),
            Some(Lacking::Postgres) => served(Some("uses.postgres")),
            Some(Lacking::Topics) => served(Some("messages")),
            Some(Lacking::Link) => Self { name, served: false, needs: Some("links"), problem: None },
            Some(Lacking::Version(versions)) => problem(&format!("nodes support version {versions}")),
            Some(Lacking::Interface) => problem("it is not an interface"),
            Some(_) => problem("it has resources or streams, which links cannot carry"),
        }
    }
}

fn export_role(name: &str) -> &'static str {
    match name {
        name if is_http_handler(name) => "http",
        name if is_message_handler(name) => "messages",
        name if is_program(name) => "program",
        _ => "calls",
    }
}

/// Returns the manifest fields without which the component cannot start or receive messages.
fn needed_fields(interfaces: &Interfaces, unmet: &[UnmetImport]) -> Map<String, Value> {
    let lacks = |capability: Lacking| unmet.iter().any(|import| import.lacks == capability);
    // Jobs cannot use the `mesh` provider.
    let (store, container) = match interfaces.is_command() {
        true => (json!("memory"), json!({ "folder": "objects" })),
        false => (json!("mesh"), json!({ "mesh": "1Gi" })),
    };
    let sqlite = if interfaces.is_command() { json!({ "shared": "example" }) } else { json!("mesh") };
    let postgres = json!({ "url": "postgres://db.example.com/example", "secret": "db-login" });
    let has_handler = interfaces.exports.iter().any(|name| is_message_handler(name));
    let entries = [
        (lacks(Lacking::Config), "uses", "config", json!({ "example": "value" })),
        (lacks(Lacking::Data), "uses", "keyvalue", json!({ "default": store })),
        (lacks(Lacking::Containers), "uses", "blobstore", json!({ "example": container })),
        (lacks(Lacking::Sqlite), "uses", "sqlite", json!({ "default": sqlite })),
        (lacks(Lacking::Postgres), "uses", "postgres", json!({ "default": postgres })),
        (lacks(Lacking::Topics), "messages", "publish", json!(["example.out"])),
        (has_handler, "messages", "subscribe", json!(["example.in"])),
    ];
    let mut fields = Map::new();
    for (_, section, key, value) in entries.into_iter().filter(|(is_needed, ..)| *is_needed) {
        fields.entry(section).or_insert_with(|| json!({}))[key] = value;
    }
    let link =
        |import: &UnmetImport| json!({ "import": import.name, "workload": example_workload(&import.name) });
    let links: Vec<Value> = unmet.iter().filter(|import| import.lacks == Lacking::Link).map(link).collect();
    if !links.is_empty() {
        fields.insert("links".to_owned(), links.into());
    }
    fields
}

/// Returns a name for the workload that exports `import`: the interface's own name, if that is valid.
fn example_workload(import: &str) -> &str {
    let name = import.split('@').next().and_then(|name| name.rsplit(['/', ':']).next());
    name.filter(|name| name.parse::<WorkloadName>().is_ok()).unwrap_or("example")
}

/// Formats a value in YAML's flow style.
fn format_inline(value: &Value) -> String {
    let is_plain = |text: &str| text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-".contains(&b));
    match value {
        Value::String(text) if is_plain(text) && text != "null" => text.clone(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(format_inline).collect::<Vec<_>>().join(", "))
        }
        Value::Object(entries) => {
            let entries = entries.iter().map(|(key, value)| format!("{key}: {}", format_inline(value)));
            format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
        }
        other => sanitise_for_terminal(&other.to_string()),
    }
}
