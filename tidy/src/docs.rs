//! Checks the documentation for unlisted pages, dead links, and commands that differ from CI's.

use crate::Finding;
use std::collections::{BTreeMap, BTreeSet};

/// Path of the manual's index.
pub const INDEX: &str = "docs/README.md";

/// Path of the book's table of contents, which is a symbolic link to [`INDEX`].
pub const SUMMARY: &str = "docs/SUMMARY.md";

/// Finds pages under `docs/` that have no list item in the index, and are therefore missing from the book.
/// `pages` maps paths to Markdown text.
pub fn unlisted(pages: &BTreeMap<String, String>) -> Vec<Finding> {
    let items = pages.get(INDEX).into_iter().flat_map(|text| text.lines());
    let listed: BTreeSet<String> = items
        .filter(|line| line.trim_start().starts_with("- ["))
        .filter_map(|item| links(INDEX, item).into_iter().next())
        .map(|link| link.path)
        .collect();
    pages
        .keys()
        .filter(|page| page.starts_with("docs/") && ![INDEX, SUMMARY].contains(&page.as_str()))
        .filter(|page| !listed.contains(page.as_str()))
        .map(|page| Finding::new(page, format!("list it in {INDEX}")))
        .collect()
}

/// Finds links to repository files that do not exist, and to headings that their Markdown page lacks.
pub fn dead_links(pages: &BTreeMap<String, String>, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let anchors_by_page: BTreeMap<&str, BTreeSet<String>> =
        pages.iter().map(|(page, text)| (page.as_str(), anchors(text))).collect();
    let mut findings = Vec::new();
    for (page, text) in pages {
        for Link { path, anchor } in links(page, text) {
            let message = match anchors_by_page.get(path.as_str()) {
                Some(known) if !anchor.is_empty() && !known.contains(anchor) => {
                    format!("links to {path}#{anchor}, but that page has no such heading")
                }
                None if !exists(&path) => format!("links to {path}, which does not exist"),
                _ => continue,
            };
            findings.push(Finding::new(page, message));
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

/// The target of a link within the repository.
struct Link<'a> {
    /// The file's path, relative to the root.
    path: String,
    /// The text after `#`, or an empty string.
    anchor: &'a str,
}

/// Returns a page's links within the repository.
fn links<'a>(page: &str, text: &'a str) -> Vec<Link<'a>> {
    let dir = page.rsplit_once('/').map_or("", |(dir, _)| dir);
    text.match_indices("](")
        .filter_map(|(at, open)| text[at + open.len()..].split_once(')'))
        .map(|(target, _)| target)
        .filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
        .map(|target| {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let path = if file.is_empty() { page.to_owned() } else { resolve(dir, file) };
            Link { path, anchor }
        })
        .collect()
}

/// Returns the anchors of a page's headings. As on GitHub, repeated headings get the suffixes `-1`, `-2`, ….
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut is_code = false;
    for line in text.lines() {
        is_code ^= line.trim_start().starts_with("```");
        if is_code || !line.starts_with('#') {
            continue;
        }
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let base = slug(heading);
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
    anchors
}

/// Applies GitHub's rules to a heading: lower case, no link targets or punctuation, and hyphens for spaces.
fn slug(heading: &str) -> String {
    let mut parts = heading.trim().split("](");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(part.split_once(')').map_or(part, |(_target, rest)| rest));
    }
    text.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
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
