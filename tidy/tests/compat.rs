//! Deprecated items are used only in `compat` modules.

use orbweave_tidy::{assert_clean, compat, tree};

#[test]
fn nothing_uses_a_compat_module() {
    let sources = tree::rust_files();
    assert_clean(&sources.iter().flat_map(|(path, text)| compat::findings(path, text)).collect::<Vec<_>>());
    assert!(compat::RELEASED_SIGNATURES.iter().all(|file| sources.iter().any(|(path, _)| path == file)));
}

#[test]
fn a_use_is_reported_but_a_reexport_or_a_test_is_not() {
    for (source, count) in [
        ("use crate::compat::Old;", 1),
        ("fn f(_: super::compat::Old) {}", 1),
        ("#[allow(dead_code, deprecated)] fn f() {}", 1),
        ("#![expect(deprecated, reason = \"\")]", 1),
        ("mod compat; #[allow(deprecated)] pub use compat::Old;", 0),
        ("#[cfg(test)] #[expect(deprecated)] mod tests {}", 0),
    ] {
        assert_eq!(compat::findings("node/src/a.rs", source).len(), count, "{source}");
        assert_clean(&compat::findings("node/src/compat.rs", source));
    }
}
