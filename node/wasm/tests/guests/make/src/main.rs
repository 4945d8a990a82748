//! `make MODULE.wasm COMPONENT.wasm` wraps a core module in a component.
//!
//! `make --world WIT-FILE… WORLD COMPONENT.wasm` creates a component that imports every function of a world
//! and does nothing.

use std::error::Error;
use std::path::Path;
use wit_component::{ComponentEncoder, StringEncoding, dummy_module, embed_component_metadata};
use wit_parser::{ManglingAndAbi, Resolve};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (module, component) = match arguments.as_slice() {
        [flag, files @ .., world, component] if flag == "--world" => (all_of(files, world)?, component),
        [module, component] => (std::fs::read(module)?, component),
        _ => return Err("usage: make MODULE COMPONENT | make --world WIT-FILE… WORLD COMPONENT".into()),
    };
    let bytes = ComponentEncoder::default().validate(true).module(&module)?.encode()?;
    Ok(std::fs::write(component, bytes)?)
}

fn all_of(files: &[String], world: &str) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut resolve = Resolve::default();
    let mut last = None;
    for file in files {
        last = Some(resolve.push_path(Path::new(file))?.0);
    }
    let world = resolve.select_world(last.as_slice(), Some(world))?;
    let mut module = dummy_module(&resolve, world, ManglingAndAbi::Standard32);
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8)?;
    Ok(module)
}
