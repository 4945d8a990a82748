use super::{document, operations};
use crate::admin::dashboard::ASSETS;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The method routers of axum.
const METHODS: [&str; 9] = ["get", "post", "put", "patch", "delete", "head", "options", "any", "on"];
/// Tests, and the server of the demo's page.
const NOT_THE_API: [&str; 3] = ["tests", "tests.rs", "page.rs"];

#[test]
fn the_published_description_is_current() {
    let text = serde_json::to_string_pretty(&document()).unwrap() + "\n";
    orbweave_golden::assert_generated("docs/schema/openapi.json", &text);
}

/// A router cannot list its routes, so this test reads them from the sources.
#[test]
fn the_description_has_exactly_the_routes_of_the_server() {
    let mut served = BTreeSet::new();
    for file in sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/admin")) {
        let source = std::fs::read_to_string(&file).unwrap();
        for call in [".nest(", ".nest_service(", ".route_service("] {
            assert!(!source.contains(call), "{}: this test cannot follow {call}", file.display());
        }
        for arguments in source.split(".route(").skip(1).map(arguments) {
            let paths = match arguments.split('"').nth(1) {
                Some(path) => vec![path],
                None if file.ends_with("dashboard.rs") => ASSETS.map(|(path, ..)| path).to_vec(),
                None => panic!("{}: the path is not a literal: {arguments}", file.display()),
            };
            let methods = methods(arguments);
            assert!(!methods.is_empty(), "{}: found no method in {arguments}", file.display());
            for method in methods {
                served.extend(paths.iter().map(|path| format!("{method} {path}")));
            }
        }
    }
    let described: BTreeSet<_> = operations::all().map(|op| format!("{} {}", op.method, op.path)).collect();
    let missing: Vec<_> = served.difference(&described).collect();
    assert!(missing.is_empty(), "add these routes to openapi/operations.rs: {missing:?}");
    let stale: Vec<_> = described.difference(&served).collect();
    assert!(stale.is_empty(), "the server does not have these routes: {stale:?}");
}

fn sources(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| !NOT_THE_API.iter().any(|name| path.ends_with(name)))
        .flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] })
        .collect()
}

/// The arguments of a call, given the text after its opening parenthesis.
fn arguments(text: &str) -> &str {
    let mut depth = 1;
    let end = text.find(|c: char| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    });
    &text[..end.unwrap()]
}

/// The method routers that the arguments call.
fn methods(arguments: &str) -> Vec<&str> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let before_parentheses = arguments.split_inclusive('(').filter_map(|text| text.strip_suffix('('));
    let called = before_parentheses.filter_map(|text| text.rsplit(is_separator).next());
    called.filter(|name| METHODS.contains(name)).collect()
}
