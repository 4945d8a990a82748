//! `plugin ls`: lists the interfaces that native processes offer on the nodes.

use crate::args::plugin::PluginCommand;
use crate::client::get_json_if_supported;
use crate::output::{self, Format, TextColour, cell, format_table};
use orbweave_api::Client;
use orbweave_api::plugin::{PluginState, PluginView};
use orbweave_failure::Failure;

/// Runs a subcommand of `orbweave plugin`.
pub(crate) async fn run(client: &Client, PluginCommand::Ls(args): PluginCommand) -> Result<(), Failure> {
    let plugins: Vec<PluginView> = get_json_if_supported(client, "/v1/plugins").await?.ok_or_else(|| {
        Failure::new("the running node is of an earlier release, which has no plugins")
            .fix("restart it with this program: orbweave down && orbweave up -d")
    })?;
    match args.output.format {
        Format::Json => output::print_json(&plugins),
        Format::Text if plugins.is_empty() => {
            output::note(
                "No node of this zone has a plugin; `orbweave up --plugin INTERFACE=SOCKET` declares one",
            );
            Ok(())
        }
        Format::Text => {
            let header = ["INTERFACE", "NODE", "STATE", "SOCKET", "GRANTED TO", "REASON"];
            output::print(&format_table(&header, plugins.iter().map(format_row).collect()))
        }
    }
}

fn format_row(plugin: &PluginView) -> Vec<comfy_table::Cell> {
    let (state, colour) = match plugin.state {
        PluginState::Ready => ("Ready", TextColour::Green),
        PluginState::Failing => ("Failing", TextColour::Red),
        PluginState::Unknown => ("Unknown", TextColour::Yellow),
    };
    let workloads: Vec<&str> = plugin.granted_to.iter().map(|name| name.as_str()).collect();
    vec![
        cell(&plugin.interface, None),
        cell(&plugin.node, None),
        cell(state, Some(colour)),
        cell(plugin.socket.as_deref().unwrap_or("-"), None),
        cell(if workloads.is_empty() { "-".to_owned() } else { workloads.join(", ") }, None),
        cell(plugin.reason.as_deref().unwrap_or("-"), None),
    ]
}
