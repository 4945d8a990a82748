//! The settings that a converter proposes, and the conversions that several platforms share.

use super::yaml::Yaml;
use crate::component::Component;
use crate::manifest::field::COMPONENTS_MAX;
use crate::manifest::foreign::source::Field;
use orbweave_failure::Failure;
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Maximum number of settings in a draft. The manifest is parsed once for each.
const SETTINGS_MAX: usize = 4096;

/// A field of the source that has no equivalent, behaves differently or needs an action.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Difference {
    /// The field's path in the source.
    pub field: String,
    /// The difference, and what to do about it.
    pub message: String,
}

/// An application whose settings have not been checked yet.
pub(super) struct Draft {
    pub name: String,
    pub namespace: Option<String>,
    pub version: String,
    pub services: Vec<Service>,
    pub differences: BTreeSet<Difference>,
    /// Whether a component's imports are linked to the other components that export them.
    pub links_by_exports: bool,
    /// Whether components usually import interfaces that they never call.
    pub expects_unused_imports: bool,
    /// Whether even a single service becomes an application.
    pub is_application: bool,
    source_dir: PathBuf,
    route_host: Option<String>,
}

/// One service of a draft.
pub(super) struct Service {
    /// The name in the manifest, which is valid and unique.
    pub name: String,
    /// The component's name in the source.
    pub source_name: String,
    /// The path of the component's field in the source.
    pub origin: String,
    pub location: Location,
    pub settings: Vec<Setting>,
    /// The component, if it could be read.
    pub component: Option<Component>,
    pub postgres: super::postgres::Clues,
}

/// The place from which `deploy` reads a component.
pub(super) enum Location {
    File(PathBuf),
    /// An image in a registry, or a web address with a digest.
    Image(String),
    /// The value of `static`, which needs no component.
    Static(Yaml),
}

/// A part of a service's `spec`.
pub(super) struct Setting {
    /// The path of the source's field that the setting comes from.
    pub origin: String,
    pub spec: Yaml,
    /// Whether the setting applies only if the component's imports show that it is needed.
    pub needs_evidence: bool,
}

impl Draft {
    pub fn new(source_dir: &Path, route_host: Option<String>) -> Self {
        Self {
            name: String::new(),
            namespace: None,
            version: "0.1.0".to_owned(),
            services: Vec::new(),
            differences: BTreeSet::new(),
            links_by_exports: false,
            expects_unused_imports: false,
            is_application: false,
            source_dir: source_dir.to_owned(),
            route_host,
        }
    }

    /// Takes the name and namespace from Kubernetes-style metadata.
    pub fn read_metadata(&mut self, root: &Field) {
        self.name = workload_name(root.text("metadata.name").unwrap_or_default());
        self.namespace = root.text("metadata.namespace").filter(|name| *name != "default").map(workload_name);
    }

    /// Adds a service, and returns its index.
    pub fn add_service(&mut self, origin: &Field, name: &str, location: Location) -> Result<usize, Failure> {
        if self.services.len() == COMPONENTS_MAX {
            return Err(Failure::new(format!("the application needs more than {COMPONENTS_MAX} services"))
                .fix("split the application"));
        }
        let base = workload_name(name);
        let (mut unique, mut number) = (base.clone(), 1);
        while self.services.iter().any(|service| service.name == unique) {
            number += 1;
            unique = format!("{base}-{number}");
        }
        self.services.push(Service {
            name: unique,
            source_name: name.to_owned(),
            origin: origin.path.clone(),
            location,
            settings: Vec::new(),
            component: None,
            postgres: Default::default(),
        });
        Ok(self.services.len() - 1)
    }

    /// Fails if the draft is empty or too large.
    pub fn check_size(&self) -> Result<(), Failure> {
        if self.services.is_empty() {
            return Err(Failure::new("the application has no component that can run as a service").fix(
                "give a file with a wasmCloud component, or with a Spin component that has an \
                     HTTP trigger",
            ));
        }
        if self.services.iter().map(|service| service.settings.len()).sum::<usize>() > SETTINGS_MAX {
            return Err(Failure::new(format!("the application has more than {SETTINGS_MAX} settings"))
                .fix("split the application"));
        }
        Ok(())
    }

    /// Resolves a path in the source.
    pub fn resolve(&self, path: &str) -> PathBuf {
        self.source_dir.join(path)
    }

    /// Returns the location that the `image` field of a wasmCloud component names.
    pub fn locate_image(&self, component: &Field, path: &str) -> Result<Location, Failure> {
        let image = component.text(path).ok_or_else(|| {
            Failure::new(format!("{}: the field `{path}` is missing", component.path))
                .fix("add the component's image, or its file as `file://PATH`")
        })?;
        Ok(match image.strip_prefix("file://") {
            Some(file) => Location::File(self.resolve(file)),
            None => Location::Image(image.to_owned()),
        })
    }

    /// Reports a difference for `field`, which covers everything below it.
    pub fn differ(&mut self, field: &Field, message: impl Into<String>) {
        field.ignore(&[""]);
        self.differ_at(&field.path, message);
    }

    pub fn differ_at(&mut self, field: &str, message: impl Into<String>) {
        self.differences.insert(Difference { field: field.to_owned(), message: message.into() });
    }

    /// Proposes `value` for the field of a service's `spec` at `keys`.
    pub fn set(&mut self, service: usize, origin: &Field, keys: &[&str], value: Yaml) {
        let setting = Setting { origin: origin.path.clone(), spec: value.under(keys), needs_evidence: false };
        let settings = &mut self.services[service].settings;
        // One more than the limit is kept, so that `check_size` fails.
        if settings.len() <= SETTINGS_MAX {
            settings.push(setting);
        }
    }

    /// Proposes an item for the list at `keys`.
    pub fn push(&mut self, service: usize, origin: &Field, keys: &[&str], item: &str) {
        self.set(service, origin, keys, Yaml::List(vec![item.into()]));
    }

    pub fn set_route(&mut self, service: usize, origin: &Field, host: Option<&str>, path: &str) {
        self.set(service, origin, &["route"], self.route(host, path));
    }

    /// Returns a route, whose host the user may have replaced.
    pub fn route(&self, host: Option<&str>, path: &str) -> Yaml {
        let host = self.route_host.as_deref().or(host);
        let mut route = host.map_or(Yaml::map([]), |host| Yaml::map([("host", host.into())]));
        route.merge(Yaml::map([("path", path.into())]));
        route
    }

    /// Proposes a `mesh` store or container. Services with the same `shared` name open the same one.
    pub fn add_store(
        &mut self,
        service: usize,
        origin: &Field,
        kind: &str,
        name: &str,
        shared: Option<&str>,
    ) {
        let shared = shared.map(|shared| Yaml::map([("shared", Yaml::Text(workload_name(shared)))]));
        self.set(service, origin, &["uses", kind, name], shared.unwrap_or("mesh".into()));
    }

    /// Proposes subscriptions to a comma-separated list of NATS subjects.
    pub fn subscribe(&mut self, service: usize, subjects: &Field) {
        for topic in split_list(subjects.text("").unwrap_or_default()) {
            self.push(service, subjects, &["messages", "subscribe"], topic);
        }
    }

    /// Proposes a required node label for each entry of the map `labels`.
    pub fn require_labels(&mut self, service: usize, labels: &Field) {
        // Every wasmCloud host is in this group unless it was configured otherwise.
        let conditions =
            labels.texts("").into_iter().map(|(label, value)| (label, format!("{}={value}", label.key)));
        for (label, condition) in conditions.filter(|(_, condition)| condition != "hostgroup=default") {
            self.push(service, label, &["placement", "requires"], &condition);
            self.differ(label, format!("the service runs only on nodes that have the label {condition}"));
        }
    }

    /// Proposes access to an outbound address of the form `[SCHEME://]HOST[:PORT]`.
    pub fn allow_host(&mut self, service: usize, origin: &Field, address: &str) {
        let (scheme, authority) = address.split_once("://").unwrap_or(("*", address));
        let authority = authority.trim_end_matches('/');
        let split = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
        let (host, port) = split.map_or((authority, None), |(host, port)| (host, Some(port)));
        let (list, default_port) = match scheme {
            "*" => ("http", None),
            "http" => ("http", Some("80")),
            "https" => ("http", Some("443")),
            "tcp" => ("tcp", None),
            _ => {
                return self.differ(
                    origin,
                    format!(
                        "has no equivalent: nodes serve no interface for {scheme}; `uses.tcp` allows a \
                     client that uses sockets"
                    ),
                );
            }
        };
        let is_range = port.is_some_and(|port| port == "*" || port.contains(".."));
        let port = port.filter(|_| !is_range).or(default_port);
        let destination = port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        if is_range {
            self.differ(
                origin,
                "port ranges have no equivalent: only HTTP on its default ports is allowed; \
                 add other ports to `uses.http` or `uses.tcp`",
            );
            if list == "tcp" {
                return;
            }
        }
        if host == "*" {
            self.differ(origin, "allows only public hosts; name the others in `uses.http`");
        } else if host == "localhost" || host.starts_with("127.") || host == "[::1]" {
            self.differ(
                origin,
                "is reachable only from nodes that were started with `--allow-network` for it",
            );
        }
        self.push(service, origin, &["uses", list], &destination);
    }
}

/// Converts text into a name of lower-case letters, digits and single hyphens.
pub(super) fn workload_name(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let name = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    if name.is_empty() { "app".to_owned() } else { name }
}

/// Formats a path for a manifest, so that it cannot be mistaken for an image or a size.
pub(super) fn manifest_path(path: &Path) -> Yaml {
    let path: PathBuf = Path::new(".").join(path).components().collect();
    Yaml::Text(path.to_string_lossy().into_owned())
}

/// Splits a comma-separated list.
pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}
