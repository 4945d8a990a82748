//! `policy`: publishes, lists and removes Rego policies.

use super::{print_table, publish};
use crate::args::access::{PolicyCommand, PolicySetArgs};
use crate::output::{self, Format};
use orbweave_api::Client;
use orbweave_api::access::{PolicyView, Violation};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Hash, Namespace};
use orbweave_trust::access::{POLICY_BYTES_MAX, Policy, Scope, Statement};
use std::io::Read;
use std::path::Path;

pub(crate) async fn run(client: &Client, dir: &StateDir, command: PolicyCommand) -> Result<(), Failure> {
    let all: Vec<PolicyView> = client.get("/v1/policies").await?;
    let selected = scope(client.namespace());
    match command {
        PolicyCommand::Set(args) => set(client, dir, args, &all).await,
        PolicyCommand::Ls(args) if args.output.format == Format::Json => output::print_json(&all),
        PolicyCommand::Ls(_) => {
            let row = |of: &PolicyView| {
                let (mode, source) =
                    (if of.warn_only { "warn" } else { "enforce" }, Hash::of(of.source.as_bytes()));
                [
                    of.name.to_string(),
                    scope(of.namespace.as_ref()).to_string(),
                    mode.to_owned(),
                    source.short(),
                ]
            };
            print_table(["NAME", "NAMESPACE", "MODE", "SOURCE"], all.iter().map(row))
        }
        PolicyCommand::Rm { name, signer } => {
            if !all
                .iter()
                .any(|policy| policy.name == name && policy.namespace.as_ref() == client.namespace())
            {
                return Err(Failure::new(format!("no policy for {selected} is called {name}"))
                    .fix("see `orbweave policy ls`, and select the policy's namespace with -n"));
            }
            let removal =
                Policy { name: name.clone(), scope: selected, source: String::new(), warn_only: false };
            publish(client, dir, &signer, Statement::Policy(removal)).await?;
            output::print(&format!("Removed the policy {name}\n"))
        }
    }
}

fn scope(namespace: Option<&Namespace>) -> Scope {
    Scope(namespace.map(|name| [name.clone()].into()))
}

async fn set(
    client: &Client,
    dir: &StateDir,
    args: PolicySetArgs,
    all: &[PolicyView],
) -> Result<(), Failure> {
    let source = read_source(&args.file).map_err(|failure| failure.about(args.file.display()))?;
    let view =
        PolicyView { name: args.name, namespace: client.namespace().cloned(), warn_only: args.warn, source };
    let spinner = output::spinner().with_message("checking the deployed workloads");
    let violations = client.post::<Vec<Violation>>("/v1/policies/trials", &view).await;
    spinner.finish_and_clear();
    let violations = violations?;
    let row = |of: &Violation| [of.workload.clone(), of.rule.clone().unwrap_or_default(), of.message.clone()];
    match args.output.format {
        Format::Json => output::print_json(&violations)?,
        Format::Text if violations.is_empty() => output::print("No deployed workload violates the policy\n")?,
        Format::Text => print_table(["WORKLOAD", "RULE", "VIOLATION"], violations.iter().map(row))?,
    }
    if args.dry_run || all.contains(&view) {
        output::note(if args.dry_run { "Dry run: nothing was published" } else { "The policy is unchanged" });
        return Ok(());
    }
    if !(violations.is_empty() || args.warn || args.force) {
        return Err(Failure::new(
            "the policy was not published, because these workloads could no longer restart or fail over",
        )
        .fix("publish it with --warn and correct them first, or add --force"));
    }
    let PolicyView { name, namespace, warn_only, source } = view;
    let policy = Policy { name, scope: scope(namespace.as_ref()), source, warn_only };
    let done = format!(
        "The policy {} {} {}",
        policy.name,
        if warn_only { "warns in" } else { "is enforced in" },
        policy.scope
    );
    publish(client, dir, &args.signer, Statement::Policy(policy)).await?;
    output::note(&done);
    Ok(())
}

fn read_source(path: &Path) -> Result<String, Failure> {
    // A character of UTF-32 has four bytes.
    let (mut bytes, bytes_max) = (Vec::new(), 4 * (POLICY_BYTES_MAX + 2));
    std::fs::File::open(path)
        .and_then(|file| file.take(bytes_max as u64).read_to_end(&mut bytes))
        .map_err(Failure::new)?;
    let source = (bytes.len() < bytes_max).then(|| orbweave_input::manifest::decode(&bytes)).transpose()?;
    source
        .filter(|source| source.len() <= POLICY_BYTES_MAX)
        .map(|source| source.replace("\r\n", "\n"))
        .ok_or_else(|| {
            Failure::new(format!("the policy exceeds the limit of {POLICY_BYTES_MAX} bytes"))
                .fix("split it into several policies")
        })
}
