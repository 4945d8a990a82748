//! Files and directories mounted into guests.

use minicbor::{Decode, Encode};

/// Maximum length in bytes of a path in the guest's file system.
const GUEST_PATH_BYTES_MAX: usize = 1_024;

/// A mount at a guest path: either a scratch directory, or files shipped with the release.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct FileUse {
    /// Maximum size in bytes of a scratch directory. `None` for files of the release, which are read-only.
    #[n(0)]
    pub bytes_max: Option<u64>,
}

/// Returns whether `path` is a valid guest path: absolute, without `.` or `..` components, and without a
/// trailing slash.
pub fn is_guest_path(path: &str) -> bool {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.chars().any(char::is_control);
    path.len() <= GUEST_PATH_BYTES_MAX
        && path.strip_prefix('/').is_some_and(|rest| rest.is_empty() || rest.split('/').all(is_name))
}

/// Returns whether the guest path `path` is the directory `dir` or is inside it.
pub fn lies_in(path: &str, dir: &str) -> bool {
    let rest = path.strip_prefix(dir.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_inside_its_ancestors_but_not_a_directory_with_the_same_prefix() {
        for (path, dir, expected) in [
            ("/tmp", "/tmp", true),
            ("/tmp/a", "/tmp", true),
            ("/tmpfs", "/tmp", false),
            ("/a", "/", true),
            ("/", "/", true),
            ("/", "/tmp", false),
        ] {
            assert_eq!(lies_in(path, dir), expected, "{path} {dir}");
        }
    }

    #[test]
    fn guest_paths_must_be_absolute_and_normalized() {
        for path in ["/", "/tmp", "/var/lib/my app", "/.config"] {
            assert!(is_guest_path(path), "{path}");
        }
        let long = format!("/{}", "a".repeat(GUEST_PATH_BYTES_MAX));
        for path in ["", "tmp", "./tmp", "//", "/tmp/", "/a//b", "/..", "/a/../b", "/a/.", "/a\nb", &long] {
            assert!(!is_guest_path(path), "{path:?}");
        }
    }
}
