//! The custom section in which a composed component describes its parts.

use super::sections;
use data_encoding::BASE64;
use orbweave_failure::Failure;
use orbweave_model::{Hash, WorkloadName};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use wasm_encoder::{ComponentSection, CustomSection};

const SECTION_NAME: &str = "orbweave:parts";

/// The inputs of a composed component. It is stored as JSON, and later versions may add keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipe {
    /// The hash of the main component, without bundled files.
    pub main: Hash,
    /// The parts, in the order of the manifest.
    pub parts: Vec<PartInfo>,
}

/// The description of one part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartInfo {
    /// The part's name.
    pub name: WorkloadName,
    /// The part's version.
    pub version: String,
    /// The way in which the part is connected.
    pub role: Role,
    /// The hash of the part's binary.
    pub hash: Hash,
    /// The interfaces that the part wraps or serves, without their versions.
    pub interfaces: BTreeSet<String>,
    /// The part's signed release.
    #[serde(serialize_with = "serialize_base64", deserialize_with = "deserialize_base64")]
    pub release: Vec<u8>,
}

/// The way in which a part is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// The part imports and exports an interface that the main component exports, and is called first.
    Middleware,
    /// The part exports an interface that the main component or another part imports.
    Dependency,
}

impl Recipe {
    /// Reads a component's recipe. Returns `None` if it has no parts.
    pub fn of(component: &[u8]) -> Result<Option<Self>, Failure> {
        let parsed = sections::custom_data(component, SECTION_NAME).map(serde_json::from_slice).transpose();
        parsed.map_err(|e| {
            Failure::new(format!("cannot read the component's list of parts: {e}"))
                .fix("use the version of orbweave that composed it, or a later one")
        })
    }

    pub(super) fn append_to(&self, component: &mut Vec<u8>) -> Result<(), Failure> {
        let json = serde_json::to_vec(self).map_err(Failure::new)?;
        CustomSection { name: SECTION_NAME.into(), data: json.into() }.append_to_component(component);
        Ok(())
    }
}

fn serialize_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64.encode(bytes))
}

fn deserialize_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    BASE64.decode(String::deserialize(deserializer)?.as_bytes()).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_a_recipe_is_stable() {
        let part = |name: &str, role| PartInfo {
            name: name.parse().unwrap(),
            version: "1.0".into(),
            role,
            hash: Hash([2; 32]),
            interfaces: ["a:b/c".to_owned()].into(),
            release: vec![1, 2, 3],
        };
        let parts = vec![part("outer", Role::Middleware), part("inner", Role::Dependency)];
        let recipe = Recipe { main: Hash([1; 32]), parts };
        let mut component = b"\0asm\x0d\0\x01\0".to_vec();
        assert_eq!(Recipe::of(&component), Ok(None));
        recipe.append_to(&mut component).unwrap();
        let pinned = orbweave_golden::pinned_in(env!("CARGO_MANIFEST_DIR"), "recipe", &component);
        assert_eq!(Recipe::of(&pinned), Ok(Some(recipe)));
        assert!((0..pinned.len()).all(|len| Recipe::of(&pinned[..len]) == Ok(None)));
    }
}
