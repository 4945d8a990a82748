//! Tests that every page is linked, every link resolves, and CI runs the README's commands.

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
fn every_page_is_linked_and_every_decision_is_indexed() {
    assert_clean(&docs::unlinked(&pages()));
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
fn a_page_without_a_link_and_a_decision_without_an_entry_are_found() {
    let pages = sample(&[
        ("README.md", "[a](docs/ARCHITECTURE.md) [c](docs/C.md#top) [](https://example.org/docs/B.md)"),
        ("docs/ARCHITECTURE.md", "[decisions](DECISIONS/README.md)"),
        ("docs/B.md", ""),
        ("docs/C.md", "[b](B.md)"),
        ("docs/DECISIONS/README.md", "[one](0001-one.md)"),
        ("docs/DECISIONS/0001-one.md", ""),
        ("docs/DECISIONS/0002-two.md", ""),
    ]);
    let locations: Vec<_> = docs::unlinked(&pages).into_iter().map(|f| f.location).collect();
    assert_eq!(locations, ["docs/B.md", "docs/DECISIONS/0002-two.md"]);
}

#[test]
fn a_dead_link_is_found() {
    let pages =
        sample(&[("docs/A.md", "[x](../LICENSE) [y](./gone.md) [z](https://example.org/) [w](#here)")]);
    let findings = docs::dead_links(&pages, |target| target == "LICENSE");
    assert_eq!(findings.len(), 1);
    assert!(findings[0].message.contains("docs/gone.md"));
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
