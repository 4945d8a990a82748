//! Application manifests, which describe several services that are updated together.

use super::error::ManifestError;
use super::field;
use super::types::{ApiVersion, Kind, Manifest, Metadata, ServiceSpec};
use orbweave_model::{WorkloadName, limit};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// A group of services that are deployed, updated and rolled back together.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Application {
    /// The version of the manifest format.
    pub api_version: ApiVersion,
    /// The kind of manifest.
    pub kind: ApplicationKind,
    /// The application's name and namespace.
    pub metadata: Metadata,
    /// The application's specification.
    pub spec: ApplicationSpec,
}

/// The kind of an application manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum ApplicationKind {
    /// A group of services that are deployed together.
    Application,
}

/// The specification of an application.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplicationSpec {
    /// The application's services, by name. Each becomes a workload called `APPLICATION-NAME`. Services of
    /// the same application can refer to each other by `NAME` alone.
    #[serde(deserialize_with = "super::types::deserialize_components")]
    #[schemars(with = "BTreeMap<String, ServiceSpec>", extend("minProperties" = 1, "maxProperties" = field::COMPONENTS_MAX))]
    pub components: BTreeMap<WorkloadName, ServiceSpec>,
}

impl Application {
    /// Converts the application into one manifest per service.
    pub fn services(self) -> Result<Vec<Manifest>, ManifestError> {
        let Self { api_version, metadata, spec, .. } = self;
        let full_name = |component: &WorkloadName| {
            let name = format!("{}-{component}", metadata.name);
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
            .map(|component| Ok((component.clone(), full_name(component)?)))
            .collect::<Result<_, ManifestError>>()?;
        let qualify = |name: &mut WorkloadName| {
            if let Some(full_name) = names.get(name) {
                *name = full_name.clone();
            }
        };
        let service = |(component, mut spec): (WorkloadName, ServiceSpec)| {
            spec.links.iter_mut().for_each(|link| qualify(&mut link.workload));
            spec.placement.apart_from.iter_mut().for_each(qualify);
            spec.placement.near.iter_mut().filter_map(|near| near.workload.as_mut()).for_each(qualify);
            let metadata = Metadata { name: names[&component].clone(), ..metadata.clone() };
            Manifest { api_version, kind: Kind::Service, metadata, spec }
        };
        Ok(spec.components.into_iter().map(service).collect())
    }
}
