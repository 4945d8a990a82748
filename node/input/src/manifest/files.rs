//! The `uses.files` section of a manifest, which declares the files available to guests.

use super::quantity::Memory;
use orbweave_model::uses::{FILES_MAX, FileUse, is_guest_path};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::{Deserializer, Error};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

/// Maximum size of a scratch directory.
const SCRATCH_BYTES_MAX: u64 = 64 << 30;
/// Minimum size of a scratch directory, enough for a few small files.
const SCRATCH_BYTES_MIN: u64 = 64 << 10;

/// The content that is mounted at a path in the guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileSource {
    /// A scratch directory with this size limit.
    Scratch(Memory),
    /// A local file or directory that is deployed with the component, and is read-only for guests.
    Asset(PathBuf),
}

impl FileSource {
    /// Converts the mount into the form that is stored in the workload's record.
    pub fn as_agreed(&self) -> FileUse {
        let mut used = FileUse::default();
        if let Self::Scratch(size) = self {
            used.bytes_max = Some(size.0);
        }
        used
    }
}

impl FromStr for FileSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Memory::any(text) {
            Ok(size) if (SCRATCH_BYTES_MIN..=SCRATCH_BYTES_MAX).contains(&size.0) => Ok(Self::Scratch(size)),
            Ok(_) => Err(format!(
                "the size of a scratch directory must be {} to {}, not {text}; for a file of this name, \
                 write ./{text}",
                Memory(SCRATCH_BYTES_MIN),
                Memory(SCRATCH_BYTES_MAX)
            )),
            // This is more likely a size with an invalid unit than a directory name.
            Err(error) if text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains('/') => {
                Err(format!("{error}; for a file of this name, write ./{text}"))
            }
            Err(_) if text.is_empty() => {
                Err("the value is empty: write a size, such as 64Mi, or a path, such as ./assets".into())
            }
            Err(_) => Ok(Self::Asset(text.into())),
        }
    }
}

impl<'de> Deserialize<'de> for FileSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        super::field::deserialize_from_str(d)
    }
}

impl JsonSchema for FileSource {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        "FileSource".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["string", "number"] })
    }
}

/// Deserializes and validates `uses.files`.
pub(super) fn deserialize_files<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, FileSource>, D::Error> {
    let files = BTreeMap::<String, FileSource>::deserialize(d)?;
    if files.len() > FILES_MAX {
        let given = files.len();
        return Err(D::Error::custom(format!(
            "too many paths: {given}, but the limit is {FILES_MAX}; specify a directory instead of its \
             individual files"
        )));
    }
    match files.keys().find(|path| !is_guest_path(path)) {
        None => Ok(files),
        Some(path) => {
            let shown: String = path.chars().take(80).collect();
            Err(D::Error::custom(format!(
                "{shown:?} is not a valid guest path: write an absolute path, such as /tmp, without `..` or \
                 a trailing slash"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{model::Uses, parse_yaml};
    use super::*;

    #[test]
    fn size_declares_a_scratch_directory_and_path_declares_an_asset() {
        let uses: Uses =
            parse_yaml("files: { /tmp: 64Mi, /assets: ./assets, /etc/app.toml: app.toml }").unwrap();
        assert_eq!(uses.files["/tmp"], FileSource::Scratch(Memory(64 << 20)));
        assert_eq!(uses.files["/etc/app.toml"], FileSource::Asset("app.toml".into()));
        let files = uses.as_agreed().unwrap().files;
        assert_eq!(files["/tmp"].bytes_max, Some(64 << 20));
        assert_eq!(files["/assets"], FileUse::default());
        let requires = uses.requires(&"".parse().unwrap()).unwrap().to_string();
        assert_eq!(requires, "orbweave.dev/provides, orbweave.dev/files");
    }

    #[test]
    fn errors_give_the_field_and_fix() {
        for (text, place, expected) in [
            ("{ /tmp: 64MB }", "files./tmp", "write bytes with a unit"),
            ("{ /tmp: 64MB }", "files./tmp", "for a file of this name, write ./64MB"),
            ("{ /tmp: 1Ti }", "files./tmp", "must be 64Ki to 64Gi, not 1Ti"),
            ("{ /tmp: \"\" }", "files./tmp", "write a size, such as 64Mi"),
            ("{ tmp: 64Mi }", "files", "write an absolute path, such as /tmp"),
            ("{ /a/../b: 64Mi }", "files", "is not a valid guest path"),
            ("[/tmp]", "files", "must be a map"),
        ] {
            let error = parse_yaml::<Uses>(&format!("files: {text}")).unwrap_err().to_string();
            assert!(error.contains(place) && error.contains(expected), "{text}: {error}");
        }
    }
}
