//! Tracks the permissions that workloads give to other namespaces.

use super::Catalogue;
use orbweave_model::WorkloadName;
use orbweave_model::isolation::{Isolation, Namespaces};
use std::sync::Arc;

impl Catalogue {
    pub fn isolation(&self) -> &Arc<Isolation> {
        &self.isolation
    }

    pub fn set_namespaces(&mut self, namespaces: &Namespaces) {
        Arc::make_mut(&mut self.isolation).namespaces.clone_from(namespaces);
    }

    /// A workload that a revocation stopped gives no permissions, because a thief may have added them.
    pub(super) fn index_permissions(&mut self, name: &WorkloadName) {
        let desired = self.desired_workloads.get(name).filter(|d| !d.spec.deleted && d.revoked_key.is_none());
        let template = desired.and_then(|desired| Some(&desired.uses.site.as_ref()?.template));
        if template != self.isolation.template_by_workload.get(name.as_str()) {
            let all = &mut Arc::make_mut(&mut self.isolation).template_by_workload;
            all.remove(name.as_str());
            all.extend(template.map(|template| (name.to_string(), template.clone())));
        }
        let given = desired.map(|desired| &desired.uses.permissions).filter(|given| !given.is_empty());
        if given != self.isolation.permissions.get(name) {
            let all = &mut Arc::make_mut(&mut self.isolation).permissions;
            all.remove(name);
            all.extend(given.map(|given| (name.clone(), given.clone())));
        }
    }
}
