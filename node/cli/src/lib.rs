//! The `orbweave` command line interface.
//!
//! Results go to standard output, and everything else to standard error. The exit code is 0 on success, 1 on
//! failure and 2 for a usage error. `start` exits with 78 if its configuration is incomplete.

mod access;
mod admin;
mod args;
mod client;
mod convert;
mod develop;
mod inspect;
mod job;
mod logs;
mod man;
mod node;
mod output;
mod part;
mod plugin;
mod project;
mod remote;
mod schedule;
mod signing;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod workload;

pub use args::{Cli, Command};
pub use node::up;
pub use node::up::UpOptions;
#[doc(inline)]
pub use orbweave_demo as demo;
pub use orbweave_demo::DemoArgs;
pub use orbweave_failure::Failure;
pub use orbweave_input::component::interfaces;
pub use workload::changes;

use admin::{contact_plan, cordon, quota, ticket, trust};
use args::access::RolloutExtensionCommand;
use args::contacts::ContactsCommand;
use args::line::{self, CommandLine, ExtensionCommand, ParsedSubcommand};
use args::parse;
use inspect::{contacts, describe, doctor, list, messages, status, support, ui, why, zones};
use logs::follow;
use node::{daemon, init, join, start};
use output::failure;
use std::ffi::OsString;
use std::process::ExitCode;
use store::voters;
use target::Target;
use workload::{call, deploy, plan, provider, push, rollout, scale, secret};

/// Parses the command line, runs the command, and prints the error if it fails.
pub fn run() -> ExitCode {
    let argv: Vec<OsString> = std::env::args_os().collect();
    let line = parse::parse_args(&argv).unwrap_or_else(|error| error.exit());
    match execute_command_line(line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure::report_failure(&failure),
    }
}

fn execute_command_line(line: CommandLine) -> Result<(), Failure> {
    let runs_nodes = match &line.subcommand {
        ParsedSubcommand::PublicApi(command, _) => matches!(**command, Command::Up(_) | Command::Demo(_)),
        ParsedSubcommand::Join(..) | ParsedSubcommand::Start(..) => true,
        ParsedSubcommand::Extension(ExtensionCommand::Dev(_)) => true,
        _ => false,
    };
    if runs_nodes && !orbweave_platform::CAN_RUN_NODES {
        return Err(Failure::new("nodes do not run on Windows")
            .fix("run the node in WSL or on another machine, and work remotely with `orbweave accept`"));
    }
    let (target, mut command) = Target::select(line)?;
    if let Some(namespace) = &target.namespace {
        args::qualify::qualify_command(&mut command, namespace)?;
    }
    // A session must stay alive while the command waits for a prompt or a pipe.
    let runtime = if runs_nodes || target.is_remote() {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    }
    .enable_all()
    .build()
    .map_err(|e| Failure::new(format!("cannot start the async runtime: {e}")))?;
    let result = runtime.block_on(dispatch_subcommand(&target, command));
    runtime.block_on(target.close());
    // Do not wait for threads that are still blocked on a file or a lock.
    runtime.shutdown_background();
    result
}

async fn dispatch_subcommand(target: &Target, action: ParsedSubcommand) -> Result<(), Failure> {
    let (global, client) = (&target.global, || target.client());
    let (command, flags) = match action {
        ParsedSubcommand::PublicApi(command, flags) => (*command, flags),
        ParsedSubcommand::Extension(command) => return dispatch_extension(target, command).await,
        ParsedSubcommand::Rollout(RolloutExtensionCommand::History { name, output }) => {
            return access::history::run(&client().await?, &name, output.format).await;
        }
        ParsedSubcommand::Rollout(RolloutExtensionCommand::Resolve(args)) => {
            return workload::conflicts::resolve(&client().await?, &target.dir()?, args).await;
        }
        ParsedSubcommand::Join(args, flags) => {
            return join::run(target.dir()?, *args, &flags).await;
        }
        ParsedSubcommand::Start(args, flags) => {
            return start::run(target.dir()?, *args, &flags).await;
        }
        ParsedSubcommand::Job(command) => {
            return job::run_extension(&client().await?, command).await;
        }
        ParsedSubcommand::Ticket(command) => {
            return ticket::run_ticket_command(&client().await?, command).await;
        }
    };
    match command {
        Command::Schema { kind } => return output::print(&orbweave_input::manifest::schema_text(kind)),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut line::build_command(), "orbweave", &mut script);
            return output::print_bytes(&script);
        }
        Command::Demo(args) => return demo::run(args).await.map_err(Failure::new),
        _ => {}
    }
    let dir = target.dir()?;
    match command {
        Command::Down | Command::SupportBundle(_) if target.is_remote() => {
            Err(Failure::new("you may not do this remotely")
                .fix("run the command on the node, with --context local"))
        }
        Command::Init(args) => init::run(&dir, args),
        Command::Up(args) if args.detach => daemon::run(&dir, &args, &flags.node_flags).await,
        Command::Up(args) => up::run_foreground_with_flags(dir, args, &flags.node_flags).await,
        Command::Join(args) => join::run(dir, args, &flags.node_flags).await,
        Command::Ticket(args) => ticket::run(&client().await?, args, flags.parse()?).await,
        Command::Deploy(args) => deploy::run(&client().await?, &dir, args, flags.parse()?).await,
        Command::Sign(args) => signing::run(&dir, args).await,
        Command::Push(args) => push::run(args).await,
        Command::Delete(args) => deploy::delete(&client().await?, &dir, args).await,
        Command::Ps(args) => list::list_replicas(&client().await?, args).await,
        Command::Get(args) => list::list_workloads(&client().await?, args).await,
        Command::Nodes(args) => list::list_nodes(&client().await?, args).await,
        Command::Zones(args) => zones::run(&client().await?, args).await,
        Command::Messages(args) => messages::run(&client().await?, args).await,
        Command::Describe(args) => describe::run(&client().await?, args).await,
        Command::Why(args) => why::run(&client().await?, args).await,
        Command::Plan(args) => plan::run(&client().await?, &dir, args).await,
        Command::Scale(args) => scale::run(&client().await?, &dir, args).await,
        Command::Voters(args) => voters::run(&client().await?, &dir, args, flags.parse()?).await,
        Command::Rollout(command) => rollout::run(&client().await?, &dir, command).await,
        Command::Quota(command) => quota::run(&client().await?, &dir, command).await,
        Command::Secret(command) => secret::run(&client().await?, &dir, command, &flags).await,
        Command::Provider(command) => provider::run(&client().await?, &dir, command).await,
        Command::Job(command) => job::run(&client().await?, &dir, command, &flags).await,
        Command::Cordon(args) => cordon::cordon(&client().await?, &dir, args).await,
        Command::Drain(args) => cordon::drain(&client().await?, &dir, args, flags.parse()?).await,
        Command::Uncordon(args) => cordon::uncordon(&client().await?, &dir, args).await,
        Command::Revoke(args) => trust::revoke(&client().await?, &dir, args, flags.parse()?).await,
        Command::Grant(args) => trust::grant(&client().await?, &dir, args).await,
        Command::Call(args) => call::run(&client().await?, args).await,
        Command::Logs(args) => follow::print_logs(&client().await?, args).await,
        Command::Events(args) => follow::run_events_command(&client().await?, args).await,
        Command::Ui(args) => ui::run(&client().await?, global.admin, args).await,
        Command::Status(args) => status::run(&client().await?, args).await,
        Command::Doctor(args) => {
            doctor::run(&client().await?, &dir, global.admin.is_none() && !target.is_remote(), args).await
        }
        Command::SupportBundle(args) => support::run(&client().await?, &dir, args).await,
        Command::Down => status::down(&client().await?, &dir).await,
        Command::Schema { .. } | Command::Completion { .. } | Command::Demo(_) => Ok(()),
    }
}

async fn dispatch_extension(target: &Target, command: ExtensionCommand) -> Result<(), Failure> {
    let (dir, client) = (|| target.dir(), || target.client());
    match command {
        ExtensionCommand::Store(command) => store::run(&client().await?, &dir()?, command).await,
        ExtensionCommand::Contacts(mut args) => match args.command.take() {
            Some(ContactsCommand::Set(args)) => contact_plan::set(&client().await?, &dir()?, args).await,
            None => contacts::run(&client().await?, args).await,
        },
        ExtensionCommand::Route(args) => contacts::route(&client().await?, args).await,
        ExtensionCommand::New(args) => project::run_new(args).await,
        ExtensionCommand::Build(args) => project::run_build(args).await,
        ExtensionCommand::Dev(args) => develop::run(args).await,
        ExtensionCommand::Inspect(args) => inspect::component::run(args).await,
        ExtensionCommand::Convert(args) => convert::run(args).await,
        ExtensionCommand::Part(command) => part::run(&client().await?, &dir()?, command).await,
        ExtensionCommand::Schedule(command) => schedule::run(&client().await?, &dir()?, command).await,
        ExtensionCommand::Plugin(command) => plugin::run(&client().await?, command).await,
        ExtensionCommand::Top(args) => inspect::top::run(&client().await?, args).await,
        ExtensionCommand::Namespace(command) => {
            access::namespace::run(&client().await?, &dir()?, command).await
        }
        ExtensionCommand::Invite(args) => access::invitation::invite(&client().await?, &dir()?, args).await,
        ExtensionCommand::Accept(args) => access::invitation::accept(args).await,
        ExtensionCommand::Access(command) => access::grants::run(&client().await?, &dir()?, command).await,
        ExtensionCommand::Context(command) => remote::contexts::run(command, target.namespace.clone()),
        ExtensionCommand::Policy(command) => access::policy::run(&client().await?, &dir()?, command).await,
        ExtensionCommand::Audit(args) => match args.verify.as_ref().zip(args.mesh) {
            Some((file, mesh)) => access::audit::verify(file, mesh, args.output.format),
            None => access::audit::run(&client().await?, args).await,
        },
        ExtensionCommand::Man { destination } => man::run(&destination),
    }
}
