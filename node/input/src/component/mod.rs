//! Loads a component from a file or a registry image, adapting core modules built for WASI preview 1. Input
//! that cannot run is rejected with a suggested fix before anything is signed, sent or compiled.
//!
//! [`source`] distinguishes paths from image references, and [`registry`] pulls and pushes images. [`module`]
//! classifies a core module, [`adapt`] converts it to a component, and [`assets`] appends files to a
//! component. [`interfaces`] reads a component's imports and exports, which [`fit`] checks against the
//! manifest and [`unmet`] against the interfaces that nodes provide.

mod adapt;
mod assets;
#[doc(hidden)]
pub mod compose;
mod download;
mod empty_io;
pub(crate) mod file;
pub mod fit;
pub mod interfaces;
mod migrations;
mod module;
mod own_files;
mod preview0;
pub mod registry;
mod relocate;
pub(crate) mod static_files;
#[cfg(test)]
mod tests;
pub mod unmet;
mod wrap;

pub use crate::location::{reference, source};

use crate::words;
use bytes::Bytes;
use interfaces::{Interfaces, InterfacesError};
use orbweave_failure::Failure;
use registry::PlainHttp;
use source::Source;
use std::path::Path;

/// The component of an MQTT bridge: a header and one custom section. Nodes run the bridge themselves, but a
/// release must describe a component.
const MQTT_BRIDGE_COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0\0\x15\x10orbweave:builtinmqtt";

/// A component that is ready to be signed and run.
#[derive(Debug, Clone)]
pub struct Component {
    /// The component's binary.
    pub bytes: Bytes,
    /// The component's imports and exports.
    pub interfaces: Interfaces,
    /// The name of the file or image, without directory, registry, version or extension.
    pub name: String,
    /// Notes for the user on how the component was loaded or converted, one line each.
    user_notes: Vec<String>,
}

impl Component {
    /// Loads a component from the file path, image reference or web address `given`. A core module is converted to a
    /// component.
    pub async fn read(given: &Path, plain_http: &PlainHttp) -> Result<Self, Failure> {
        let mut notes = Vec::new();
        if given == Path::new(source::MQTT_BRIDGE) {
            let (bytes, name) = (Bytes::from_static(MQTT_BRIDGE_COMPONENT), "mqtt".to_owned());
            return Ok(Self { bytes, interfaces: Interfaces::default(), name, user_notes: notes });
        }
        let (given, name, bytes) = match download::Download::parse(given) {
            Some(download) => (download.shown_url(), download.name(), download.fetch().await?),
            None => read_file_or_image(given, plain_http, &mut notes).await?,
        };
        let (bytes, interfaces) = match interfaces::of(&bytes) {
            Ok(interfaces) => (bytes, interfaces),
            Err(InterfacesError::CoreModule) => {
                let adapted = adapt::adapt_core_module(&bytes).map_err(|failure| failure.about(&given))?;
                notes.push(format!(
                    "{given} is {}: adapted to run as a component",
                    adapted.module_description
                ));
                let interfaces = interfaces::of(&adapted.component_bytes);
                let interfaces = interfaces.map_err(|e| Failure::new(e).about(&given))?;
                (adapted.component_bytes.into(), interfaces)
            }
            Err(InterfacesError::Foreign) => return Err(file::not_wasm_failure(&bytes).about(&given)),
            Err(error) => return Err(Failure::new(error).fix("rebuild the component").about(&given)),
        };
        Ok(Self { bytes, interfaces, name, user_notes: notes })
    }

    /// Prints the notes on how the component was loaded or converted.
    pub fn tell(&self) {
        self.user_notes.iter().for_each(|note| words::note(note));
    }
}

/// Returns the source as it is shown to the user, the component's name, and its bytes.
async fn read_file_or_image(
    given: &Path,
    plain_http: &PlainHttp,
    notes: &mut Vec<String>,
) -> Result<(String, String, Bytes), Failure> {
    match Source::of(given)? {
        Source::File(path) => {
            let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
            Ok((path.display().to_string(), stem.unwrap_or_default(), file::read(&path)?))
        }
        Source::Registry(reference) => {
            let pulled = registry::pull(&reference, plain_http).await?;
            if reference.digest.is_none() {
                notes.push(format!("{reference} resolved to {}", pulled.digest));
            }
            Ok((reference.to_string(), reference.name().to_owned(), pulled.bytes))
        }
    }
}
