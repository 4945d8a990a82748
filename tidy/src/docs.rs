//! Checks the documentation for unlinked pages, dead links, and commands that differ from CI's.

use crate::Finding;
use std::collections::{BTreeMap, BTreeSet};

/// Path of the index of design decisions. A decision only needs to be linked from this index.
pub const DECISIONS_INDEX: &str = "docs/DECISIONS/README.md";

/// The pages that must link directly to all other pages.
pub const ENTRY_PAGES: &[&str] = &["README.md", "docs/ARCHITECTURE.md"];

/// Finds pages under `docs/` that no entry page links to, and decisions missing from the index. `pages` maps
/// paths to Markdown text.
pub fn unlinked(pages: &BTreeMap<String, String>) -> Vec<Finding> {
    let linked_from = |sources: &[&str]| -> BTreeSet<String> {
        sources.iter().filter_map(|e| pages.get_key_value(*e)).flat_map(|(p, text)| links(p, text)).collect()
    };
    let from_entry_pages = linked_from(ENTRY_PAGES);
    let from_index = linked_from(&[DECISIONS_INDEX]);
    let mut findings = Vec::new();
    for page in pages.keys().filter(|p| p.starts_with("docs/") && !ENTRY_PAGES.contains(&p.as_str())) {
        let is_decision = page.starts_with("docs/DECISIONS/") && page != DECISIONS_INDEX;
        let (known, expected_source) = if is_decision {
            (&from_index, DECISIONS_INDEX)
        } else {
            (&from_entry_pages, "README.md or docs/ARCHITECTURE.md")
        };
        if !known.contains(page) {
            findings.push(Finding::new(page, format!("link it from {expected_source}")));
        }
    }
    findings
}

/// Finds links to repository files that do not exist.
pub fn dead_links(pages: &BTreeMap<String, String>, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (page, text) in pages {
        for target in links(page, text).into_iter().filter(|t| !exists(t)) {
            findings.push(Finding::new(page, format!("links to {target}, which does not exist")));
        }
    }
    findings
}

/// Checks that the README shows `command`, and that an unconditional step of the CI script ends with it,
/// followed by exactly `ci_flags`.
pub fn missing_command(command: &str, ci_flags: &str, readme: &str, ci: &str) -> Vec<Finding> {
    fn code(line: &str) -> &str {
        line.split('#').next().unwrap_or_default().trim_end()
    }
    let ending = format!(" {command} {ci_flags}");
    let is_shown = readme.lines().any(|line| code(line) == command);
    let is_step = |line: &str| line.starts_with("run ") || line.starts_with("start ");
    let is_run = ci.lines().any(|line| is_step(line) && code(line).ends_with(ending.trim_end()));
    [("README.md", is_shown), (".ci/run", is_run)]
        .into_iter()
        .filter(|(_, is_found)| !is_found)
        .map(|(path, _)| Finding::new(path, format!("has no line that runs `{command}`")))
        .collect()
}

/// Returns the targets of a page's links within the repository, as paths relative to the root.
fn links(page: &str, text: &str) -> Vec<String> {
    let dir = page.rsplit_once('/').map_or("", |(dir, _)| dir);
    text.match_indices("](")
        .filter_map(|(at, open)| text[at + open.len()..].split_once(')'))
        .map(|(target, _)| target.split('#').next().unwrap_or_default())
        .filter(|target| !target.is_empty() && !target.contains("://") && !target.starts_with("mailto:"))
        .map(|target| resolve(dir, target))
        .collect()
}

fn resolve(dir: &str, target: &str) -> String {
    let mut parts: Vec<&str> = dir.split('/').filter(|p| !p.is_empty()).collect();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            name => parts.push(name),
        }
    }
    parts.join("/")
}
