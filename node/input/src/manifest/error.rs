//! The error type for manifests, with the position, the field and a suggested fix.

use super::confusables::ConfusableChar;
use super::tree::{Place, YamlNode};
use crate::nearest;
use orbweave_failure::Failure;
use std::fmt;
use std::path::PathBuf;

/// An error that rejects a manifest before anything is deployed. The same type also represents warnings about
/// an accepted manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestError {
    /// The path of the file, if known.
    pub file: Option<PathBuf>,
    /// The position in the file, or `None` if the error concerns the whole file.
    pub place: Option<Place>,
    /// The full path of the field, such as `spec.resources.cpu`.
    pub field: String,
    /// A description of the problem.
    pub message: String,
    /// A suggested fix.
    pub help: Option<String>,
}

impl ManifestError {
    /// Creates an error at `place`, without a field.
    pub(super) fn at_position(place: Place, message: impl Into<String>) -> Self {
        Self { place: Some(place), ..Self::new(message) }
    }

    /// Creates an error without a position.
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self { file: None, place: None, field: String::new(), message: message.into(), help: None }
    }

    /// Sets the suggested fix.
    pub(super) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Sets the error's position to that of the YAML node `node`, unless the error already has a position.
    pub(super) fn with_position_of_yaml_node(self, node: &YamlNode) -> Self {
        self.with_position_or_confusable_char(node.position, node.first_confusable_char)
    }

    /// Sets the error's position, unless it already has one. If `confusable` is given, the error points to
    /// that look-alike character and names it as the cause.
    pub(super) fn with_position_or_confusable_char(
        mut self,
        place: Place,
        confusable: Option<ConfusableChar>,
    ) -> Self {
        match confusable {
            _ if self.place.is_some() => self,
            Some(confusable) => {
                self.place = Some(confusable.position);
                self.help(format!("found {confusable}"))
            }
            None => {
                self.place = Some(place);
                self
            }
        }
    }

    /// Prefixes the field path with `list[index]`.
    pub(super) fn with_list_item_prefix(self, list: &str, index: usize, place: Place) -> Self {
        self.with_field_prefix(&format!("[{index}]"), place).with_field_prefix(list, place)
    }

    /// Prefixes the field path with `segment`, and sets the position if the error has none.
    pub(super) fn with_field_prefix(mut self, segment: &str, place: Place) -> Self {
        let separator = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        self.field = format!("{segment}{separator}{}", self.field);
        self.place.get_or_insert(place);
        self
    }
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => write!(f, "{}", file.display())?,
            None => f.write_str("manifest")?,
        }
        if let Some(place) = self.place {
            write!(f, ":{}:{}", place.line, place.column)?;
        }
        if !self.field.is_empty() {
            write!(f, ": {}", self.field)?;
        }
        write!(f, ": {}", self.message)?;
        if let Some(help) = &self.help {
            write!(f, "; {help}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ManifestError {}

impl serde::de::Error for ManifestError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message.to_string())
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        Self::new(format!("unknown field `{field}`")).help(match field {
            "minReplicas" | "maxReplicas" => super::replicas::RANGE_HINT.to_owned(),
            _ => suggest_known_name(field, expected, "expected one of"),
        })
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        Self::new(format!("unknown value {variant:?}")).help(match expected {
            [only] => format!("write {only}"),
            _ => suggest_known_name(variant, expected, "write one of"),
        })
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(format!("the field `{field}` is missing"))
    }
}

/// Suggests the closest known name, or lists all known names after `list_prefix`.
fn suggest_known_name(given: &str, known: &[&str], list_prefix: &str) -> String {
    match nearest(given, known.iter().copied()) {
        Some(name) => format!("did you mean `{name}`?"),
        None => format!("{list_prefix}: {}", known.join(", ")),
    }
}

impl From<ManifestError> for Failure {
    fn from(error: ManifestError) -> Self {
        Self::new(error)
    }
}
