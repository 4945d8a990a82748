//! Tests that the core's parts have only the allowed, acyclic dependencies.

use orbweave_tidy::parts::{self, PARTS, Part};
use orbweave_tidy::{assert_clean, tree};

#[test]
fn core_parts_have_only_allowed_dependencies() {
    assert_clean(&parts::findings(PARTS, &tree::rust_files()));
}

const TWO_PARTS: &[Part] = &[
    Part { name: "low", state: None, uses: &[] },
    Part { name: "high", state: Some("High"), uses: &["low"] },
];

/// Returns the findings for a core whose two parts have these sources, and which also declares a module
/// `rest`.
fn findings_for(low: &str, high: &str) -> Vec<String> {
    let file = |path: &str, text: &str| (format!("node/core/src/{path}"), text.to_owned());
    let sources = [
        file("lib.rs", "mod high;\nmod low;\nmod rest;\npub use low::{\n    one, two,\n};"),
        file("low/mod.rs", low),
        file("high/mod.rs", high),
    ];
    parts::findings(TWO_PARTS, &sources).iter().map(ToString::to_string).collect()
}

#[test]
fn allowed_dependencies_are_accepted() {
    let high = "use crate::low::A;\nuse crate::{one::B, high::C};\npub struct High {\n    a: A,\n}\n// crate::rest\n";
    assert_eq!(findings_for("pub struct A;", high), [""; 0]);
    assert_eq!(
        findings_for("pub struct A;", "struct High;\n#[cfg(test)]\nmod tests { use crate::rest::X; }"),
        [""; 0]
    );
}

#[test]
fn forbidden_dependency_is_reported() {
    let low = "node/core/src/low/mod.rs";
    assert_eq!(
        findings_for("\nuse crate::rest::X;", "struct High;"),
        [format!("{low}:2: low must not use rest")]
    );
    assert_eq!(
        findings_for("use super::rest::X;", "struct High;"),
        [format!("{low}:1: low must not use rest")]
    );
    assert_eq!(
        findings_for("use crate::{two::Y, rest::X};", "struct High;"),
        [format!("{low}:1: low must not use rest")]
    );
}

#[test]
fn public_state_field_is_reported() {
    let high =
        "pub struct High {\n    a: u8,\n    pub(crate) b: u8,\n}\npub struct View {\n    pub c: u8,\n}";
    assert_eq!(
        findings_for("struct A;", high),
        ["node/core/src/high/mod.rs:3: the fields of High must be private"]
    );
}

#[test]
fn a_file_and_a_part_that_are_too_long_are_found() {
    assert!(parts::findings(TWO_PARTS, &[]).iter().any(|finding| finding.to_string() == "low: no such part"));
    let long = "fn f() {}\n".repeat(3_001);
    let findings = findings_for(&long, "struct High;");
    assert_eq!(findings.len(), 2, "{findings:?}");
}
