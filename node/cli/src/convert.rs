//! `orbweave convert`: prints the manifest for a wasmCloud or Spin application, and lists the differences.

use crate::args::convert::ConvertArgs;
use crate::output::{self, Format};
use orbweave_failure::Failure;
use orbweave_input::convert::{Options, convert};

/// Runs `orbweave convert`. The manifest goes to standard output, and the differences to standard error.
pub(crate) async fn run(args: ConvertArgs) -> Result<(), Failure> {
    let pull = args.pull.then(|| args.registries.plain());
    let options = Options { name: args.name, host: args.host, components: args.component, pull };
    let conversion = convert(&args.file, &options).await?;
    if args.output.format == Format::Json {
        return output::print_json(&conversion);
    }
    output::print(&conversion.manifest)?;
    for difference in &conversion.differences {
        output::warn(&output::sanitise_for_terminal(&format!(
            "{}: {}",
            difference.field, difference.message
        )));
    }
    Ok(())
}
