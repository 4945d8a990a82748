//! The `compose` field of a service.

use crate::manifest::field::{self, Version};
use crate::manifest::types::ComponentSource;
use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

/// Maximum length of a part's name, which must fit in an entry of a release.
const PART_NAME_BYTES_MAX: usize = 48;

/// The parts of a service: components that are plugged into its main component.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Composition {
    /// Parts that wrap an export of the main component, such as its HTTP handler. The first is called first.
    #[serde(default)]
    pub middleware: Vec<PartSource>,
    /// Parts that serve imports of the main component, of the middleware and of earlier dependencies.
    #[serde(default)]
    pub dependencies: Vec<PartSource>,
}

/// A part of a service.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PartSource {
    /// The name by which `orbweave part` finds the part in all workloads.
    #[serde(deserialize_with = "deserialize_name")]
    #[schemars(with = "String", regex(pattern = field::NAME_PATTERN), length(min = 1, max = PART_NAME_BYTES_MAX))]
    pub name: WorkloadName,
    /// The version of the part, as stated in its release.
    #[serde(deserialize_with = "field::deserialize_from_str")]
    #[schemars(with = "String", regex(pattern = "^[A-Za-z0-9][A-Za-z0-9.+_-]*$"), length(min = 1, max = field::VERSION_BYTES_MAX))]
    pub version: Version,
    /// The part's component: a path relative to the manifest, an image in a registry, or a map that also
    /// specifies a signed release.
    pub component: ComponentSource,
}

fn deserialize_name<'de, D: Deserializer<'de>>(d: D) -> Result<WorkloadName, D::Error> {
    let name: WorkloadName = field::deserialize_from_str(d)?;
    if name.as_str().len() > PART_NAME_BYTES_MAX {
        return Err(D::Error::custom(format!("a part's name is limited to {PART_NAME_BYTES_MAX} bytes")));
    }
    Ok(name)
}
