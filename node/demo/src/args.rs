//! The flags of `orbweave demo`.

use clap::Args;

/// The command-line flags of `orbweave demo`.
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// Run the whole demo without a browser, and print the result as one line of JSON
    #[arg(long)]
    pub headless: bool,
    /// Run the short demo: five nodes, two of which fail under load
    #[arg(long, conflicts_with = "headless")]
    pub quick: bool,
    /// Run the short demo, and print the result as one line of JSON
    #[arg(long)]
    pub json: bool,
    /// Leave the nodes running, and print how to reach them; without --headless this runs the short demo
    #[arg(long)]
    pub keep: bool,
}
