//! Isolated namespaces: which namespace owns a name, and what its workloads allow those of other namespaces.
//!
//! Everything in an isolated namespace has the full name `NAMESPACE--NAME`. All other names belong to `default`.
//! Ownership thus needs no history, and is the same on both sides of a partition.

use crate::uses::{Permission, SharedStoreName, Uses};
use crate::{IdError, Namespace, WorkloadName};
use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The owner of all names outside the isolated namespaces.
pub const DEFAULT: &str = "default";
/// Separates the namespace from the rest of a full name.
pub const SEPARATOR: &str = "--";
/// The label of nodes that enforce namespaces, grants and policies.
pub const ISOLATION_LABEL: &str = "orbweave.dev/isolation";
/// The prefix that distinguishes a job from a workload of the same name, as a caller and in a release.
pub const JOB_PREFIX: &str = "job/";
/// Maximum length of an isolated namespace's name, which is part of every name in it.
pub const NAMESPACE_BYTES_MAX: usize = 24;

/// The resources of the mesh that are assigned to a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(map)]
pub struct NamespaceSettings {
    /// The hosts that only this namespace may serve, each a name or `*.` and a domain.
    #[n(0)]
    pub hosts: Vec<String>,
    /// The directories of nodes that its workloads may open.
    #[n(1)]
    pub folders: Vec<String>,
    /// The plugins that its workloads may call.
    #[n(2)]
    pub plugins: Vec<String>,
}

/// The reason why a workload may not use a resource.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Denial {
    #[error(
        "{caller} may not {action}, which belongs to the namespace {owner}: to allow it, {owner} must deploy \
         {manifest} with `allow: {{ {entry} }}`"
    )]
    NotAllowed { caller: String, action: String, owner: String, manifest: String, entry: String },
    #[error(
        "the {kind} {name} is not assigned to the namespace {namespace}: the mesh's owner assigns it with \
         `orbweave namespace set {namespace} --{kind} {name}`"
    )]
    NotAssigned { kind: &'static str, name: String, namespace: String },
    #[error(
        "{caller} may not open the folder {folder}, which is assigned to the namespace {owner}: use another"
    )]
    ForeignFolder { caller: String, folder: String, owner: String },
}

/// The isolated namespaces of a mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Namespaces(pub BTreeMap<String, NamespaceSettings>);

impl Namespaces {
    /// Returns whether an isolated namespace can have this name.
    pub fn is_valid_name(namespace: &Namespace) -> bool {
        let name = namespace.as_str();
        name.len() <= NAMESPACE_BYTES_MAX && !name.contains(SEPARATOR) && ![DEFAULT, "shared"].contains(&name)
    }

    /// Returns whether a namespace is isolated.
    pub fn contains(&self, namespace: &str) -> bool {
        self.0.contains_key(namespace)
    }

    /// Splits the name of a workload, job, secret or shared store's record into its owner and the rest.
    pub fn split<'n>(&self, name: &'n str) -> (&'n str, &'n str) {
        if self.0.is_empty() {
            return (DEFAULT, name);
        }
        let name = name.strip_prefix(JOB_PREFIX).unwrap_or(name);
        let parts = match name.split_once(SEPARATOR) {
            Some(("shared", store)) => store.rsplit_once(SEPARATOR),
            parts => parts,
        };
        parts.filter(|(namespace, _)| self.contains(namespace)).unwrap_or((DEFAULT, name))
    }

    /// Returns the namespace that owns a name.
    pub fn owner<'n>(&self, name: &'n str) -> &'n str {
        self.split(name).0
    }

    /// Like [`Self::split`], for a topic or a host that a workload of `namespace` names while it runs.
    pub fn resolve<'n>(&self, namespace: &'n str, name: &'n str) -> (&'n str, &'n str) {
        let is_namespace =
            |prefix: &str| self.contains(prefix) || (prefix == DEFAULT && namespace != DEFAULT);
        name.split_once(SEPARATOR).filter(|(prefix, _)| is_namespace(prefix)).unwrap_or((namespace, name))
    }

    /// Returns the namespace that owns a host in lower case. The most specific assignment wins.
    pub fn host_owner<'n>(&'n self, host: &'n str) -> &'n str {
        if let Some(name) = host.strip_suffix(".mesh") {
            return self.owner(name);
        }
        let rank = |pattern: &String| match pattern.strip_prefix('*') {
            Some(suffix) => host.ends_with(suffix).then_some(suffix.len()),
            None => (host == pattern).then_some(usize::MAX),
        };
        let ranked =
            self.0.iter().filter_map(|(name, set)| Some((set.hosts.iter().filter_map(rank).max()?, name)));
        ranked.max().map_or(DEFAULT, |(_, name)| name)
    }
}

/// Returns the full name of `name`, as written in a manifest or a command in an isolated namespace.
pub fn full_name<'n>(namespace: &str, name: &'n str) -> Cow<'n, str> {
    match name.split_once(SEPARATOR) {
        _ if namespace == DEFAULT => name.into(),
        Some((DEFAULT, rest)) => rest.into(),
        Some(_) => name.into(),
        None => format!("{namespace}{SEPARATOR}{name}").into(),
    }
}

/// Replaces a name with its [full name](full_name). Fails if that is too long.
pub fn qualify(namespace: &str, name: &mut WorkloadName) -> Result<(), IdError> {
    *name = full_name(namespace, name.as_str()).parse()?;
    Ok(())
}

/// The namespaces, and the permissions that their workloads give.
#[derive(Debug, Clone, Default)]
pub struct Isolation {
    /// The isolated namespaces.
    pub namespaces: Namespaces,
    /// The `allow` section of each deployed workload that has one.
    pub permissions: BTreeMap<WorkloadName, Vec<Permission>>,
    /// The template of each workload of a site. A permission for the template covers these.
    pub template_by_workload: BTreeMap<String, WorkloadName>,
}

impl Isolation {
    /// Checks that `caller` may call a workload, over a link or by HTTP.
    pub fn check_call(&self, caller: &str, callee: &WorkloadName) -> Result<(), Denial> {
        let owner = self.namespaces.owner(callee.as_str());
        let allows = self.permission_filter("calls", caller);
        if owner == self.namespaces.owner(caller)
            || self.permissions.get(callee).into_iter().flatten().any(allows)
        {
            return Ok(());
        }
        Err(Denial::NotAllowed {
            caller: caller.to_owned(),
            action: format!("call {callee}"),
            owner: owner.to_owned(),
            manifest: callee.to_string(),
            entry: format!("calls: [{}]", self.name_in_permission(caller)),
        })
    }

    /// Checks that `caller` is in the namespace `owner`, or that one of its workloads lists the caller under
    /// `field`, for a resource that `covers` accepts. `verb` and `resource` are for the error.
    pub fn check_use(
        &self,
        caller: &str,
        (field, verb): (&str, &str),
        (owner, resource): (&str, &str),
        covers: impl Fn(&str) -> bool,
    ) -> Result<(), Denial> {
        let of_owner =
            self.permissions.iter().filter(|(name, _)| self.namespaces.owner(name.as_str()) == owner);
        let mut given = of_owner.flat_map(|(_, permissions)| permissions);
        if owner == self.namespaces.owner(caller)
            || given.any(|p| self.permission_filter(field, caller)(p) && covers(&p.resource))
        {
            return Ok(());
        }
        Err(Denial::NotAllowed {
            caller: caller.to_owned(),
            action: format!("{verb} {resource}"),
            owner: owner.to_owned(),
            manifest: "one of its services".to_owned(),
            entry: format!("{field}: {{ {resource:?}: [{}] }}", self.name_in_permission(caller)),
        })
    }

    /// Checks that `caller` may read a secret.
    pub fn check_secret(&self, caller: &str, secret: &str) -> Result<(), Denial> {
        let (owner, name) = self.namespaces.split(secret);
        self.check_use(caller, ("secrets", "read the secret"), (owner, name), |allowed| allowed == name)
    }

    /// Checks that a workload may serve a path of a host.
    pub fn check_route(&self, workload: &str, host: &str, path: &str) -> Result<(), Denial> {
        let host = host.to_ascii_lowercase();
        let (owner, route) = (self.namespaces.host_owner(&host), format!("{host}{path}"));
        let covers = |allowed: &str| {
            let rest = route.strip_prefix(allowed.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.check_use(workload, ("routes", "serve"), (owner, &route), covers).map_err(|denial| match owner {
            DEFAULT => self.not_assigned(workload, "host", &host),
            _ => denial,
        })
    }

    /// Checks that `caller` may open a directory of a node.
    pub fn check_folder(&self, caller: &str, folder: &str) -> Result<(), Denial> {
        let assigned =
            self.namespaces.0.iter().find(|(_, set)| set.folders.iter().any(|other| other == folder));
        if let Some((owner, _)) = assigned.filter(|_| self.namespaces.owner(caller) == DEFAULT) {
            return Err(Denial::ForeignFolder {
                caller: caller.into(),
                folder: folder.into(),
                owner: owner.clone(),
            });
        }
        self.check_assigned(caller, ("folder", folder), |settings| &settings.folders)
    }

    /// Removes the resources that `caller` may not use, and returns the first reason.
    pub fn restrict(&self, caller: &str, uses: &mut Uses) -> Result<(), Denial> {
        let check_provider =
            |secret: &Option<String>, folder: &Option<String>, shared: Option<SharedStoreName>| {
                secret.iter().try_for_each(|secret| self.check_secret(caller, secret))?;
                folder.iter().try_for_each(|folder| self.check_folder(caller, folder))?;
                shared.iter().try_for_each(|shared| self.check_store(caller, shared))
            };
        let mut denials = Vec::new();
        let mut keep = |checked: Result<(), Denial>| checked.map_err(|denial| denials.push(denial)).is_ok();
        uses.secrets.retain(|name, _| keep(self.check_secret(caller, name)));
        uses.plugins.retain(|name| keep(self.check_assigned(caller, ("plugin", name), |set| &set.plugins)));
        uses.stores.retain(|_, store| keep(check_provider(&store.secret, &None, store.shared_store_name())));
        uses.containers.retain(|_, c| keep(check_provider(&c.secret, &c.folder, c.shared_store_name())));
        uses.migration.take_if(|m| !keep(check_provider(&m.to.secret, &None, m.to.shared_store_name())));
        uses.provider_trial
            .take_if(|t| !keep(check_provider(&t.container.secret, &t.container.folder, None)));
        denials.into_iter().next().map_or(Ok(()), Err)
    }

    fn check_store(&self, caller: &str, store: &SharedStoreName) -> Result<(), Denial> {
        let owner = self.namespaces.owner(store.owner_workload().as_str());
        let covers = |allowed: &str| allowed == store.name() && store.namespace().as_str() == owner;
        self.check_use(caller, ("stores", "open the store"), (owner, store.name()), covers)
    }

    fn check_assigned(
        &self,
        caller: &str,
        (kind, name): (&'static str, &str),
        assigned: fn(&NamespaceSettings) -> &Vec<String>,
    ) -> Result<(), Denial> {
        let settings = self.namespaces.0.get(self.namespaces.owner(caller));
        match settings.is_none_or(|settings| assigned(settings).iter().any(|other| other == name)) {
            true => Ok(()),
            false => Err(self.not_assigned(caller, kind, name)),
        }
    }

    fn not_assigned(&self, caller: &str, kind: &'static str, name: &str) -> Denial {
        Denial::NotAssigned {
            kind,
            name: name.to_owned(),
            namespace: self.namespaces.owner(caller).to_owned(),
        }
    }

    fn permission_filter(&self, field: &str, caller: &str) -> impl Fn(&Permission) -> bool {
        let (namespace, name) = self.namespaces.split(caller);
        let template = self.template_by_workload.get(caller).map(|of| self.namespaces.split(of.as_str()).1);
        move |permission| {
            let allowed =
                permission.caller.strip_prefix(namespace).and_then(|rest| rest.strip_prefix(SEPARATOR));
            permission.field == field
                && (allowed == Some("*")
                    || template.is_some_and(|of| allowed == Some(of))
                    || (allowed == Some(name) && !caller.starts_with(JOB_PREFIX)))
        }
    }

    fn name_in_permission(&self, caller: &str) -> String {
        let (namespace, name) = self.namespaces.split(caller);
        format!("{namespace}{SEPARATOR}{}", if caller.starts_with(JOB_PREFIX) { "*" } else { name })
    }
}

impl Uses {
    /// Replaces the names of secrets with their [full names](full_name).
    #[doc(hidden)]
    pub fn qualify_secrets(&mut self, namespace: &str) {
        self.has_full_secret_names = (namespace != DEFAULT && !self.secrets.is_empty()).then_some(true);
        let secrets = std::mem::take(&mut self.secrets).into_iter();
        self.secrets = secrets.map(|(name, used)| (full_name(namespace, &name).into_owned(), used)).collect();
        let of_stores = self.stores.values_mut().flat_map(|store| &mut store.secret);
        for name in of_stores.chain(self.containers.values_mut().flat_map(|container| &mut container.secret))
        {
            *name = full_name(namespace, name).into_owned();
        }
    }
}

#[cfg(test)]
mod tests;
