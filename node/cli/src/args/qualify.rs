//! Replaces the names on a command line with their full names in the selected namespace.

use super::line::Command;
use super::part::PartCommand;
use super::schedule::ScheduleCommand;
use super::store::{DataCommand, StoreCommand};
use super::{JobCommand, ProviderCommand, RolloutCommand, SecretCommand};
use orbweave_failure::Failure;
use orbweave_model::isolation::{DEFAULT, full_name};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Namespace, WorkloadName};

pub(crate) fn qualify_command(command: &mut Command, namespace: &Namespace) -> Result<(), Failure> {
    qualify_texts(command, namespace);
    names(command).into_iter().try_for_each(|name| qualify(namespace, name))
}

/// Replaces the name of a workload, a job or a shared store's record with its full name.
pub(crate) fn qualify(namespace: &Namespace, name: &mut WorkloadName) -> Result<(), Failure> {
    let full = match SharedStoreName::from_owner_workload(name)
        .filter(|store| store.namespace().as_str() == DEFAULT)
    {
        Some(store) => {
            SharedStoreName::new(namespace, store.name()).ok().map(|store| store.owner_workload().clone())
        }
        None => full_name(namespace.as_str(), name.as_str()).parse().ok(),
    };
    let too_long = || Failure::new(format!("the name {name} is too long with its namespace {namespace}"));
    *name = full.ok_or_else(|| too_long().fix("shorten the name"))?;
    Ok(())
}

fn qualify_texts(command: &mut Command, namespace: &Namespace) {
    let text = match command {
        Command::Describe(args) if args.name.starts_with("shared:") => {
            return args.name.extend((!args.name.contains('.')).then(|| format!(".{namespace}")));
        }
        Command::Describe(args) if !args.node => Some(&mut args.name),
        Command::Secret(SecretCommand::Set(args)) => Some(&mut args.name),
        Command::Secret(SecretCommand::Rm(args)) => Some(&mut args.name),
        Command::Provider(ProviderCommand::Set(args)) => args.secret.as_mut(),
        _ => None,
    };
    if let Some(text) = text {
        *text = full_name(namespace.as_str(), text).into_owned();
    }
}

fn names(command: &mut Command) -> Vec<&mut WorkloadName> {
    match command {
        Command::Sign(args) => vec![&mut args.name],
        Command::Delete(args) => args.names.iter_mut().collect(),
        Command::Ps(args) => args.name.iter_mut().collect(),
        Command::Get(args) => args.name.iter_mut().collect(),
        Command::Why(args) => vec![&mut args.what.workload],
        Command::Scale(args) => vec![&mut args.name],
        Command::Voters(args) => vec![&mut args.name],
        Command::Rollout(RolloutCommand::Status(args)) => vec![&mut args.name],
        Command::Rollout(
            RolloutCommand::Pause(args) | RolloutCommand::Resume(args) | RolloutCommand::Undo(args),
        ) => {
            vec![&mut args.name]
        }
        Command::Provider(ProviderCommand::Ls(args)) => vec![&mut args.name],
        Command::Provider(ProviderCommand::Set(args)) => vec![&mut args.workload.name],
        Command::Provider(ProviderCommand::Resume(args) | ProviderCommand::Cancel(args)) => {
            vec![&mut args.name]
        }
        Command::Job(JobCommand::Run(args)) => args.name.iter_mut().chain(&mut args.from).collect(),
        Command::Job(JobCommand::Get(args)) => vec![&mut args.name],
        Command::Job(JobCommand::Logs(args)) => vec![&mut args.name],
        Command::Job(JobCommand::Cancel(args)) => vec![&mut args.name],
        Command::Call(args) => vec![&mut args.workload],
        Command::Logs(args) => args.workload.iter_mut().collect(),
        Command::Events(args) => args.workload.iter_mut().collect(),
        Command::Job(JobCommand::Files(args)) => vec![&mut args.name],
        Command::Rollout(RolloutCommand::History { name, .. }) => vec![name],
        Command::Rollout(
            RolloutCommand::Approve(args)
            | RolloutCommand::Skip(args)
            | RolloutCommand::Promote(args)
            | RolloutCommand::Rejoin { args, .. },
        ) => vec![&mut args.name],
        Command::Rollout(RolloutCommand::Resolve(args)) => vec![&mut args.name],
        Command::Sql(args) => vec![&mut args.name.owner_workload],
        Command::Store(StoreCommand::Recover(args)) => vec![&mut args.name],
        Command::Store(StoreCommand::Restore(args)) => vec![&mut args.name],
        Command::Store(StoreCommand::Discard(args)) => vec![&mut args.name.owner_workload],
        Command::Store(StoreCommand::Data(command)) => vec![match command {
            DataCommand::Keys(args) => &mut args.store.name.owner_workload,
            DataCommand::Get(args) => &mut args.store.name.owner_workload,
            DataCommand::Export(args) => &mut args.name.owner_workload,
            DataCommand::Import(args) => &mut args.name.owner_workload,
        }],
        Command::Part(PartCommand::Update(args)) => args.only.iter_mut().chain(&mut args.except).collect(),
        Command::Schedule(ScheduleCommand::Set(args)) => vec![&mut args.change.name],
        Command::Schedule(ScheduleCommand::Rm(args)) => vec![&mut args.name],
        Command::Messages(args) => args.command.iter_mut().map(|command| command.workload_mut()).collect(),
        Command::Cert(command) => command.name_mut().into_iter().collect(),
        Command::Top(args) => args.workload.iter_mut().collect(),
        _ => Vec::new(),
    }
}
