//! Converts between object names and file paths.
//!
//! `/` separates directories, and most names are unchanged. `%`, control characters and a dot at the start of
//! a segment are percent-encoded, and an empty segment becomes a single `%`. Each name therefore maps to a
//! distinct path inside the directory. Files whose names start with a dot are not objects.

use std::fmt::Write;

/// Maximum length of a file name on Linux.
const PATH_SEGMENT_BYTES_MAX: usize = 255;

/// Returns the path of the object `name`, relative to the container's directory.
pub(super) fn name_to_path(name: &str) -> Result<String, String> {
    let mut path = String::with_capacity(name.len());
    for segment in name.split('/') {
        let segment_start = path.len();
        for (at, character) in segment.char_indices() {
            let is_plain = character != '%' && !character.is_ascii_control() && (at > 0 || character != '.');
            if is_plain {
                path.push(character);
            } else {
                let _ = write!(path, "%{:02X}", u32::from(character));
            }
        }
        if segment.is_empty() {
            path.push('%');
        }
        if path.len() - segment_start > PATH_SEGMENT_BYTES_MAX {
            return Err(format!(
                "the object name is too long: each part between slashes may have at most \
                 {PATH_SEGMENT_BYTES_MAX} bytes"
            ));
        }
        path.push('/');
    }
    path.pop();
    Ok(path)
}

/// Returns the name of the object stored at `path`, or `None` if no name maps to that path.
pub(super) fn path_to_name(path: &str) -> Option<String> {
    let mut name = Vec::with_capacity(path.len());
    for (at, segment) in path.split('/').enumerate() {
        if at > 0 {
            name.push(b'/');
        }
        let mut rest = segment.as_bytes();
        while let Some((&byte, after)) = rest.split_first() {
            rest = after;
            if byte != b'%' {
                name.push(byte);
            } else if segment != "%" {
                let digits = std::str::from_utf8(rest.get(..2)?).ok()?;
                name.push(u8::from_str_radix(digits, 16).ok()?);
                rest = &rest[2..];
            }
        }
    }
    // A file whose name is encoded differently, perhaps by another program, is not an object.
    String::from_utf8(name).ok().filter(|name| name_to_path(name).as_deref() == Ok(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_maps_to_one_path_inside_the_directory() {
        for (name, path) in [
            ("2026/holiday 1.jpg", "2026/holiday 1.jpg"),
            ("München/ß", "München/ß"),
            ("..", "%2E."),
            (".", "%2E"),
            ("../../etc/passwd", "%2E./%2E./etc/passwd"),
            ("/etc/passwd", "%/etc/passwd"),
            ("a//b/", "a/%/b/%"),
            ("", "%"),
            ("%", "%25"),
            ("a\0\n%2E", "a%00%0A%252E"),
            (".hidden", "%2Ehidden"),
            ("a.b", "a.b"),
        ] {
            assert_eq!(name_to_path(name).as_deref(), Ok(path));
            assert_eq!(path_to_name(path).as_deref(), Some(name));
        }
        assert!(name_to_path(&"x".repeat(256)).is_err() && name_to_path(&"x".repeat(255)).is_ok());
        for invalid_path in [".hidden", "a%", "a%2", "%41", "%2e", "a/%zz", "a%FF", "%%", "%+1"] {
            assert_eq!(path_to_name(invalid_path), None, "{invalid_path}");
        }
    }
}
