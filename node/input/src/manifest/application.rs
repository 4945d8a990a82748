//! An application: several services in one manifest, which change as one.

use super::error::ManifestError;
use super::field;
use super::types::{ApiVersion, Kind, Manifest, Metadata, ServiceSpec};
use orbweave_model::{WorkloadName, limit};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Services that are deployed, changed and taken back as one.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Application {
    /// The version of this format.
    pub api_version: ApiVersion,
    /// What is described.
    pub kind: ApplicationKind,
    /// What it is called, and whose it is.
    pub metadata: Metadata,
    /// What it consists of.
    pub spec: ApplicationSpec,
}

/// The kind of this manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum ApplicationKind {
    /// Several services.
    Application,
}

/// What an application consists of.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplicationSpec {
    /// Its services by name. Each is a workload called `APPLICATION-NAME`; within the
    /// application the name alone is enough.
    #[serde(deserialize_with = "super::types::components")]
    #[schemars(with = "BTreeMap<String, ServiceSpec>", extend("minProperties" = 1, "maxProperties" = field::COMPONENTS_MAX))]
    pub components: BTreeMap<WorkloadName, ServiceSpec>,
}

impl Application {
    /// Each of its services as a manifest of its own.
    pub fn services(self) -> Result<Vec<Manifest>, ManifestError> {
        let Self { api_version, metadata, spec, .. } = self;
        let full = |part: &WorkloadName| {
            let name = format!("{}-{part}", metadata.name);
            name.parse::<WorkloadName>().map_err(|_| {
                let max = limit::NAME_BYTES_MAX;
                ManifestError::new(format!(
                    "{name} is too long for the name of a workload: at most {max} bytes"
                ))
                .help("shorten the name of the application or of the component")
            })
        };
        let names: BTreeMap<WorkloadName, WorkloadName> = spec
            .components
            .keys()
            .map(|part| Ok((part.clone(), full(part)?)))
            .collect::<Result<_, ManifestError>>()?;
        let meant = |name: &mut WorkloadName| {
            if let Some(full) = names.get(name) {
                *name = full.clone();
            }
        };
        let service = |(part, mut spec): (WorkloadName, ServiceSpec)| {
            spec.links.iter_mut().for_each(|link| meant(&mut link.workload));
            spec.placement.apart_from.iter_mut().for_each(meant);
            spec.placement.near.iter_mut().filter_map(|near| near.workload.as_mut()).for_each(meant);
            let metadata = Metadata { name: names[&part].clone(), ..metadata.clone() };
            Manifest { api_version, kind: Kind::Service, metadata, spec }
        };
        Ok(spec.components.into_iter().map(service).collect())
    }
}
