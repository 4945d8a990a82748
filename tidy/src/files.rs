//! Checks individual files for length and machine-specific paths.

use crate::Finding;
use crate::tree::File;

/// Maximum number of lines in a Rust file. The target is 500; a longer file usually covers more than one
/// topic.
pub const LINES_MAX: usize = 600;

/// Files exempt from the length limit, each with the reason.
pub const LENGTH_EXEMPTIONS: &[(&str, &str)] = &[];

/// Machine-specific path prefixes. Each is split in two so that this file passes the check.
const LOCAL_PATH_PREFIXES: &[&str] = &[concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("/ho", "me/")];

/// Reports a Rust file that exceeds [`LINES_MAX`].
pub fn length(path: &str, source: &str) -> Vec<Finding> {
    let lines = source.lines().count();
    if lines <= LINES_MAX || LENGTH_EXEMPTIONS.iter().any(|(listed, _)| *listed == path) {
        return Vec::new();
    }
    vec![Finding::new(path, format!("{lines} lines, more than {LINES_MAX}: split the file by topic"))]
}

/// Finds machine-specific paths in a text or binary file.
pub fn local_paths(file: &File) -> Vec<Finding> {
    let is_text = file.text().is_some();
    let lines = file.bytes.split(|&b| b == b'\n').enumerate();
    lines
        .flat_map(|(i, line)| {
            LOCAL_PATH_PREFIXES.iter().filter(move |p| contains_path(line, p, is_text)).map(move |p| (i, p))
        })
        .map(|(i, p)| Finding::at(&file.path, i + 1, format!("contains the machine-specific path {p}…")))
        .collect()
}

/// Returns whether `line` contains `path`. In text, the path must start a word (`net/root/x` does not match).
/// In a binary any match counts, since strings are stored without separators.
fn contains_path(line: &[u8], path: &str, is_text: bool) -> bool {
    let starts_word = |at: usize| {
        let before = at.checked_sub(1).and_then(|k| line.get(k));
        !before.is_some_and(|b| b.is_ascii_alphanumeric() || b"._-~}*)>".contains(b))
    };
    line.windows(path.len()).enumerate().any(|(at, w)| w == path.as_bytes() && (!is_text || starts_word(at)))
}
