//! What people bring becomes a component: a file or an image in a registry is read, and adapted where
//! it is a core module for WASI preview 1. What cannot run is refused before anything is signed, sent
//! or compiled, in words that name the fix.
//!
//! [`source`] tells a path from a reference, [`registry`] reads and pushes images, [`module`] tells what
//! a core module is, [`adapt`] makes a component of it, [`assets`] puts files behind it, and
//! [`interfaces`] reads what a component imports and exports; [`fit`] compares that with what a
//! manifest wants, and [`unmet`] with what nodes answer.

mod adapt;
mod assets;
mod empty_io;
mod file;
pub mod fit;
pub mod interfaces;
mod module;
mod preview0;
pub mod registry;
mod relocate;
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

/// A component as it is signed and run.
#[derive(Debug, Clone)]
pub struct Component {
    /// Its bytes.
    pub bytes: Bytes,
    /// What it imports and exports.
    pub interfaces: Interfaces,
    /// What the file or the image is called, without folder, registry, version or extension.
    pub name: String,
    /// What was done with what was given, a line each.
    notes: Vec<String>,
}

impl Component {
    /// Reads what `given` names, and makes a component of it.
    pub async fn read(given: &Path, plain: &PlainHttp) -> Result<Self, Failure> {
        let mut notes = Vec::new();
        let (given, name, bytes) = match Source::of(given)? {
            Source::File(path) => {
                let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
                (path.display().to_string(), stem.unwrap_or_default(), file::read(&path)?)
            }
            Source::Registry(reference) => {
                let pulled = registry::pull(&reference, plain).await?;
                if reference.digest.is_none() {
                    notes.push(format!("{reference} is {}", pulled.digest));
                }
                (reference.to_string(), reference.name().to_owned(), pulled.bytes)
            }
        };
        let (bytes, interfaces) = match interfaces::of(&bytes) {
            Ok(interfaces) => (bytes, interfaces),
            Err(InterfacesError::CoreModule) => {
                let adapted = adapt::adapt(&bytes).map_err(|failure| failure.about(&given))?;
                notes.push(format!("{given} is {}: adapted, so that it runs as a component", adapted.was));
                let interfaces = interfaces::of(&adapted.component);
                let interfaces = interfaces.map_err(|e| Failure::new(e).about(&given))?;
                (adapted.component.into(), interfaces)
            }
            Err(InterfacesError::Foreign) => return Err(file::foreign(&bytes).about(&given)),
            Err(error) => return Err(Failure::new(error).fix("build it anew").about(&given)),
        };
        Ok(Self { bytes, interfaces, name, notes })
    }

    /// Tells a person what became of what was given.
    pub fn tell(&self) {
        self.notes.iter().for_each(|note| words::note(note));
    }
}
