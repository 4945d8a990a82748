//! The deciding core is made of parts that use one another in one direction.

use orbweave_tidy::parts::{self, PARTS, Part};
use orbweave_tidy::{assert_clean, tree};

#[test]
fn parts_of_the_core_use_one_another_as_they_are_said_to() {
    assert_clean(&parts::findings(PARTS, &tree::rust_files()));
}

const TWO: &[Part] = &[
    Part { name: "low", state: None, uses: &[] },
    Part { name: "high", state: Some("High"), uses: &["low"] },
];

/// What is found where the two parts hold this, beside a module of the rest.
fn found(low: &str, high: &str) -> Vec<String> {
    let file = |path: &str, text: &str| (format!("node/core/src/{path}"), text.to_owned());
    let sources = [
        file("lib.rs", "mod high;\nmod low;\nmod rest;\npub use low::{\n    one, two,\n};"),
        file("low/mod.rs", low),
        file("high/mod.rs", high),
    ];
    parts::findings(TWO, &sources).iter().map(ToString::to_string).collect()
}

#[test]
fn what_is_drawn_is_fine() {
    let high = "use crate::low::A;\nuse crate::{one::B, high::C};\npub struct High {\n    a: A,\n}\n// crate::rest\n";
    assert_eq!(found("pub struct A;", high), [""; 0]);
    assert_eq!(
        found("pub struct A;", "struct High;\n#[cfg(test)]\nmod tests { use crate::rest::X; }"),
        [""; 0]
    );
}

#[test]
fn an_arrow_that_is_not_drawn_is_found() {
    let low = "node/core/src/low/mod.rs";
    assert_eq!(found("\nuse crate::rest::X;", "struct High;"), [format!("{low}:2: low must not use rest")]);
    assert_eq!(found("use super::rest::X;", "struct High;"), [format!("{low}:1: low must not use rest")]);
    assert_eq!(
        found("use crate::{two::Y, rest::X};", "struct High;"),
        [format!("{low}:1: low must not use rest")]
    );
}

#[test]
fn a_state_that_others_can_look_into_is_found() {
    let high =
        "pub struct High {\n    a: u8,\n    pub(crate) b: u8,\n}\npub struct View {\n    pub c: u8,\n}";
    assert_eq!(found("struct A;", high), ["node/core/src/high/mod.rs:3: others can look into High"]);
}

#[test]
fn a_file_and_a_part_that_are_too_long_are_found() {
    assert!(parts::findings(TWO, &[]).iter().any(|finding| finding.to_string() == "low: no such part"));
    let long = "fn f() {}\n".repeat(3_001);
    let findings = found(&long, "struct High;");
    assert_eq!(findings.len(), 2, "{findings:?}");
}
