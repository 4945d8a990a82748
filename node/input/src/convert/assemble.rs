//! Builds the manifest from a draft. Keeps the settings that the manifest parser accepts and that the
//! components can use, and adds those that the components' imports require.

use super::draft::{Difference, Draft, Location, Service, manifest_path};
use super::yaml::Yaml;
use crate::component::unmet::{self, Role};
use crate::component::{Component, fit, static_files};
use crate::manifest::ManifestError;
use crate::manifest::foreign::source::parse_converted;
use crate::manifest::model::ManifestFile;
use orbweave_failure::Failure;
use orbweave_wasm::{Lacking, is_message_handler, unmet_imports};
use std::collections::{BTreeMap, BTreeSet};

/// A component of this size probably embeds an interpreter, for which the default memory limit is too low.
const INTERPRETER_BYTES_MIN: usize = 8 << 20;
const INTERPRETER_MEMORY: &str = "256Mi";

/// The state that the services of one manifest share while they are assembled.
struct Assembler<'a> {
    draft: &'a Draft,
    differences: BTreeSet<Difference>,
    routes: Vec<Yaml>,
    /// Whether a service has received the route, by the route's field in the source.
    is_routed: BTreeMap<&'a str, bool>,
}

/// Returns the manifest's text and all differences.
pub(super) fn assemble(mut draft: Draft) -> Result<(String, Vec<Difference>), Failure> {
    super::postgres::propose_from_clues(&mut draft);
    let differences = std::mem::take(&mut draft.differences);
    let mut assembler =
        Assembler { draft: &draft, differences, routes: Vec::new(), is_routed: BTreeMap::new() };
    let mut specs = Vec::new();
    for service in &draft.services {
        specs.push((service.name.clone(), assembler.assemble_service(service)?));
    }
    for (origin, _) in
        std::mem::take(&mut assembler.is_routed).into_iter().filter(|(_, is_routed)| !is_routed)
    {
        assembler.differ(
            origin,
            "the route was left out: another service has the same one, or the component \
             does not export a wasi:http handler",
        );
    }
    let mut metadata = Yaml::map([("name", draft.name.as_str().into())]);
    if let Some(namespace) = &draft.namespace {
        metadata.merge(Yaml::map([("namespace", namespace.as_str().into())]));
    }
    let manifest = match &specs[..] {
        [(_, spec)] if !draft.is_application => document("Service", metadata, spec.clone()),
        _ => document("Application", metadata, Yaml::Map(specs).under(&["components"])),
    };
    parse_converted(&manifest).map_err(|error| {
        Failure::new(format!("the converted manifest is invalid: {}", describe(&error)))
            .fix("correct that value in the source, or choose another name with `--name`")
    })?;
    Ok((manifest, assembler.differences.into_iter().collect()))
}

impl<'a> Assembler<'a> {
    fn assemble_service(&mut self, service: &'a Service) -> Result<Yaml, Failure> {
        let source = match &service.location {
            Location::File(file) => ("component", manifest_path(file)),
            Location::Image(image) => ("component", image.as_str().into()),
            Location::Static(files) => ("static", files.clone()),
        };
        let is_static = matches!(service.location, Location::Static(_));
        let mut spec = Yaml::map([source, ("version", self.draft.version.as_str().into())]);
        let invalid = |error: ManifestError| {
            Failure::new(format!("{}: {}", service.origin, describe(&error)))
                .fix("correct that value in the source")
        };
        // Static files are valid only with a route.
        if !is_static {
            parse_spec(&spec).map_err(invalid)?;
        }
        let component = service.component.as_ref();
        for setting in
            service.settings.iter().filter(|setting| component.is_some() || !setting.needs_evidence)
        {
            let mut extended = spec.clone();
            extended.merge(setting.spec.clone());
            let mut is_usable = match parse_spec(&extended) {
                Ok(files) => {
                    component.is_none_or(|component| files.iter().all(|file| can_use(component, file)))
                }
                Err(error) => {
                    self.differ(&setting.origin, format!("was left out: {}", describe(&error)));
                    continue;
                }
            };
            if let Some(route) = setting.spec.get("route").or(setting.spec.get("routes")) {
                is_usable &= !self.routes.contains(route);
                self.routes.extend(is_usable.then(|| route.clone()));
                *self.is_routed.entry(&setting.origin).or_default() |= is_usable;
            }
            if is_usable {
                spec = extended;
            }
        }
        if is_static {
            parse_spec(&spec)
                .map_err(invalid)?
                .iter()
                .for_each(|file| self.fit_static_files(service, file, &mut spec));
            return Ok(spec);
        }
        let mut needs_stubs = self.draft.expects_unused_imports;
        if let Some(component) = component {
            if component.bytes.len() >= INTERPRETER_BYTES_MIN {
                spec.merge(Yaml::from(INTERPRETER_MEMORY).under(&["resources", "memory"]));
            }
            if self.draft.links_by_exports {
                self.link_to_exporters(service, component, &mut spec)?;
            }
            needs_stubs = false;
            for file in parse_spec(&spec).map_err(invalid)? {
                for note in describe_stubs(component, &file)? {
                    self.differ(&service.origin, note);
                    needs_stubs = true;
                }
            }
        }
        if needs_stubs {
            spec.merge(Yaml::True.under(&["stubUnknownImports"]));
        }
        Ok(spec)
    }

    fn fit_static_files(&mut self, service: &Service, file: &ManifestFile, spec: &mut Yaml) {
        let Some(files) = &file.manifest.spec.static_files else { return };
        let (memory, hidden) = match static_files::survey(files, file.folder()) {
            Ok(found) => found,
            Err(failure) => {
                let fix = failure.way_out().unwrap_or_default();
                return self.differ(
                    &service.origin,
                    format!("the files were not read: {}; {fix}", failure.message()),
                );
            }
        };
        if memory.0 > file.manifest.spec.resources.memory.0 {
            spec.merge(Yaml::Text(memory.to_string()).under(&["resources", "memory"]));
        }
        if let Some(first) = hidden.iter().min() {
            self.differ(&service.origin, format!("hidden files, such as {first:?}, are not published"));
        }
    }

    fn link_to_exporters(
        &self,
        service: &Service,
        component: &Component,
        spec: &mut Yaml,
    ) -> Result<(), Failure> {
        let unmet = unmet_imports(&component.bytes).map_err(Failure::new)?;
        for import in unmet.iter().filter(|import| matches!(import.lacks, Lacking::Link | Lacking::Postgres))
        {
            let exporter =
                self.draft.services.iter().filter(|other| other.name != service.name).find(|other| {
                    other
                        .component
                        .as_ref()
                        .is_some_and(|other| other.interfaces.exports.contains(&import.name))
                });
            if let Some(exporter) = exporter {
                let link =
                    [("import", import.name.as_str().into()), ("workload", exporter.name.as_str().into())];
                spec.merge(Yaml::List(vec![Yaml::map(link)]).under(&["links"]));
            }
        }
        Ok(())
    }

    fn differ(&mut self, field: &str, message: impl Into<String>) {
        self.differences.insert(Difference { field: field.to_owned(), message: message.into() });
    }
}

/// Returns whether the component has the imports and exports for all settings. `deploy` rejects the others,
/// and leaving them out changes nothing for the component.
fn can_use(component: &Component, file: &ManifestFile) -> bool {
    let (spec, interfaces) = (&file.manifest.spec, &component.interfaces);
    let needs_handler = spec.all_routes().next().is_some() || spec.spin.base().is_some();
    fit::reject_idle_uses(interfaces, &spec.uses).is_ok()
        && (!needs_handler || interfaces.unroutable().is_none())
        && spec.links.iter().all(|link| interfaces.imports(&link.import.0))
        && (spec.messages.publish.is_empty() || interfaces.imports("wasmcloud:messaging/consumer"))
        && (spec.messages.subscribe.is_empty()
            || interfaces.exports.iter().any(|name| is_message_handler(name)))
}

fn describe_stubs(component: &Component, file: &ManifestFile) -> Result<Vec<String>, Failure> {
    let spec = &file.manifest.spec;
    let links: Vec<&str> = spec.links.iter().map(|link| link.import.0.as_str()).collect();
    let mut granted = fit::granted_capabilities(&spec.uses);
    granted.extend((!spec.messages.is_empty()).then_some(Lacking::Topics));
    unmet::describe_stubs(component, Role::Service { links: &links, exclusive: false }, &granted)
}

/// Fails if `host` cannot be the host of a route.
pub(super) fn check_route_host(host: &str) -> Result<(), Failure> {
    let parsed = parse_spec(&Yaml::map([
        ("component", "any.wasm".into()),
        ("version", "0.0.0".into()),
        ("route", Yaml::map([("host", host.into())])),
    ]));
    parsed.map(drop).map_err(|error| {
        let fix = error.help.unwrap_or_else(|| "give a host name, such as shop.example".to_owned());
        Failure::new(error.message).about("--host").fix(fix)
    })
}

fn parse_spec(spec: &Yaml) -> Result<Vec<ManifestFile>, ManifestError> {
    parse_converted(&document("Service", Yaml::map([("name", "converted".into())]), spec.clone()))
}

fn document(kind: &str, metadata: Yaml, spec: Yaml) -> String {
    let version = "orbweave.dev/v1alpha1".into();
    Yaml::map([("apiVersion", version), ("kind", kind.into()), ("metadata", metadata), ("spec", spec)])
        .to_document()
}

/// Formats an error without its position, which refers to text that the user never sees.
fn describe(error: &ManifestError) -> String {
    let field = if error.field.is_empty() { String::new() } else { format!("{}: ", error.field) };
    let help = error.help.as_ref().map(|help| format!("; {help}")).unwrap_or_default();
    format!("{field}{}{help}", error.message)
}
