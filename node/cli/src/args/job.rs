//! What can be said of jobs.

use super::{OutputArg, RegistryArgs};
use clap::{Args, Subcommand};
use orbweave_input::manifest::Uses;
use orbweave_input::manifest::field::EnvValue;
use orbweave_input::manifest::jobs::{Job, MaxOutput, RETRIES_MAX, TaskNeed};
use orbweave_input::manifest::quantity::{Cpu, Memory, Span};
use orbweave_model::{Selector, WorkloadName};
use std::path::PathBuf;

/// `job`
#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Run a component to its end, once or for each of many inputs, and print what it wrote
    Run(Box<JobRunArgs>),
    /// List the jobs
    Ls(super::ListArgs),
    /// Tell how a job is, and where its tasks ran
    Get(JobGetArgs),
    /// Print what the tasks of a job wrote, in their order
    Logs(JobLogsArgs),
    /// Call a job off: what has not run will not
    Cancel(JobCancelArgs),
}

/// `job run`
#[derive(Debug, Args)]
pub struct JobRunArgs {
    /// The program: a `.wasm` file, or an image in a registry such as registry.example/team/app:1.2
    #[arg(required_unless_present_any = ["file", "input"])]
    pub component: Option<PathBuf>,
    /// The program's arguments, the same for every task
    #[arg(last = true, value_name = "ARGS")]
    pub args: Vec<String>,
    /// Run the jobs of this manifest (`kind: Jobs`) instead, which says all that the options here say
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["component", "args", "input", "lines", "tasks", "from", "env", "requires", "cpu", "memory", "max_output", "time", "deadline", "retries"])]
    pub file: Option<PathBuf>,
    /// Replace ${NAME} in the manifest's values by variables of the environment
    #[arg(long, requires = "file")]
    pub expand_env: bool,
    /// What the job is called; a job of this name that is there already is not run again [default: the component's name and a few digits]
    #[arg(long)]
    pub name: Option<WorkloadName>,
    /// Run it though the nodes that would know a job of this name are out of reach: it may run twice
    #[arg(long)]
    pub force: bool,
    /// Run a task for each of these files, which is its standard input; a folder stands for the files in it, '-' for standard input
    #[arg(short, long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["lines", "tasks"])]
    pub input: Vec<PathBuf>,
    /// Run a task for each line of this file, which is its standard input; '-' reads the lines from standard input
    #[arg(long, value_name = "FILE", conflicts_with = "tasks")]
    pub lines: Option<PathBuf>,
    /// Run so many tasks without input; each finds its number, from 0 on, in ORBWEAVE_TASK [default: 1]
    #[arg(long, value_name = "N")]
    pub tasks: Option<u32>,
    /// Another job, which may still run: each task reads what its task of the same number wrote, or with '--tasks 1' one reads all
    #[arg(long, value_name = "JOB", conflicts_with_all = ["input", "lines"])]
    pub from: Option<WorkloadName>,
    /// A variable of the tasks' environment
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Conditions over the labels of nodes that may run it: 'tier=edge, !spot'
    #[arg(long, value_name = "CONDITIONS", default_value = "", hide_default_value = true)]
    pub requires: Selector,
    /// Processors that a task takes: 2, 0.5 or 500m
    #[arg(long, default_value = "1")]
    pub cpu: Cpu,
    /// The memory that a task may take
    #[arg(long, default_value = "128Mi")]
    pub memory: Memory,
    /// What a task may write to each of its outputs, up to 64Gi [default: 1Gi, which tasks that a node gets in one batch share]
    #[arg(long, value_name = "SIZE")]
    pub max_output: Option<MaxOutput>,
    /// The longest that a task may run
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub time: Span,
    /// How long from now tasks may still begin
    #[arg(long, value_name = "TIME", default_value = "1d")]
    pub deadline: Span,
    /// How often a task that failed is run again
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=i64::from(RETRIES_MAX)))]
    pub retries: u32,
    /// Return as soon as the job is accepted
    #[arg(short, long)]
    pub detach: bool,
    /// The publisher's key, which signs the component [default: publisher.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// The operator's key, which signs the job [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// How registries are asked.
    #[command(flatten)]
    pub registries: RegistryArgs,
    /// What to print: what the tasks wrote, or how the job ended
    #[command(flatten)]
    pub output: OutputArg,
}

impl JobRunArgs {
    /// The job that the flags describe; none where a manifest does. Of `--input FILE COMPONENT` the option
    /// took both.
    pub fn job(&self) -> Option<Job> {
        let env = self.env.iter().map(|(name, value)| (name.clone(), EnvValue(value.clone())));
        let mut input = self.input.clone();
        Some(Job {
            component: self.component.clone().or_else(|| input.pop())?,
            args: self.args.clone(),
            env: env.collect(),
            input,
            lines: self.lines.clone(),
            tasks: self.tasks,
            from: self.from.clone(),
            requires: self.requires.clone(),
            resources: TaskNeed { cpu: self.cpu, memory: self.memory },
            max_output: self.max_output,
            uses: Uses::default(),
            time: self.time,
            deadline: self.deadline,
            retries: self.retries,
        })
    }
}

/// `job get`
#[derive(Debug, Args)]
pub struct JobGetArgs {
    /// The job
    pub name: WorkloadName,
    /// How to say it
    #[command(flatten)]
    pub output: OutputArg,
}

/// `job logs`
#[derive(Debug, Args)]
pub struct JobLogsArgs {
    /// The job
    pub name: WorkloadName,
    /// Only of this task
    #[arg(long, value_name = "N")]
    pub task: Option<u32>,
    /// How to print it; JSON is one object a line for each task, with its exit code
    #[command(flatten)]
    pub output: OutputArg,
}

/// `job cancel`
#[derive(Debug, Args)]
pub struct JobCancelArgs {
    /// The job
    pub name: WorkloadName,
    /// The operator's key, the one that signed the job [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

fn variable(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("write NAME=VALUE".to_owned()),
    }
}
