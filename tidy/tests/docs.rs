//! Tests that every page is in the index, every link resolves, and CI runs the README's commands.

use orbweave_tidy::{assert_clean, docs, tree};
use std::collections::BTreeMap;

const TEST: &str = "cargo test --workspace";
const DEMO: &str = "cargo run -- demo";

fn pages() -> BTreeMap<String, String> {
    let all = tree::files().into_iter().filter(|f| f.has_suffix(".md"));
    all.filter_map(|f| f.text().map(str::to_owned).map(|text| (f.path, text))).collect()
}

fn sample(pages: &[(&str, &str)]) -> BTreeMap<String, String> {
    pages.iter().map(|(path, text)| (path.to_string(), text.to_string())).collect()
}

#[test]
fn every_page_is_in_the_index_and_in_the_book() {
    assert_clean(&docs::unlisted(&pages()));
    assert_eq!(tree::read(docs::SUMMARY), tree::read(docs::INDEX), "the summary must link to the index");
}

#[test]
fn every_link_within_the_repository_resolves() {
    let root = tree::root();
    assert_clean(&docs::dead_links(&pages(), |target| root.join(target).exists()));
}

#[test]
fn ci_runs_the_readme_commands() {
    let (readme, ci) = (tree::read("README.md"), tree::read(".ci/run"));
    assert_clean(&docs::missing_command(TEST, "", &readme, &ci));
    assert_clean(&docs::missing_command(DEMO, "--headless", &readme, &ci));
}

#[test]
fn a_page_without_its_own_item_in_the_index_is_found() {
    let pages = sample(&[
        ("README.md", "- [b](docs/start/B.md)"),
        (docs::INDEX, "See [c](start/C.md).\n\n- [a](start/A.md): like [d](start/D.md)"),
        (docs::SUMMARY, ""),
        ("docs/start/A.md", "- [b](B.md)"),
        ("docs/start/B.md", ""),
        ("docs/start/C.md", ""),
        ("docs/start/D.md", ""),
    ]);
    let locations: Vec<_> = docs::unlisted(&pages).into_iter().map(|f| f.location).collect();
    assert_eq!(locations, ["docs/start/B.md", "docs/start/C.md", "docs/start/D.md"]);
}

#[test]
fn a_dead_link_is_found() {
    let pages = sample(&[("docs/A.md", "[x](../LICENSE) [y](./gone.md) [z](https://example.org/) [w](#)")]);
    let findings = docs::dead_links(&pages, |target| target == "LICENSE");
    assert_eq!(findings.len(), 1);
    assert!(findings[0].message.contains("docs/gone.md"));
}

#[test]
fn a_link_to_a_missing_heading_is_found() {
    let target =
        "# Top\n## From 0.3.0\n## A node's `--dir` [flag](A.md)\n## Top\n```sh\n# code\n```\n#tag\n## End";
    for (link, count) in [
        ("#here", 0),
        ("B.md#top", 0),
        ("B.md#top-1", 0),
        ("B.md#from-030", 0),
        ("B.md#a-nodes---dir-flag", 0),
        ("B.md#end", 0),
        ("../lib.rs#L1", 0),
        ("https://example.org/B.md#gone", 0),
        ("#top", 1),
        ("B.md#gone", 1),
        ("B.md#Top", 1),
        ("B.md#top-2", 1),
        ("B.md#code", 1),
        ("B.md#tag", 1),
        ("C.md#top", 1),
    ] {
        let source = format!("# Here\n[x]({link})");
        let pages = sample(&[("docs/A.md", source.as_str()), ("docs/B.md", target)]);
        assert_eq!(docs::dead_links(&pages, |path| path == "lib.rs").len(), count, "{link}");
    }
}

#[test]
fn command_missing_from_readme_or_ci_is_reported() {
    let step = format!("run tests {TEST}");
    assert_clean(&docs::missing_command(TEST, "", &format!("{TEST}  # all tests"), &step));
    assert_eq!(docs::missing_command(TEST, "", "cargo test", &step)[0].location, "README.md");
    for ci in [
        format!("tests=({TEST})"),
        format!("# {step}"),
        format!("{step} --no-run"),
        format!("{step} || true"),
    ] {
        assert_eq!(docs::missing_command(TEST, "", TEST, &ci)[0].location, ".ci/run", "{ci}");
    }
}
