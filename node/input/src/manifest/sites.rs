//! The `perSite` and `sites` fields of a service.

use super::error::ManifestError;
use super::field::EnvValue;
use super::types::ServiceSpec;
use super::uses::deserialize_config;
use orbweave_model::limit;
use orbweave_model::uses::{CONFIG_MAX, PerSite};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The settings that differ in one site.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Site {
    /// Values that are added to `uses.config`, or replace its values.
    #[serde(deserialize_with = "deserialize_config")]
    #[schemars(with = "BTreeMap<String, EnvValue>", extend("maxProperties" = CONFIG_MAX))]
    pub config: BTreeMap<String, String>,
}

impl ServiceSpec {
    /// Returns the settings from which each site derives its workload.
    pub(super) fn template_settings(&self) -> Option<PerSite> {
        self.per_site.then(|| PerSite {
            replicas: self.replicas.slots(),
            lease_ms: self.partition.exclusive_settings().map(|exclusive| exclusive.lease_ms),
            config_by_zone: self
                .sites
                .iter()
                .map(|(zone, site)| (zone.clone(), site.config.clone()))
                .collect(),
        })
    }
}

/// Checks the fields about sites and mirrors. An error comes with the path of its field.
pub(super) fn validate(spec: &ServiceSpec) -> Result<(), (Box<ManifestError>, &'static [&'static str])> {
    let fail = |field, what: &str, help: &str| Err((Box::new(ManifestError::new(what).help(help)), field));
    let is_zone = |zone: &String| {
        (1..=limit::NAME_BYTES_MAX).contains(&zone.len())
            && zone.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
    };
    let has_too_many_values = |site: &Site| {
        site.config.keys().chain(spec.uses.config.keys()).collect::<BTreeSet<_>>().len() >= CONFIG_MAX
    };
    let spans_zones = spec.uses.spans_zones()
        || spec.uses.shared_stores().any(|of| of.is_per_site && of.spreads_across_zones == Some(true));
    if !spec.per_site && !spec.sites.is_empty() {
        fail(&["sites"][..], "the service does not run in each site", "add `perSite: true`")
    } else if !spec.per_site && spec.uses.secrets.values().any(|secret| secret.is_per_site.is_some()) {
        fail(
            &["uses", "secrets"],
            "a secret has `perSite`, but the service does not",
            "add `perSite: true` to `spec`",
        )
    } else if !spec.sites.keys().all(is_zone) {
        fail(&["sites"], "a key is not the name of a zone", "use the names that `orbweave zones` lists")
    } else if spec.sites.values().any(has_too_many_values) {
        fail(&["sites"], &format!("a site has {CONFIG_MAX} or more configuration values"), "remove some")
    } else if spec.per_site && spans_zones {
        fail(&["uses"], "a site's data stays in its zone", "replace `acrossZones` with `mirrorTo`")
    } else if spec.uses.mirror_targets().len() > 1 {
        fail(&["uses"], "a service's private stores are mirrored together", "give them the same `mirrorTo`")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::{ManifestFile, parse_workloads};
    use super::super::parse_document;
    use orbweave_model::NodeId;
    use orbweave_model::uses::SITE_LABEL;

    fn read(fields: &str) -> Result<ManifestFile, String> {
        let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: till }";
        let tree =
            parse_document(&format!("{head}\nspec: {{ component: a.wasm, version: '1', {fields} }}\n"));
        Ok(parse_workloads(&tree.unwrap(), None).map_err(|error| error.to_string())?.remove(0))
    }

    #[test]
    fn a_service_per_site_becomes_a_template_without_replicas() {
        let file = read(
            "perSite: true, replicas: 2, sites: { ship: { config: { unit: kn } } }, uses: { secrets: [{ name: key, \
             perSite: true }], keyvalue: { a: { mirrorTo: [tier=cloud] }, b: { mirror: prices }, c: { shared: log }, \
             d: { shared: all, perSite: false } } }",
        )
        .unwrap();
        let spec = file.workload_spec(1, Vec::new(), NodeId([1; 32])).unwrap();
        assert!(spec.replicas == 0 && spec.requires.conditions().any(|condition| condition == SITE_LABEL));
        let uses = file.workload_options().uses.unwrap();
        let template = uses.per_site.as_ref().unwrap();
        assert_eq!((template.replicas, &*template.config_by_zone["ship"]["unit"]), (2, "kn"));
        assert_eq!(
            (uses.mirror_to.as_deref(), uses.secrets["key"].is_per_site),
            (Some("tier=cloud"), Some(true))
        );
        assert_eq!(uses.stores["b"].url.as_deref(), Some("mirror:prices"));
        let shared = file.manifest.spec.uses.shared_stores().map(|used| (used.is_mirror, used.is_per_site));
        assert_eq!(shared.collect::<Vec<_>>(), [(true, false), (false, true), (false, false)]);
    }

    #[test]
    fn fields_that_would_have_no_effect_are_refused() {
        for (fields, expected) in [
            ("sites: { ship: {} }", "spec.sites: the service does not run in each site"),
            ("perSite: true, sites: { 'a b': {} }", "not the name of a zone"),
            ("uses: { secrets: [{ name: a, perSite: true }] }", "a secret has `perSite`"),
            ("perSite: true, uses: { keyvalue: { a: { acrossZones: true } } }", "stays in its zone"),
            ("uses: { keyvalue: { a: { mirrorTo: [x] }, b: { mirrorTo: [y] } } }", "mirrored together"),
        ] {
            let error = read(fields).unwrap_err();
            assert!(error.contains(expected), "{fields}: {error}");
        }
    }
}
