//! Runs the command that a command line names.

use crate::admin::{contact_plan, cordon, quota, site_policy, ticket, trust};
use crate::args::contacts::ContactsCommand;
use crate::args::line::{self, Command, CommandLine};
use crate::args::sites::SitesCommand;
use crate::inspect::{self, contacts, describe, doctor, list, messages, status, support, ui, why, zones};
use crate::logs::follow;
use crate::node::{daemon, init, join, start, up};
use crate::store::{self, voters};
use crate::target::Target;
use crate::workload::{call, certificate, deploy, plan, provider, push, rollout, scale, secret};
use crate::{
    access, args, backup, convert, develop, job, man, output, part, plugin, project, remote, schedule,
    signing,
};
use orbweave_demo as demo;
use orbweave_failure::Failure;

pub(crate) fn execute(line: CommandLine) -> Result<(), Failure> {
    let runs_nodes = matches!(
        line.command,
        Command::Up(_)
            | Command::Join(_)
            | Command::Start(_)
            | Command::Restore(_)
            | Command::Demo(_)
            | Command::Dev(_)
    );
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

async fn dispatch_subcommand(target: &Target, command: Command) -> Result<(), Failure> {
    let (global, dir, client) = (&target.global, || target.dir(), || target.client());
    match command {
        Command::Down | Command::SupportBundle(_) | Command::Backup(_) if target.is_remote() => {
            Err(Failure::new("you may not do this remotely")
                .fix("run the command on the node, with --context local"))
        }
        Command::Init(args) => init::run(&dir()?, args),
        Command::Up(args) if args.detach => daemon::run(&dir()?, &args).await,
        Command::Up(args) => up::foreground(dir()?, *args).await,
        Command::Join(args) => join::run(dir()?, *args).await,
        Command::Start(args) => start::run(dir()?, *args).await,
        Command::Ticket(args) => ticket::run(&client().await?, args).await,
        Command::Deploy(args) => deploy::run(&client().await?, &dir()?, args).await,
        Command::Sign(args) => signing::run(&dir()?, args).await,
        Command::Push(args) => push::run(args).await,
        Command::Delete(args) => deploy::delete(&client().await?, &dir()?, args).await,
        Command::Ps(args) => list::list_replicas(&client().await?, args).await,
        Command::Get(args) => list::list_workloads(&client().await?, args).await,
        Command::Nodes(args) => inspect::nodes::run(&client().await?, args).await,
        Command::Sites(args) => match args.command {
            None => crate::inspect::sites::run(&client().await?, args.list).await,
            Some(SitesCommand::Hold { site, reason }) => {
                site_policy::hold(&client().await?, &dir()?, site, reason).await
            }
            Some(SitesCommand::Export(args)) => {
                crate::site_file::export(&client().await?, &dir()?, args).await
            }
            Some(SitesCommand::Import(args)) => crate::site_file::import(&client().await?, args).await,
            Some(SitesCommand::Release(site)) => site_policy::release(&client().await?, &dir()?, site).await,
            Some(SitesCommand::Window(args)) => {
                site_policy::set_window(&client().await?, &dir()?, args).await
            }
        },
        Command::Zones(args) => zones::run(&client().await?, args).await,
        Command::Messages(args) => messages::run(&client().await?, args).await,
        Command::Describe(args) => describe::run(&client().await?, args).await,
        Command::Why(args) => why::run(&client().await?, args).await,
        Command::Plan(args) => plan::run(&client().await?, &dir()?, args).await,
        Command::Scale(args) => scale::run(&client().await?, &dir()?, args).await,
        Command::Voters(args) => voters::run(&client().await?, &dir()?, args).await,
        Command::Rollout(command) => rollout::run(&client().await?, &dir()?, command).await,
        Command::Quota(command) => quota::run(&client().await?, &dir()?, command).await,
        Command::Secret(command) => secret::run(&client().await?, &dir()?, command).await,
        Command::Cert(command) => certificate::run(&client().await?, &dir()?, command).await,
        Command::Provider(command) => provider::run(&client().await?, &dir()?, command).await,
        Command::Job(command) => job::run(&client().await?, &dir()?, command).await,
        Command::Cordon(args) => cordon::cordon(&client().await?, &dir()?, args).await,
        Command::Drain(args) => cordon::drain(&client().await?, &dir()?, args).await,
        Command::Uncordon(args) => cordon::uncordon(&client().await?, &dir()?, args).await,
        Command::Revoke(args) => trust::revoke(&client().await?, &dir()?, args).await,
        Command::Grant { args, zone } => {
            trust::grant(&client().await?, &dir()?, args, zone.map(|zone| zone.0)).await
        }
        Command::Call(args) => call::run(&client().await?, args).await,
        Command::Logs(args) => follow::print_logs(&client().await?, args).await,
        Command::Events(args) => follow::run_events_command(&client().await?, args).await,
        Command::Ui(args) => ui::run(&client().await?, global.admin, args).await,
        Command::Status(args) => status::run(&client().await?, args).await,
        Command::Doctor(args) => {
            doctor::run(&client().await?, &dir()?, global.admin.is_none() && !target.is_remote(), args).await
        }
        Command::SupportBundle(args) => support::run(&client().await?, &dir()?, args).await,
        Command::Down => status::down(&client().await?, &dir()?).await,
        Command::Store(command) => store::run(&client().await?, &dir()?, command).await,
        Command::Sql(args) => crate::sql::run(&client().await?, &dir()?, args).await,
        Command::Contacts(mut args) => match args.command.take() {
            Some(ContactsCommand::Set(args)) => contact_plan::set(&client().await?, &dir()?, args).await,
            None => contacts::run(&client().await?, args).await,
        },
        Command::Route(args) => contacts::route(&client().await?, args).await,
        Command::New(args) => project::run_new(args).await,
        Command::Build(args) => project::run_build(args).await,
        Command::Dev(args) => develop::run(args).await,
        Command::Inspect(args) => inspect::component::run(args).await,
        Command::Convert(args) => convert::run(args).await,
        Command::Part(command) => part::run(&client().await?, &dir()?, command).await,
        Command::Schedule(command) => schedule::run(&client().await?, &dir()?, command).await,
        Command::Plugin(command) => plugin::run(&client().await?, command).await,
        Command::Top(args) => inspect::top::run(&client().await?, args).await,
        Command::Namespace(command) => access::namespace::run(&client().await?, &dir()?, command).await,
        Command::Invite(args) => access::invitation::invite(&client().await?, &dir()?, args).await,
        Command::Accept(args) => access::invitation::accept(args).await,
        Command::Access(command) => access::grants::run(&client().await?, &dir()?, command).await,
        Command::Context(command) => remote::contexts::run(command, target.namespace.clone()),
        Command::Policy(command) => access::policy::run(&client().await?, &dir()?, command).await,
        Command::Audit(args) => match args.verify.as_ref().zip(args.mesh) {
            Some((file, mesh)) => access::audit::verify(file, mesh, args.output.format),
            None => access::audit::run(&client().await?, args).await,
        },
        Command::Backup(args) => backup::create::run(&client().await?, &dir()?, &args).await,
        Command::Restore(args) => backup::restore::run(&dir()?, *args).await,
        Command::Man { destination } => man::run(&destination),
        Command::Schema { kind } => output::print(&orbweave_input::manifest::schema_text(kind)),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut line::build_command(), "orbweave", &mut script);
            output::print_bytes(&script)
        }
        Command::Demo(args) => demo::run(args).await.map_err(Failure::new),
    }
}
