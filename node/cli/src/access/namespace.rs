//! `namespace`: isolates a team's names, and assigns hosts, directories and plugins to it.

use super::{print_table, publish};
use crate::args::access::{NamespaceCommand, NamespaceSetArgs};
use crate::output::{self, Format};
use orbweave_api::Client;
use orbweave_api::access::{AccessView, NamespaceView};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::isolation::{NAMESPACE_BYTES_MAX, NamespaceSettings, Namespaces};
use orbweave_trust::access::Statement;

pub(crate) async fn run(client: &Client, dir: &StateDir, command: NamespaceCommand) -> Result<(), Failure> {
    let AccessView { namespaces, .. } = client.get("/v1/access").await?;
    let args = match command {
        NamespaceCommand::Ls(args) if args.output.format == Format::Json => {
            return output::print_json(&namespaces);
        }
        NamespaceCommand::Ls(_) => return print_namespaces(namespaces),
        NamespaceCommand::Set(args) => args,
    };
    if !Namespaces::is_valid_name(&args.name) {
        return Err(Failure::new(format!("an isolated namespace cannot be called {}", args.name)).fix(
            format!(
                "use at most {NAMESPACE_BYTES_MAX} characters, no `--`, and neither `default` nor `shared`"
            ),
        ));
    }
    let before =
        namespaces.into_iter().find(|known| known.name == args.name.as_str()).map(|known| known.settings);
    let settings = change(before.clone().unwrap_or_default(), &args)?;
    if before.as_ref() != Some(&settings) {
        publish(client, dir, &args.signer, Statement::Namespace(args.name.clone(), settings.clone())).await?;
    }
    print_namespaces(vec![NamespaceView { name: args.name.to_string(), settings }])
}

fn change(mut settings: NamespaceSettings, args: &NamespaceSetArgs) -> Result<NamespaceSettings, Failure> {
    let NamespaceSettings { hosts, folders, plugins } = &mut settings;
    if let Some(item) =
        args.remove.iter().find(|item| ![&hosts, &folders, &plugins].iter().any(|all| all.contains(item)))
    {
        return Err(Failure::new(format!("{item} is not assigned to {}", args.name))
            .fix("see `orbweave namespace ls`"));
    }
    let added_plugins = args.plugins.iter().map(ToString::to_string).collect();
    for (items, added) in [(hosts, &args.hosts), (folders, &args.folders), (plugins, &added_plugins)] {
        items.retain(|item| !args.remove.contains(item));
        items.extend_from_slice(added);
        items.sort();
        items.dedup();
    }
    Ok(settings)
}

fn print_namespaces(namespaces: Vec<NamespaceView>) -> Result<(), Failure> {
    let list = |items: Vec<String>| if items.is_empty() { "-".to_owned() } else { items.join(", ") };
    let row =
        |NamespaceView { name, settings: of }| [name, list(of.hosts), list(of.folders), list(of.plugins)];
    print_table(["NAMESPACE", "HOSTS", "FOLDERS", "PLUGINS"], namespaces.into_iter().map(row))
}
