//! Composes a component with its parts into one component, and takes such a component apart again.
//!
//! A composed component contains the main component and each part byte for byte, followed by its [`Recipe`]
//! and the bundled files. A part can therefore be replaced without any other input. The same inputs always
//! produce the same bytes.

mod recipe;
mod sections;
mod wiring;

pub use recipe::{PartInfo, Recipe, Role};

use super::{Component, interfaces};
use bytes::Bytes;
use orbweave_failure::Failure;
use orbweave_model::{Hash, WorkloadName};
use orbweave_wasm::limit::MEMORIES_PER_COMPONENT_MAX;
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use wasmparser::{Parser, Payload};

/// Maximum number of parts in one component.
pub const PARTS_MAX: usize = 8;

/// A component that is plugged into another one.
#[derive(Debug, Clone)]
pub struct Part {
    /// The name under which all workloads know the part.
    pub name: WorkloadName,
    /// The part's version.
    pub version: String,
    /// The part's signed release.
    pub release: Vec<u8>,
    /// The part's binary.
    pub bytes: Bytes,
}

/// A main component and its parts.
#[derive(Debug, Clone)]
pub struct Assembly {
    /// The main component, without bundled files.
    main: Bytes,
    /// The encoded section with the bundled files, or nothing.
    files: Bytes,
    /// The parts, in the order of the manifest.
    pub parts: Vec<(Role, Part)>,
}

impl Assembly {
    /// Takes a composed component apart.
    pub fn open(composed: &Bytes) -> Result<Self, Failure> {
        let recipe = Recipe::of(composed)?.ok_or_else(|| Failure::new("the component has no parts"))?;
        let nested: Vec<_> = sections::nested_components(composed).map(|c| (Hash::of(c), c)).collect();
        let find = |hash: Hash| match nested.iter().find(|(found, _)| *found == hash) {
            Some((_, bytes)) => Ok(composed.slice_ref(bytes)),
            None => {
                Err(Failure::new(format!("the component was changed after composition: it lacks {hash}"))
                    .fix("deploy its manifest again"))
            }
        };
        let mut parts = Vec::new();
        for PartInfo { name, version, role, hash, release, .. } in recipe.parts {
            parts.push((role, Part { name, version, release, bytes: find(hash)? }));
        }
        let files = composed.slice(sections::len_without_files(composed)..);
        Ok(Self { main: find(recipe.main)?, files, parts })
    }

    /// Returns the composed component. Fails if a part does not fit.
    pub fn compose(&self) -> Result<Bytes, Failure> {
        self.check_inputs()?;
        // The library panics on some valid combinations of types.
        let wired = catch_unwind(std::panic::AssertUnwindSafe(|| wiring::connect(&self.main, &self.parts)));
        let (mut bytes, connected) = wired.map_err(|_| {
            Failure::new("the types of these components cannot be composed")
                .fix("build all of them with the same versions of the interfaces that they share")
        })??;
        check_memories(&bytes)?;
        let describe = |((role, part), interfaces): (&(Role, Part), _)| PartInfo {
            name: part.name.clone(),
            version: part.version.clone(),
            role: *role,
            hash: Hash::of(&part.bytes),
            interfaces,
            release: part.release.clone(),
        };
        let parts = self.parts.iter().zip(connected).map(describe).collect();
        Recipe { main: Hash::of(&self.main), parts }.append_to(&mut bytes)?;
        bytes.extend_from_slice(&self.files);
        Ok(bytes.into())
    }

    fn check_inputs(&self) -> Result<(), Failure> {
        if self.parts.len() > PARTS_MAX {
            let count = self.parts.len();
            return Err(Failure::new(format!("there are {count} parts, but the limit is {PARTS_MAX}"))
                .fix("deploy some of them as workloads, and use `links`"));
        }
        let mut names = BTreeSet::new();
        for (_, Part { name, bytes, .. }) in &self.parts {
            if !names.insert(name) {
                return Err(Failure::new(format!("two parts have the name {name}"))
                    .fix("remove or rename one of them"));
            }
            check_input(bytes).map_err(|failure| failure.about(format!("the part {name}")))?;
        }
        check_input(&self.main).map_err(|failure| failure.about("the main component"))
    }
}

impl Component {
    /// Plugs `parts` into the component.
    #[doc(hidden)]
    pub fn with_parts(mut self, parts: Vec<(Role, Part)>) -> Result<Self, Failure> {
        if parts.is_empty() {
            return Ok(self);
        }
        let names: Vec<_> = parts.iter().map(|(_, part)| format!("{} {}", part.name, part.version)).collect();
        let files = self.bytes.split_off(sections::len_without_files(&self.bytes));
        self.bytes = Assembly { main: self.bytes, files, parts }.compose()?;
        self.interfaces = interfaces::of(&self.bytes).map_err(Failure::new)?;
        self.user_notes.push(format!("composed {} with {}", self.name, names.join(", ")));
        Ok(self)
    }
}

fn check_input(bytes: &[u8]) -> Result<(), Failure> {
    // Unlike the library's parser, this one limits the nesting of types.
    orbweave_wasm::unmet_imports(bytes).map_err(|e| Failure::new(e).fix("rebuild the component"))?;
    // Parts of parts would be missing from `part ls`.
    match Recipe::of(bytes)? {
        Some(_) => {
            Err(Failure::new("it already has parts").fix("list each of its parts in `compose` instead"))
        }
        None => Ok(()),
    }
}

fn check_memories(composed: &[u8]) -> Result<(), Failure> {
    let counts = Parser::new(0).parse_all(composed).map_while(Result::ok).map(|payload| match payload {
        Payload::MemorySection(section) => section.count(),
        _ => 0,
    });
    match counts.fold(0, u32::saturating_add) {
        ..=MEMORIES_PER_COMPONENT_MAX => Ok(()),
        count => Err(Failure::new(format!(
            "the component and its parts have {count} linear memories, but an instance is limited to \
             {MEMORIES_PER_COMPONENT_MAX}"
        ))
        .fix("build several parts as one, or deploy a dependency as a workload and use `links`")),
    }
}
