//! Whether a component can do what its manifest wants of it.

use super::Component;
use super::interfaces::Interfaces;
use super::unmet::{self, Role};
use crate::manifest::{ManifestFile, Messages, Uses};
use orbweave_failure::Failure;
use orbweave_model::Selector;
use orbweave_wasm::Lacking;
use std::path::Path;

/// The interfaces by which components publish.
const PUBLISHERS: [&str; 2] = ["wasmcloud:messaging/consumer", "orbweave:mesh/messages"];

/// Refuses what could not run, be reached or be called as the manifest says. What is exclusive
/// already stays so: the mesh says that better than the data which it would lack.
pub fn check(
    component: &Component,
    file: &ManifestFile,
    manifest: &Path,
    is_exclusive: bool,
) -> Result<(), Failure> {
    let (spec, interfaces) = (&file.manifest.spec, &component.interfaces);
    let (manifest, path) = (manifest.display(), file.component());
    let path = path.display();
    let asks_for_http = match spec {
        spec if spec.route.is_some() => Some("spec.route"),
        spec => spec.health.as_ref().map(|_| "spec.health"),
    };
    if let Some(field) = asks_for_http
        && let Some((why, fix)) = interfaces.unroutable()
    {
        return Err(Failure::new(format!("{manifest}: {field} names {path}, but {why}")).fix(fix));
    }
    if interfaces.is_command() && interfaces.exports.len() == 1 {
        return Err(Failure::new(format!(
            "{manifest}: spec.component names {path}, which runs to its end and answers nobody"
        ))
        .fix(format!("run it with `orbweave job run {path}`")));
    }
    if let Some(link) = spec.links.first().filter(|_| spec.partition.is_fenced()) {
        let other = &link.workload;
        return Err(Failure::new(format!(
            "{manifest}: spec.partition is exclusive, and {other}, which spec.links names, cannot check whether a replica that calls it still may"
        ))
        .fix("say `unfenced: true` if that is good enough, or keep in wasi:keyvalue what must not be done twice"));
    }
    let mut links = spec.links.iter().map(|link| link.import.0.as_str());
    if let Some(import) = links.find(|import| !interfaces.imports(import)) {
        return Err(Failure::new(format!(
            "{manifest}: spec.links names {import}, which {path} does not import"
        ))
        .fix(format!("it imports {}", interfaces.imports_in_words())));
    }
    let links: Vec<&str> = spec.links.iter().map(|link| link.import.0.as_str()).collect();
    // Only exclusive work can be unfenced.
    let exclusive = is_exclusive || spec.partition.is_fenced() || spec.partition.unfenced;
    let mut granted = granted(&spec.uses);
    granted.extend((!spec.messages.is_empty()).then_some(Lacking::Topics));
    unmet::check_granted(component, Role::Service { links: &links, exclusive }, &granted)
        .map_err(|failure| failure.about(format!("{manifest}: spec.component names {path}")))?;
    if exclusive && spec.uses.keyvalue.contains_key("default") {
        return Err(Failure::new(format!(
            "{manifest}: spec.uses.keyvalue names the store `default`, and exclusive work has data of its own there"
        ))
        .fix("leave `default` out, or give the store another name"));
    }
    idle_uses(interfaces, &spec.uses)
        .and_then(|()| conditions(&spec.uses, &spec.placement.requires).map(drop))
        .map_err(|failure| failure.about(format!("{manifest}: spec.uses, and {path}")))?;
    match idle_topics(interfaces, &spec.messages) {
        None => Ok(()),
        Some((field, lacks, fix)) => {
            Err(Failure::new(format!("{manifest}: spec.messages.{field} names topics, but {path} {lacks}"))
                .fix(fix))
        }
    }
}

/// What imports lack that this grants.
pub fn granted(uses: &Uses) -> Vec<Lacking> {
    let granted = [
        (uses.config.is_empty() && uses.secrets.is_empty(), Lacking::Config),
        (uses.keyvalue.is_empty(), Lacking::Data),
        (uses.blobstore.is_empty(), Lacking::Containers),
    ];
    granted.into_iter().filter(|(is_empty, _)| !is_empty).map(|(_, lacks)| lacks).collect()
}

/// Conditions on a node's labels with the one that `uses` adds, or what to do where they are too many.
pub fn conditions(uses: &Uses, requires: &Selector) -> Result<Selector, Failure> {
    uses.requires(requires).map_err(|error| {
        Failure::new(format!("`uses` needs a condition more in `requires`: {error}"))
            .fix("leave one out, or put several into one label")
    })
}

/// Refuses what a manifest grants to a component that has no use for it: one of the two is not what was meant.
pub fn idle_uses(interfaces: &Interfaces, uses: &Uses) -> Result<(), Failure> {
    for (name, secret) in &uses.secrets {
        if uses.config.contains_key(name) {
            return Err(
                Failure::new(format!("{name} is both in `uses.config` and a secret")).fix("leave one out")
            );
        }
        if let Some(host) = secret.hosts.first().filter(|_| uses.http.is_empty()) {
            return Err(Failure::new(format!(
                "the secret {name} is for requests, and `uses.http` allows none"
            ))
            .fix(format!("add `http: [\"{host}\"]`")));
        }
    }
    let granted: [(&str, bool, &[&str]); 7] = [
        ("secrets", uses.secrets.values().all(|secret| !secret.hosts.is_empty()), &["wasi:config/store"]),
        ("config", uses.config.is_empty(), &["wasi:config/store"]),
        ("http", uses.http.is_empty(), &["wasi:http/outgoing-handler", "wasi:http/client"]),
        ("tcp", uses.tcp.is_empty(), &["wasi:sockets/tcp", "wasi:sockets/types"]),
        ("keyvalue", uses.keyvalue.is_empty(), &["wasi:keyvalue/store"]),
        ("blobstore", uses.blobstore.is_empty(), &["wasi:blobstore/blobstore"]),
        ("files", uses.files.is_empty(), &["wasi:filesystem/preopens"]),
    ];
    let is_idle = |(_, is_empty, imports): &&(&str, bool, &[&str])| {
        !is_empty && !imports.iter().any(|import| interfaces.imports(import))
    };
    match granted.iter().find(is_idle) {
        None => Ok(()),
        Some((field, _, imports)) => Err(Failure::new(format!(
            "`uses.{field}` is for a component that imports {}, which it does not",
            imports[0]
        ))
        .fix("leave that out, or build a component that uses it")),
    }
}

/// Topics that a component has no use for: the field, why, and what to do.
fn idle_topics(interfaces: &Interfaces, messages: &Messages) -> Option<(&'static str, String, &'static str)> {
    let gets = interfaces.exports.iter().any(|export| orbweave_wasm::is_message_handler(export));
    if !messages.subscribe.is_empty() && !gets {
        let exports =
            if interfaces.exports.is_empty() { "nothing".to_owned() } else { interfaces.exports.join(", ") };
        let lacks = format!("gets no messages: it exports no wasmcloud:messaging/handler, but {exports}");
        return Some(("subscribe", lacks, "leave that out, or build a component that handles messages"));
    }
    let publishes = PUBLISHERS.iter().any(|interface| interfaces.imports(interface));
    (!messages.publish.is_empty() && !publishes).then(|| {
        let lacks = format!("publishes none: it imports no {}", PUBLISHERS[0]);
        ("publish", lacks, "leave that out, or build a component that publishes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::parse_yaml;

    #[test]
    fn what_is_granted_to_a_component_that_does_not_import_it_is_refused() {
        let interfaces = |import: &str| Interfaces { imports: vec![import.to_owned()], exports: Vec::new() };
        let uses = |text: &str| parse_yaml::<Uses>(text).unwrap();
        let http = uses("http: [a.example]");
        assert!(idle_uses(&interfaces("wasi:http/outgoing-handler@0.2.0"), &http).is_ok());
        assert!(idle_uses(&interfaces("wasi:http/client@0.3.0"), &http).is_ok());
        let error = idle_uses(&interfaces("wasi:http/types@0.2.0"), &http).unwrap_err().to_string();
        assert!(
            error.contains("`uses.http` is for a component that imports wasi:http/outgoing-handler"),
            "{error}"
        );
        let both = uses("{ config: { a: b }, keyvalue: { s: memory } }");
        assert_eq!(granted(&both), [Lacking::Config, Lacking::Data]);
    }

    #[test]
    fn topics_are_refused_for_which_a_component_has_no_use() {
        let interfaces = |import: &str, export: &str| Interfaces {
            imports: vec![import.to_owned()],
            exports: vec![export.to_owned()],
        };
        let refused = |interfaces: &Interfaces, messages: &str| {
            idle_topics(interfaces, &parse_yaml(messages).unwrap()).map(|(field, why, _)| (field, why))
        };
        let both = interfaces("wasmcloud:messaging/consumer@0.3.0", "wasmcloud:messaging/handler@0.2.0");
        assert_eq!(refused(&both, "{ publish: [a], subscribe: [b] }"), None);
        let neither = interfaces("wasi:io/poll@0.2.0", "wasi:http/incoming-handler@0.2.0");
        assert_eq!(refused(&neither, "{}"), None);
        let (field, why) = refused(&neither, "subscribe: [b]").unwrap();
        assert!(field == "subscribe" && why.ends_with("but wasi:http/incoming-handler@0.2.0"), "{why}");
        let (field, why) = refused(&neither, "publish: [a]").unwrap();
        assert!(field == "publish" && why.ends_with("it imports no wasmcloud:messaging/consumer"), "{why}");
    }
}
