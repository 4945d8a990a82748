//! Checks that the parts of a crate (its top-level modules) have no import cycle.

use crate::Finding;
use crate::imports::{self, Import};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Returns the root files of the library and the programs of the package in `directory`.
pub fn crate_roots<'a>(directory: &str, sources: &'a [(String, String)]) -> Vec<&'a str> {
    let is_root = |path: &&str| {
        let file = path.strip_prefix(directory).and_then(|rest| rest.strip_prefix("/src/"));
        let segments: Vec<&str> = file.into_iter().flat_map(|file| file.split('/')).collect();
        matches!(segments[..], ["lib.rs" | "main.rs"] | ["bin", _] | ["bin", _, "main.rs"])
    };
    sources.iter().map(|(path, _)| path.as_str()).filter(is_root).collect()
}

/// Finds the import cycles in the crate whose root file is `root`.
///
/// Each group of mutually dependent parts yields one finding, which shows its shortest cycle.
pub fn findings(root: &str, sources: &[(String, String)]) -> Vec<Finding> {
    let imports = imports::between_parts(root, sources);
    let parts: BTreeSet<&str> = imports.iter().map(|import| import.from.as_str()).collect();
    let routes: BTreeMap<&str, Routes> =
        parts.into_iter().map(|part| (part, shortest_routes(&imports, part))).collect();
    let reaches = |from: &str, to: &str| routes[from].contains_key(to);
    let group_of = |part: &str| -> Vec<&str> {
        routes.keys().copied().filter(|other| reaches(part, other) && reaches(other, part)).collect()
    };
    let groups: BTreeSet<Vec<&str>> = routes.keys().map(|part| group_of(part)).collect();
    let finding = |group: &Vec<&str>| {
        let cycle = group.iter().map(|part| &routes[part][part]).min_by_key(|cycle| cycle.len())?;
        let mut text = format!("import cycle among {}; the shortest is:", group.join(", "));
        for Import { from, to, file, line } in cycle {
            text += &format!("\n  {file}:{line}: {from} imports {to}");
        }
        Some(Finding::new(root, text))
    };
    groups.iter().filter_map(finding).collect()
}

/// The shortest chain of imports to each reachable part.
type Routes<'a> = BTreeMap<&'a str, Vec<&'a Import>>;

/// Searches breadth-first from `start`. The result includes `start` only if it is on a cycle.
fn shortest_routes<'a>(imports: &'a [Import], start: &'a str) -> Routes<'a> {
    let mut routes = Routes::new();
    let mut queue = VecDeque::from([(start, Vec::new())]);
    while let Some((part, route)) = queue.pop_front() {
        for import in imports.iter().filter(|import| import.from == part) {
            if !routes.contains_key(import.to.as_str()) {
                let route = [&route[..], &[import]].concat();
                routes.insert(&import.to, route.clone());
                queue.push_back((&import.to, route));
            }
        }
    }
    routes
}
