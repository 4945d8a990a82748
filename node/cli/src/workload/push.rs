//! `push`: uploads a component to a registry, in the format that WebAssembly tools read.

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
struct PushResult {
    reference: String,
    digest: String,
    size: usize,
}

/// Pushes a component, and prints its reference with the digest.
pub async fn run(args: PushArgs) -> Result<(), Failure> {
    let given = &args.reference;
    let malformed = |why: String| {
        Failure::new(why).fix("specify the target as REGISTRY/NAME:TAG, such as localhost:5000/app:1")
    };
    let reference: Reference = given.parse().map_err(|e| malformed(format!("the reference {given} {e}")))?;
    if reference.digest.is_some() {
        return Err(malformed(format!("{given} must not include a digest: the registry assigns it")));
    }
    let Source::File(path) = Source::of(&args.component)? else {
        return Err(Failure::new(format!(
            "{} is not a file, and only files can be pushed",
            args.component.display()
        ))
        .fix("specify the .wasm file that the build produced"));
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
        Format::Text => output::print(&format!("Pushed {}\n", reference.at(&digest))),
        Format::Json => output::print_json(&PushResult { reference: reference.to_string(), digest, size }),
    }
}
