//! `push`: a component into a registry, as the tools of WebAssembly read it.

use crate::args::PushArgs;
use crate::output::{self, Format};
use orbweave_failure::Failure;
use orbweave_input::component::Component;
use orbweave_input::component::reference::Reference;
use orbweave_input::component::registry::{self, Described};
use orbweave_input::component::source::Source;
use serde::Serialize;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Told {
    reference: String,
    digest: String,
    size: usize,
}

/// Pushes a component, and prints by which digest it can be named.
pub async fn run(args: PushArgs) -> Result<(), Failure> {
    let given = &args.reference;
    let malformed =
        |why: String| Failure::new(why).fix("write REGISTRY/NAME:TAG, as in localhost:5000/app:1");
    let reference: Reference = given.parse().map_err(|e| malformed(format!("the reference {given} {e}")))?;
    if reference.digest.is_some() {
        return Err(malformed(format!("{given} has a digest, which only the registry's answer gives")));
    }
    let Source::File(path) = Source::of(&args.component)? else {
        return Err(Failure::new(format!(
            "{} is no file, and only files are pushed",
            args.component.display()
        ))
        .fix("name the component that the build made, a .wasm file"));
    };
    let plain = args.registries.plain();
    let component = Component::read(&path, &plain).await?;
    component.tell();
    let title = format!("{}.wasm", component.name);
    let described = Described::of(&component.bytes, &component.interfaces, &title, &args.annotations);
    let size = component.bytes.len();
    let pushed = registry::push(&reference, component.bytes, &described, &plain).await?;
    let digest = pushed.digest;
    match args.output.format {
        Format::Text => output::say(&format!("Pushed {}\n", reference.at(&digest))),
        Format::Json => output::say_json(&Told { reference: reference.to_string(), digest, size }),
    }
}
