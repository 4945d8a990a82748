//! Test support: golden files that pin the bytes of every wire type.
//!
//! Changing a golden file changes the protocol: nodes of earlier releases must still be able to read the new
//! bytes. `UPDATE_GOLDEN=1` rewrites the files.
//!
//! ```
//! let bytes = orbweave_golden::pinned_in(env!("CARGO_MANIFEST_DIR"), "example", b"\x01\x02");
//! assert_eq!(bytes, [1, 2]);
//! ```

use data_encoding::HEXLOWER;
use std::path::Path;

/// Number of hex digits per line of a golden file.
const LINE_CHARS: usize = 96;

/// Asserts that the bytes match the calling crate's golden file of the given name, and returns them. See
/// [`pinned_in`].
#[macro_export]
macro_rules! pinned {
    ($name:expr, $bytes:expr $(,)?) => {
        $crate::pinned_in(env!("CARGO_MANIFEST_DIR"), $name, $bytes)
    };
}

/// Asserts that `bytes` match `tests/golden/NAME.hex` in `crate_dir`, and returns them.
///
/// # Panics
///
/// Panics if the file is missing or its contents differ.
pub fn pinned_in(crate_dir: &str, name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = Path::new(crate_dir).join("tests/golden").join(format!("{name}.hex"));
    let hex = HEXLOWER.encode(bytes);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let lines: String = hex
            .as_bytes()
            .chunks(LINE_CHARS)
            .map(|line| String::from_utf8_lossy(line).into_owned() + "\n")
            .collect();
        std::fs::write(&path, lines).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }
    let golden = std::fs::read_to_string(&path)
        .unwrap_or_else(|e| panic!("{}: {e}; UPDATE_GOLDEN=1 writes it", path.display()));
    let golden: String = golden.split_whitespace().collect();
    assert_eq!(golden, hex, "the encoding of {name} has changed: older nodes could not read it");
    bytes.to_vec()
}

/// Checks that a generated file contains `text`. `path` is relative to the root of the repository.
///
/// # Panics
///
/// If the file differs, unless `UPDATE_GOLDEN` is set: then it is rewritten.
pub fn assert_generated(path: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&file, text).unwrap_or_else(|e| panic!("{path}: {e}"));
    }
    let is_current = std::fs::read_to_string(file).is_ok_and(|stored| stored == text);
    assert!(is_current, "{path} is out of date; run this test with UPDATE_GOLDEN=1 to rewrite it");
}
