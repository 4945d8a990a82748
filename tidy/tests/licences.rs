//! Tests that all dependencies have an allowed licence and source.

use orbweave_tidy::{assert_clean, licences, tree};

fn policy() -> licences::Policy {
    let text = std::fs::read_to_string(tree::root().join("deny.toml")).unwrap();
    licences::Policy::parse(&text).expect("deny.toml has the expected tables")
}

#[test]
fn every_crate_has_an_allowed_licence_and_source_and_none_is_banned() {
    let policy = policy();
    assert_clean(&licences::violations(&licences::dependency_tree(&policy), &policy));
}

#[test]
fn a_crate_that_is_not_allowed_is_found_with_the_reason() {
    let tree = "good v1.0.0|MIT/Apache-2.0\nours v0.1.0 (/a/path)|MIT OR Apache-2.0\ngood v1.0.0|MIT/Apache-2.0 (*)\n\n\
                a-copyleft v1.0.0|GPL-3.0-only\nb-half v1.0.0|MIT AND GPL-3.0-only\nc-silent v1.0.0|\n\
                d-elsewhere v1.0.0 (https://example.org/x#12345678)|MIT\nserde_cbor v0.11.2|MIT\n\
                xxhash-rust v0.8.0|BSL-1.0\ne-other v1.0.0|BSL-1.0\n";
    let found = licences::violations(tree, &policy());
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    let expected = [
        "a-copyleft v1.0.0: has the licence GPL-3.0-only",
        "b-half v1.0.0: has the licence MIT AND",
        "c-silent v1.0.0: declares no licence",
        "d-elsewhere v1.0.0 (https://example.org/x#12345678): does not come",
        "e-other v1.0.0: has the licence BSL-1.0",
        "serde_cbor v0.11.2: is banned: archived",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}");
    }
}
