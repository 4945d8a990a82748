//! Checks that a component is compatible with its manifest.

mod compat;
mod deployed;

pub use deployed::check_replacement;

#[allow(deprecated)]
pub use compat::{check, conditions, granted, idle_uses};

use super::Component;
use super::interfaces::{
    CONFIG_INTERFACES, Interfaces, KEYVALUE_INTERFACES, POSTGRES_INTERFACES, SQLITE_INTERFACES,
};
use super::unmet::{self, Role};
use crate::manifest::model::{ManifestFile, Messaging, Uses};
use orbweave_failure::Failure;
use orbweave_model::uses::{DatabaseKind, Uses as RecordedUses};
use orbweave_model::{LabelError, Selector, WorkloadName};
use orbweave_wasm::Lacking;
use std::path::Path;

/// The interfaces through which components publish messages.
const PUBLISH_INTERFACES: [&str; 2] = ["wasmcloud:messaging/consumer", "orbweave:mesh/messages"];

/// Checks that the component supports everything that the manifest specifies, such as its route, links and
/// topics.
///
/// Set `is_exclusive` if the workload is already deployed as exclusive. The workload is then checked as
/// exclusive regardless of the manifest. The user thus gets the mesh's error about changing that setting,
/// instead of a confusing error about a missing store.
pub fn check_service(
    component: &Component,
    file: &ManifestFile,
    manifest: &Path,
    is_exclusive: bool,
) -> Result<(), Failure> {
    let (spec, interfaces) = (&file.manifest.spec, &component.interfaces);
    let (manifest, path) = (manifest.display(), file.component());
    let path = path.display();
    if spec.mqtt.is_some() || spec.static_files.is_some() {
        // The node implements these, and their fields were checked when the manifest was read.
        return node_conditions(&spec.uses, &spec.placement.requires).map(drop);
    }
    let is_program = file.is_program;
    let http_field = match spec {
        spec if spec.route.is_some() => Some("spec.route"),
        spec if !spec.routes.is_empty() => Some("spec.routes"),
        spec if spec.spin.base().is_some() => Some("spec.spin"),
        spec => spec.health.as_ref().map(|_| "spec.health"),
    };
    if let Some(field) = http_field
        && let Some((why, fix)) = interfaces.unroutable()
    {
        let fix =
            if is_program { "remove that field: the program then runs as a service without it" } else { fix };
        return Err(Failure::new(format!("{manifest}: {field} is set for {path}, but {why}")).fix(fix));
    }
    if !is_program && !file.manifest.spec.args.is_empty() {
        return Err(Failure::new(format!(
            "{manifest}: spec.args is set, but {path} is not a program: it must export only wasi:cli/run"
        ))
        .fix("pass the values in `env` or `uses.config` instead"));
    }
    if is_program && file.manifest.spec.autoscale.is_some() {
        return Err(Failure::new(format!(
            "{manifest}: spec.autoscale is set, but {path} is a program, which handles no requests"
        ))
        .fix("remove `autoscale`"));
    }
    if is_program && file.manifest.spec.reuse.limits().is_some() {
        return Err(Failure::new(format!(
            "{manifest}: spec.reuse is set, but {path} is a program, which runs in a single instance"
        ))
        .fix("remove that field"));
    }
    if let Some(link) = spec.links.first().filter(|_| spec.partition.is_fenced()) {
        let other = &link.workload;
        return Err(Failure::new(format!(
            "{manifest}: spec.partition is exclusive, but the linked workload {other} cannot reject calls \
             from a replica that has lost its exclusive right to run"
        ))
        .fix(
            "set `unfenced: true` if that is acceptable, or use wasi:keyvalue to record operations that \
             must not happen twice",
        ));
    }
    let mut links = spec.links.iter().map(|link| link.import.0.as_str());
    if let Some(import) = links.find(|import| !interfaces.imports(import)) {
        return Err(Failure::new(format!(
            "{manifest}: spec.links names {import}, which {path} does not import"
        ))
        .fix(format!("the component imports {}", interfaces.imports_in_words())));
    }
    let plugins = file.manifest.spec.uses.plugins.names();
    if let Some(import) = plugins.iter().find(|import| !interfaces.imports(import)) {
        return Err(Failure::new(format!(
            "{manifest}: spec.uses.plugins names {import}, which {path} does not import"
        ))
        .fix(format!("the component imports {}", interfaces.imports_in_words())));
    }
    let is_linked =
        |name: &&String| spec.links.iter().any(|link| link.import.0.split('@').next() == Some(name.as_str()));
    if let Some(import) = plugins.iter().find(is_linked) {
        return Err(Failure::new(format!("{manifest}: both spec.links and spec.uses.plugins name {import}"))
            .fix("remove it from one of them"));
    }
    let links: Vec<&str> =
        spec.links.iter().map(|link| &link.import.0).chain(plugins).map(String::as_str).collect();
    // Only exclusive work can be unfenced.
    let exclusive = is_exclusive || spec.partition.is_fenced() || spec.partition.unfenced;
    let mut granted = granted_capabilities(&spec.uses);
    granted.extend((!spec.messages.is_empty()).then_some(Lacking::Topics));
    let role = Role::Service { links: &links, exclusive };
    let stubs = file.manifest.spec.stub_unknown_imports;
    check_imports(component, &file.manifest.metadata.name, role, &granted, stubs)
        .map_err(|failure| failure.about(format!("{manifest}: spec.component names {path}")))?;
    if exclusive && spec.uses.keyvalue.contains_key("default") {
        return Err(Failure::new(format!(
            "{manifest}: spec.uses.keyvalue names the store `default`, which is reserved for an exclusive \
             workload's own data"
        ))
        .fix("remove the store `default`, or give it another name"));
    }
    reject_idle_uses(interfaces, &spec.uses)
        .and_then(|()| node_conditions(&spec.uses, &spec.placement.requires).map(drop))
        .map_err(|failure| failure.about(format!("{manifest}: spec.uses, and {path}")))?;
    match find_unusable_topics(interfaces, &spec.messages) {
        None => Ok(()),
        Some((field, problem, fix)) => {
            Err(Failure::new(format!("{manifest}: spec.messages.{field} names topics, but {path} {problem}"))
                .fix(fix))
        }
    }
}

/// Fails if an import is not satisfied. With `stubs`, prints notes on such imports instead.
fn check_imports(
    component: &Component,
    workload: &WorkloadName,
    role: Role<'_>,
    granted: &[Lacking],
    stubs: bool,
) -> Result<(), Failure> {
    if !stubs {
        return unmet::check_granted(component, role, granted);
    }
    for note in unmet::describe_stubs(component, role, granted)? {
        crate::words::note(&format!("{workload}: {note}"));
    }
    Ok(())
}

/// Returns the capabilities that a manifest's `uses` section grants, such as stores or configuration. Each
/// capability is identified by its [`Lacking`] variant.
pub fn granted_capabilities(uses: &Uses) -> Vec<Lacking> {
    capabilities_in_record(&uses.as_agreed().unwrap_or_default())
}

fn capabilities_in_record(uses: &RecordedUses) -> Vec<Lacking> {
    let granted = [
        (uses.config.is_empty() && uses.secrets.is_empty(), Lacking::Config),
        (uses.keyvalue_stores().next().is_none(), Lacking::Data),
        (!uses.has_database(DatabaseKind::Sqlite), Lacking::Sqlite),
        (!uses.has_database(DatabaseKind::Postgres), Lacking::Postgres),
        (uses.containers.is_empty(), Lacking::Containers),
    ];
    granted.into_iter().filter(|(is_empty, _)| !is_empty).map(|(_, capability)| capability).collect()
}

/// Returns the node selector `requires` with an added condition: the node must support the resources in
/// `uses`. Fails if the selector would have too many conditions.
pub fn node_conditions(uses: &Uses, requires: &Selector) -> Result<Selector, Failure> {
    uses.requires(requires).map_err(too_many_conditions)
}

/// Explains that the conditions for a workload's features do not fit into its selector.
#[doc(hidden)]
pub fn too_many_conditions(error: LabelError) -> Failure {
    Failure::new(format!(
        "cannot add a condition to `requires` to select the nodes that support `uses`: {error}"
    ))
    .fix("remove a condition from `requires`, or replace several with one node label")
}

/// Fails if the manifest grants a resource that the component cannot use, which indicates a mistake in the
/// manifest or in the component.
pub fn reject_idle_uses(interfaces: &Interfaces, uses: &Uses) -> Result<(), Failure> {
    for (name, secret) in &uses.secrets {
        if uses.config.contains_key(name) {
            return Err(Failure::new(format!("{name} is both in `uses.config` and a secret"))
                .fix("remove either the config entry or the secret"));
        }
        if let Some(host) = secret.hosts.first().filter(|_| uses.http.is_empty()) {
            return Err(Failure::new(format!(
                "the secret {name} is for outgoing HTTP requests, but `uses.http` allows no hosts"
            ))
            .fix(format!("add `http: [\"{host}\"]`")));
        }
    }
    let fields = UsesField::all(&uses.as_agreed().unwrap_or_default());
    match fields.iter().find(|field| field.is_set && !field.is_imported(interfaces)) {
        None => Ok(()),
        Some(UsesField { name, imports, .. }) => Err(Failure::new(format!(
            "`uses.{name}` is set, but the component does not import {}",
            imports[0]
        ))
        .fix("remove that field, or build a component that uses it")),
    }
}

/// A field of `uses`, and the interfaces through which a component uses it.
struct UsesField {
    name: &'static str,
    is_set: bool,
    imports: &'static [&'static str],
}

impl UsesField {
    fn all(uses: &RecordedUses) -> [Self; 11] {
        let field = |name, is_empty: bool, imports: &'static [&'static str]| Self {
            name,
            is_set: !is_empty,
            imports,
        };
        [
            field("secrets", uses.secrets.values().all(|secret| !secret.hosts.is_empty()), CONFIG_INTERFACES),
            field("config", uses.config.is_empty(), CONFIG_INTERFACES),
            field("http", uses.http.is_empty(), &["wasi:http/outgoing-handler", "wasi:http/client"]),
            field("tcp", uses.tcp.is_empty(), &["wasi:sockets/tcp", "wasi:sockets/types"]),
            field("udp", uses.udp.is_empty(), &["wasi:sockets/udp", "wasi:sockets/types"]),
            field(
                "listen",
                uses.listen.is_empty(),
                &["wasi:sockets/tcp", "wasi:sockets/udp", "wasi:sockets/types"],
            ),
            field("keyvalue", uses.keyvalue_stores().next().is_none(), KEYVALUE_INTERFACES),
            field("sqlite", !uses.has_database(DatabaseKind::Sqlite), SQLITE_INTERFACES),
            field("postgres", !uses.has_database(DatabaseKind::Postgres), POSTGRES_INTERFACES),
            field("blobstore", uses.containers.is_empty(), &["wasi:blobstore/blobstore"]),
            field("files", uses.files.is_empty(), &["wasi:filesystem/preopens"]),
        ]
    }

    fn is_imported(&self, interfaces: &Interfaces) -> bool {
        self.imports.iter().any(|import| interfaces.imports(import))
    }
}

/// Finds topics that the component cannot use. Returns the manifest field, the reason and a suggested fix.
fn find_unusable_topics(
    interfaces: &Interfaces,
    messages: &Messaging,
) -> Option<(&'static str, String, &'static str)> {
    let has_handler = interfaces.exports.iter().any(|export| orbweave_wasm::is_message_handler(export));
    if !messages.subscribe.is_empty() && !has_handler {
        let exports =
            if interfaces.exports.is_empty() { "nothing".to_owned() } else { interfaces.exports.join(", ") };
        let problem = format!(
            "cannot receive messages: it does not export wasmcloud:messaging/handler; it exports {exports}"
        );
        return Some(("subscribe", problem, "remove that field, or build a component that handles messages"));
    }
    let publishes = PUBLISH_INTERFACES.iter().any(|interface| interfaces.imports(interface));
    (!messages.publish.is_empty() && !publishes).then(|| {
        let problem = format!("cannot publish: it does not import {}", PUBLISH_INTERFACES[0]);
        ("publish", problem, "remove that field, or build a component that publishes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::parse_yaml;

    #[test]
    fn a_grant_that_the_component_does_not_import_is_rejected() {
        let interfaces = |import: &str| Interfaces { imports: vec![import.to_owned()], exports: Vec::new() };
        let uses = |text: &str| parse_yaml::<Uses>(text).unwrap();
        let http = uses("http: [a.example]");
        assert!(reject_idle_uses(&interfaces("wasi:http/outgoing-handler@0.2.0"), &http).is_ok());
        assert!(reject_idle_uses(&interfaces("wasi:http/client@0.3.0"), &http).is_ok());
        let error = reject_idle_uses(&interfaces("wasi:http/types@0.2.0"), &http).unwrap_err().to_string();
        assert!(
            error
                .contains("`uses.http` is set, but the component does not import wasi:http/outgoing-handler"),
            "{error}"
        );
        let both = uses("{ config: { a: b }, keyvalue: { s: memory } }");
        assert_eq!(granted_capabilities(&both), [Lacking::Config, Lacking::Data]);
        let database = uses("sqlite: { a: mesh }");
        assert_eq!(granted_capabilities(&database), [Lacking::Sqlite]);
        assert!(reject_idle_uses(&interfaces("fermyon:spin/sqlite@2.0.0"), &database).is_ok());
        assert!(reject_idle_uses(&interfaces("wasi:keyvalue/store@0.2.0-draft"), &database).is_err());
    }

    #[test]
    fn topics_that_the_component_cannot_use_are_rejected() {
        let interfaces = |import: &str, export: &str| Interfaces {
            imports: vec![import.to_owned()],
            exports: vec![export.to_owned()],
        };
        let refused = |interfaces: &Interfaces, messages: &str| {
            find_unusable_topics(interfaces, &parse_yaml(messages).unwrap())
                .map(|(field, why, _)| (field, why))
        };
        let both = interfaces("wasmcloud:messaging/consumer@0.3.0", "wasmcloud:messaging/handler@0.2.0");
        assert_eq!(refused(&both, "{ publish: [a], subscribe: [b] }"), None);
        let neither = interfaces("wasi:io/poll@0.2.0", "wasi:http/incoming-handler@0.2.0");
        assert_eq!(refused(&neither, "{}"), None);
        let (field, why) = refused(&neither, "subscribe: [b]").unwrap();
        assert!(
            field == "subscribe" && why.ends_with("it exports wasi:http/incoming-handler@0.2.0"),
            "{why}"
        );
        let (field, why) = refused(&neither, "publish: [a]").unwrap();
        assert!(
            field == "publish" && why.ends_with("it does not import wasmcloud:messaging/consumer"),
            "{why}"
        );
    }
}
