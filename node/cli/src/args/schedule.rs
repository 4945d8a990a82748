//! Arguments of the `schedule` subcommands.

use super::job::parse_env_var;
use super::{ListArgs, OutputArg, RegistryArgs};
use clap::{Args, Subcommand, ValueEnum};
use orbweave_core::schedules::SCHEDULE_NAME_BYTES_MAX;
use orbweave_input::manifest::field::EnvValue;
use orbweave_input::manifest::jobs::{MaxOutput, RETRIES_MAX, TaskNeed};
use orbweave_input::manifest::model::Job;
use orbweave_input::manifest::quantity::{Cpu, Memory, Span};
use orbweave_model::{Selector, WorkloadName};
use std::path::PathBuf;

/// Subcommands of `orbweave schedule`.
#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Create or replace a schedule, which starts one job at each tick
    Set(Box<ScheduleSetArgs>),
    /// List schedules, with their next tick, last job and problems
    Ls(ListArgs),
    /// Remove a schedule; jobs that it has started continue
    Rm(ScheduleChangeArgs),
}

/// The policy for ticks at which no job could start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Missed {
    /// Wait for the next tick
    Skip,
    /// Start the job of the latest missed tick, unless its deadline has passed
    Latest,
}

/// The policy for a tick at which an earlier job has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Overlap {
    /// Start no job for the tick
    Skip,
    /// Start the job anyway
    Allow,
}

/// Arguments of every command that changes a schedule.
#[derive(Debug, Args)]
pub(crate) struct ScheduleChangeArgs {
    /// Schedule name, which is the prefix of the names of its jobs
    #[arg(value_parser = parse_schedule_name)]
    pub name: WorkloadName,
    /// Confirm that the schedule's unreachable coordinators are switched off for good; if they are only cut off,
    /// they keep starting its jobs
    #[arg(long)]
    pub force: bool,
    /// Operator key file for signing the schedule [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// Arguments of `orbweave schedule set`.
#[derive(Debug, Args)]
pub(crate) struct ScheduleSetArgs {
    #[command(flatten)]
    pub change: ScheduleChangeArgs,
    /// Program to run: a `.wasm` file, or a registry image such as registry.example/team/app:1.2
    #[arg(required_unless_present = "file")]
    pub component: Option<PathBuf>,
    /// Arguments passed to every task
    #[arg(last = true, value_name = "ARGS")]
    pub args: Vec<String>,
    /// The ticks: minute, hour, day of month, month and day of week, such as '30 2 * * MON-FRI' or '@hourly'
    #[arg(long, value_name = "EXPRESSION")]
    pub cron: String,
    /// IANA time zone of the cron expression, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    pub time_zone: String,
    /// Run in every zone that has a node for the job, including zones that join later or are cut off
    #[arg(long)]
    pub per_site: bool,
    /// Policy for ticks at which no job could start within a minute
    #[arg(long, value_name = "POLICY", default_value = "skip")]
    pub missed: Missed,
    /// Policy for a tick at which an earlier job has not finished
    #[arg(long, value_name = "POLICY", default_value = "skip")]
    pub overlap: Overlap,
    /// Take the job from a manifest (`kind: Jobs`) with one job, instead of describing it with flags
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["component", "args", "input", "lines", "tasks", "env", "requires", "cpu", "memory", "max_output", "output_dir", "time", "deadline", "retries"])]
    pub file: Option<PathBuf>,
    /// Replace ${NAME} in manifest values with environment variables
    #[arg(long, requires = "file")]
    pub expand_env: bool,
    /// Run one task per file, with the file as its standard input; the files are read once, now
    #[arg(short, long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["lines", "tasks"])]
    pub input: Vec<PathBuf>,
    /// Run one task per line of this file, with the line as its standard input; the file is read once, now
    #[arg(long, value_name = "FILE", conflicts_with = "tasks")]
    pub lines: Option<PathBuf>,
    /// Number of tasks to run without input; each gets its index, starting at 0, in ORBWEAVE_TASK [default: 1]
    #[arg(long, value_name = "N")]
    pub tasks: Option<u32>,
    /// Set an environment variable for the tasks; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_env_var)]
    pub env: Vec<(String, String)>,
    /// Run only on nodes whose labels match this selector, such as 'tier=edge, !spot'
    #[arg(long, value_name = "CONDITIONS", default_value = "", hide_default_value = true)]
    pub requires: Selector,
    /// CPU to reserve per task, in cores (2, 0.5) or millicores (500m)
    #[arg(long, default_value = "1")]
    pub cpu: Cpu,
    /// Memory limit per task
    #[arg(long, default_value = "128Mi")]
    pub memory: Memory,
    /// Size limit for each of a task's output streams, up to 64Gi [default: 1Gi, shared by the tasks in a batch]
    #[arg(long, value_name = "SIZE")]
    pub max_output: Option<MaxOutput>,
    /// Give each task an empty directory at this path, such as /out; `orbweave job files` returns its files
    #[arg(long, value_name = "PATH")]
    pub output_dir: Option<String>,
    /// Time limit per task
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub time: Span,
    /// Time from a tick after which no more tasks of its job start
    #[arg(long, value_name = "TIME", default_value = "1d")]
    pub deadline: Span,
    /// Number of times to retry a failed task
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=i64::from(RETRIES_MAX)))]
    pub retries: u32,
    /// Publisher key file for signing the component [default: publisher.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    #[command(flatten)]
    pub registries: RegistryArgs,
    #[command(flatten)]
    pub output: OutputArg,
}

impl ScheduleSetArgs {
    /// Returns the job that the flags describe, or `None` if a manifest is used.
    pub fn job(&self) -> Option<Job> {
        let mut job = Job::new(self.component.clone()?);
        (job.args, job.lines, job.tasks) = (self.args.clone(), self.lines.clone(), self.tasks);
        job.env = self.env.iter().map(|(name, value)| (name.clone(), EnvValue(value.clone()))).collect();
        job.input.clone_from(&self.input);
        (job.requires, job.resources) =
            (self.requires.clone(), TaskNeed { cpu: self.cpu, memory: self.memory });
        (job.max_output, job.time, job.deadline, job.retries) =
            (self.max_output, self.time, self.deadline, self.retries);
        Some(job)
    }
}

fn parse_schedule_name(text: &str) -> Result<WorkloadName, String> {
    if text.len() > SCHEDULE_NAME_BYTES_MAX {
        return Err(format!("a schedule's name may have at most {SCHEDULE_NAME_BYTES_MAX} characters"));
    }
    text.parse::<WorkloadName>().map_err(|error| error.to_string())
}
