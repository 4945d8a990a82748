//! Converts a wadm application, a wasmCloud workload or a Spin application into a manifest.
//!
//! One module per platform turns the source into a draft: a list of settings for each service. The draft is
//! then fitted to the components' imports, and each setting is checked by the manifest parser. A field that
//! cannot be carried over is reported as a [`Difference`].

mod assemble;
mod draft;
mod postgres;
mod spin;
mod wadm;
mod workload;
mod yaml;

use crate::component::Component;
use crate::component::registry::PlainHttp;
use crate::manifest::foreign::source::{Field, read_documents};
use crate::words;
pub use draft::Difference;
use draft::{Draft, Location};
use orbweave_failure::Failure;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The user's choices for a conversion.
#[derive(Debug, Default)]
pub struct Options {
    /// The name of the service or application, instead of the one in the source.
    pub name: Option<String>,
    /// The host of all routes, instead of those in the source.
    pub host: Option<String>,
    /// Files that replace the components with the given names.
    pub components: Vec<(String, PathBuf)>,
    /// If set, images and components at web addresses are pulled, so that their imports can be read.
    pub pull: Option<PlainHttp>,
}

/// The result of a conversion.
#[derive(Debug, Serialize)]
pub struct Conversion {
    /// The source's format: `spin`, `wadm` or `wasmcloud`.
    pub format: &'static str,
    /// The manifest's text. Its paths are relative to the current directory.
    pub manifest: String,
    /// The fields that have no equivalent, behave differently or need an action.
    pub differences: Vec<Difference>,
}

type Converter = fn(&Field, &mut Draft) -> Result<(), Failure>;

/// Converts the application in the file at `path`. A directory stands for its `spin.toml` or `wadm.yaml`.
pub async fn convert(path: &Path, options: &Options) -> Result<Conversion, Failure> {
    options.host.as_deref().map(assemble::check_route_host).transpose()?;
    let in_directory =
        ["spin.toml", "wadm.yaml"].iter().map(|name| path.join(name)).find(|file| file.is_file());
    let path = in_directory.as_deref().unwrap_or(path);
    let documents = read_documents(path)?;
    let about_file = |failure: Failure| failure.about(path.display());
    let found = documents.iter().enumerate().find_map(|(index, root)| Some((index, root, detect(root)?)));
    let Some((index, root, (format, converter))) = found else {
        return Err(about_file(
            Failure::new("this is not a wadm application, a wasmCloud WorkloadDeployment or a spin.toml")
                .fix("give one of those files; an Orbweave manifest needs no conversion"),
        ));
    };
    let mut draft = Draft::new(path.parent().unwrap_or(Path::new("")), options.host.clone());
    converter(root, &mut draft).map_err(about_file)?;
    for field in root.unused() {
        draft.differ(field, "has no equivalent, and was left out");
    }
    for (other, document) in documents.iter().enumerate().filter(|(other, _)| *other != index) {
        let kind = document.text("kind").unwrap_or("document");
        let advice = if detect(document).is_some() { "; convert it from a file of its own" } else { "" };
        draft.differ_at(
            &format!("document {}", other + 1),
            format!("this {kind} of the input was left out{advice}"),
        );
    }
    if let Some(name) = &options.name {
        draft.name.clone_from(name);
    }
    draft.check_size().map_err(about_file)?;
    replace_components(&mut draft, &options.components).map_err(about_file)?;
    read_components(&mut draft, options.pull.as_ref()).await?;
    let (manifest, differences) = assemble::assemble(draft).map_err(about_file)?;
    Ok(Conversion { format, manifest, differences })
}

fn detect(root: &Field) -> Option<(&'static str, Converter)> {
    if root.at("spin_manifest_version").or(root.at("spin_version")).is_some() {
        return Some(("spin", spin::convert as Converter));
    }
    match (root.text("apiVersion")?.split('/').next()?, root.text("kind")?) {
        ("core.oam.dev", "Application") => Some(("wadm", wadm::convert as Converter)),
        ("runtime.wasmcloud.dev", "WorkloadDeployment" | "WorkloadReplicaSet" | "Workload") => {
            Some(("wasmcloud", workload::convert as Converter))
        }
        _ => None,
    }
}

fn replace_components(draft: &mut Draft, replacements: &[(String, PathBuf)]) -> Result<(), Failure> {
    for (name, file) in replacements {
        if !draft.services.iter().any(|service| service.source_name == *name) {
            let names: Vec<&str> =
                draft.services.iter().map(|service| service.source_name.as_str()).collect();
            return Err(Failure::new(format!("there is no component named {name:?}"))
                .fix(format!("give `--component` one of: {}", names.join(", ").escape_debug())));
        }
        for service in draft.services.iter_mut().filter(|service| service.source_name == *name) {
            service.location = Location::File(file.clone());
        }
    }
    Ok(())
}

/// Reads the components that are available, and reports the others.
async fn read_components(draft: &mut Draft, pull: Option<&PlainHttp>) -> Result<(), Failure> {
    let mut unread = Vec::new();
    for service in &mut draft.services {
        let advice = match (&service.location, pull) {
            (Location::Static(_), _) => continue,
            (Location::File(file), _) if spin::is_module_of_spin_1(file) => {
                let message = "is a module for Spin 1, which nodes cannot run: rebuild it with an SDK that exports \
                     wasi:http";
                unread.push(Difference { field: service.origin.clone(), message: message.to_owned() });
                continue;
            }
            (Location::File(file), _) if file.exists() => {
                service.component = Some(Component::read(file, &PlainHttp::default()).await?);
                continue;
            }
            (Location::Image(image), Some(plain_http)) => {
                words::note(&format!("pulling {}", image.escape_debug()));
                service.component = Some(Component::read(Path::new(image), plain_http).await?);
                continue;
            }
            (Location::File(file), _) => format!("build or download {}, then convert again", file.display()),
            (Location::Image(_), None) => {
                format!("convert again with `--pull` or `--component {}=FILE`", service.source_name)
            }
        };
        let message =
            format!("the component was not read, so the manifest may not fit its imports; {advice}");
        unread.push(Difference { field: service.origin.clone(), message });
    }
    unread.into_iter().for_each(|Difference { field, message }| draft.differ_at(&field, message));
    Ok(())
}
