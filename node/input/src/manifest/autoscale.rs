//! The `autoscale` field of a service.

use super::error::ManifestError;
use super::field;
use super::quantity::Span;
use super::replicas::Replicas;
use super::types::ServiceSpec;
use orbweave_model::{limit, uses};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};
use std::time::Duration;

const TARGET_LOAD_PERCENT_DEFAULT: u32 = 70;
const DOWN_AFTER_DEFAULT: Duration = Duration::from_secs(300);
const DOWN_AFTER_MIN: Duration = Duration::from_secs(10);
const DOWN_AFTER_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The settings for adding replicas under sustained load.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Autoscale {
    /// The maximum number of replicas. `replicas` is the minimum.
    #[serde(deserialize_with = "deserialize_max_replicas")]
    #[schemars(range(min = 1, max = limit::REPLICAS_MAX))]
    max_replicas: u32,
    /// The share of their `concurrency` that replicas should use, in percent. The default is 70.
    #[serde(default, deserialize_with = "deserialize_target_load")]
    #[schemars(range(min = 1, max = 100))]
    target_load: Option<u32>,
    /// The time for which a replica must have been unnecessary before it is removed. The default is `5m`.
    #[serde(default, deserialize_with = "deserialize_down_after")]
    #[schemars(with = "Option<String>")]
    down_after: Option<Duration>,
}

fn deserialize_max_replicas<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 1, limit::REPLICAS_MAX)
}

fn deserialize_target_load<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    field::number(d, 1, 100).map(Some)
}

fn deserialize_down_after<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Duration>, D::Error> {
    let span: Span = field::deserialize_from_str(d)?;
    match (DOWN_AFTER_MIN..=DOWN_AFTER_MAX).contains(&span.0) {
        true => Ok(Some(span.0)),
        false => Err(D::Error::custom(format!("{span} is out of bounds: 10s to 1d are allowed"))),
    }
}

impl Autoscale {
    pub(super) fn to_settings(&self) -> uses::Autoscale {
        uses::Autoscale {
            replicas_max: self.max_replicas,
            target_load_percent: self.target_load.unwrap_or(TARGET_LOAD_PERCENT_DEFAULT),
            down_after_ms: self.down_after.unwrap_or(DOWN_AFTER_DEFAULT).as_millis() as u64,
        }
    }
}

/// Checks `autoscale` against the other fields.
pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Box<ManifestError>> {
    let fail = |what: &str, help: &str| Err(Box::new(ManifestError::new(what).help(help)));
    match (&spec.autoscale, spec.replicas) {
        (None, _) => Ok(()),
        (Some(_), Replicas::EachNode) => {
            fail("a service with a replica on each node cannot scale", "set `replicas` to the minimum number")
        }
        (Some(_), _) if spec.partition.exclusive_settings().is_some() => {
            fail("exclusive work cannot scale, because each replica has its own data", "remove `autoscale`")
        }
        (Some(autoscale), Replicas::Count(min)) if autoscale.max_replicas < min => fail(
            &format!("`maxReplicas` is less than `replicas`, which is {min}"),
            "`replicas` is the minimum",
        ),
        (Some(_), _) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::parse_workloads;
    use super::super::parse_document;
    use orbweave_model::uses::Autoscale;

    fn read(fields: &str) -> Result<Option<Autoscale>, String> {
        let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: shop }";
        let tree =
            parse_document(&format!("{head}\nspec: {{ component: a.wasm, version: '1', {fields} }}\n"));
        let file = parse_workloads(&tree.unwrap(), None).map_err(|error| error.to_string())?.remove(0);
        Ok(file.workload_options().uses.and_then(|uses| uses.autoscale))
    }

    #[test]
    fn only_the_maximum_is_required() {
        let settings = |replicas_max, target_load_percent, down_after_ms| {
            Ok(Some(Autoscale { replicas_max, target_load_percent, down_after_ms }))
        };
        assert_eq!(read("autoscale: { maxReplicas: 9 }"), settings(9, 70, 300_000));
        assert_eq!(
            read("autoscale: { maxReplicas: 1, targetLoad: 5, downAfter: 1m }"),
            settings(1, 5, 60_000)
        );
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (fields, message) in [
            ("autoscale: { targetLoad: 50 }", "maxReplicas"),
            ("replicas: 3, autoscale: { maxReplicas: 2 }", "is less than `replicas`"),
            ("replicas: 2-5", "add `autoscale"),
            ("replicas: { min: 2, max: 5 }", "add `autoscale"),
            ("maxReplicas: 5", "add `autoscale"),
            ("autoscale: { minReplicas: 2, maxReplicas: 5 }", "set `replicas` to the minimum"),
            ("replicas: each-node, autoscale: { maxReplicas: 2 }", "on each node"),
            ("partition: { class: exclusive }, autoscale: { maxReplicas: 2 }", "exclusive work cannot scale"),
            ("autoscale: { maxReplicas: 2, targetLoad: 101 }", "out of bounds"),
            ("autoscale: { maxReplicas: 2, downAfter: 1s }", "10s to 1d"),
        ] {
            let error = read(fields).unwrap_err();
            assert!(error.contains(message), "{fields}: {error}");
        }
    }
}
