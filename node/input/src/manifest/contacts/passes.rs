//! Parses and validates a list of scheduled passes, which may be in any order.

use super::Rfc3339Time;
use crate::manifest::tree::{YamlNode, YamlValue};
use crate::manifest::{ManifestError, field};
use orbweave_core::link_plan::PlannedPass;
use orbweave_model::NodeId;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

/// A scheduled pass (a period of contact) that is validated to end after it starts. Each pass is validated
/// separately, so that an error points to its line.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValidatedPass(PlannedPass);

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PassFields {
    #[serde(deserialize_with = "field::deserialize_from_str")]
    begins: Rfc3339Time,
    #[serde(deserialize_with = "field::deserialize_from_str")]
    ends: Rfc3339Time,
    #[serde(default, deserialize_with = "field::parsed_option")]
    with: Option<NodeId>,
}

impl<'de> Deserialize<'de> for ValidatedPass {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let PassFields { begins: Rfc3339Time(begins), ends: Rfc3339Time(ends), with } =
            PassFields::deserialize(d)?;
        if begins < ends {
            return Ok(Self(PlannedPass { begins, ends, host: with }));
        }
        Err(D::Error::custom(format!(
            "the pass ends at {ends} UTC, but begins at {begins}: swap the two times, or correct the dates"
        )))
    }
}

/// Sorts passes by start time. Fails if two overlap, and reports the line of the later one.
pub(super) fn sort_passes_and_check_overlap(
    passes: Vec<ValidatedPass>,
    source_node: Option<&YamlNode>,
) -> Result<Vec<PlannedPass>, ManifestError> {
    let mut passes: Vec<(usize, PlannedPass)> = passes.into_iter().map(|pass| pass.0).enumerate().collect();
    passes.sort_by_key(|(_, pass)| pass.begins);
    for pair in passes.windows(2) {
        let [(before, first), (index, second)] = pair else { continue };
        if second.begins < first.ends {
            let message = format!(
                "the pass begins at {} UTC, but passes[{before}] lasts until {}: a node has only one \
                 contact at a time",
                second.begins, first.ends
            );
            let error =
                ManifestError::new(message).help("merge the two passes, or end the first one earlier");
            return Err(match source_node.map(|node| &node.value) {
                Some(YamlValue::List(items)) => error
                    .with_field_prefix(&format!("[{index}]"), items[*index].position)
                    .with_field_prefix("passes", items[*index].position),
                _ => error,
            });
        }
    }
    Ok(passes.into_iter().map(|(_, pass)| pass).collect())
}
