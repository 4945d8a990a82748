//! Arguments of the `job` subcommands.

use super::contacts::parse_size;
use super::{OutputArg, RegistryArgs};
use clap::{Args, Subcommand};
use orbweave_core::job::ticket::OUTPUTS_BYTES_MAX;
use orbweave_input::manifest::field::EnvValue;
use orbweave_input::manifest::is_folder_name;
use orbweave_input::manifest::jobs::{MaxOutput, RETRIES_MAX, TaskNeed};
use orbweave_input::manifest::model::Job;
use orbweave_input::manifest::quantity::{Cpu, Memory, Span};
use orbweave_model::{Selector, WorkloadName};
use std::path::PathBuf;
use std::time::Duration;

/// Maximum length of the value of `--input-folder`.
const INPUT_FOLDER_BYTES_MAX: usize = 1_024;
/// The largest value of `--expect-time`.
const EXPECTED_TIME_MAX: Duration = Duration::from_secs(30 * 86_400);

/// Subcommands of `orbweave job`.
#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Run a component to completion, once or once per input, and print its output
    Run(Box<JobRunArgs>),
    /// List jobs
    Ls(super::ListArgs),
    /// Show a job's status and the nodes that ran its tasks
    Get(JobGetArgs),
    /// Print the output of a job's tasks, in task order
    Logs(JobLogsArgs),
    /// Cancel a job's remaining tasks
    Cancel(JobCancelArgs),
    /// List or save the files that a job's tasks wrote to their output directory
    Files(JobFilesArgs),
}

/// Arguments of `orbweave job run`.
#[derive(Debug, Args)]
pub struct JobRunArgs {
    /// Program to run: a `.wasm` file, or a registry image such as registry.example/team/app:1.2
    #[arg(required_unless_present_any = ["file", "input"])]
    pub component: Option<PathBuf>,
    /// Arguments passed to every task
    #[arg(last = true, value_name = "ARGS")]
    pub args: Vec<String>,
    /// Run the jobs in a manifest (`kind: Jobs`) instead of describing a job with flags
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["component", "args", "input", "lines", "tasks", "from", "env", "requires", "cpu", "memory", "max_output", "time", "deadline", "retries"])]
    pub file: Option<PathBuf>,
    /// Replace ${NAME} in manifest values with environment variables
    #[arg(long, requires = "file")]
    pub expand_env: bool,
    /// Job name; if a job with this name exists, it is not run again
    /// [default: the component's name with a random suffix]
    #[arg(long)]
    pub name: Option<WorkloadName>,
    /// Submit the job even if unreachable nodes may have a job with this name; the job may run twice
    #[arg(long)]
    pub force: bool,
    /// Run one task per file, with the file as its standard input; a directory selects the files in it, and '-' reads
    /// standard input
    #[arg(short, long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["lines", "tasks"])]
    pub input: Vec<PathBuf>,
    /// Run one task per line of this file, with the line as its standard input; '-' reads the lines from standard input
    #[arg(long, value_name = "FILE", conflicts_with = "tasks")]
    pub lines: Option<PathBuf>,
    /// Number of tasks to run without input; each gets its index, starting at 0, in ORBWEAVE_TASK [default: 1]
    #[arg(long, value_name = "N")]
    pub tasks: Option<u32>,
    /// Use the output of another job, which may still be running, as input: each task reads the output of the task with
    /// the same index; with '--tasks 1', one task reads all outputs
    #[arg(long, value_name = "JOB", conflicts_with_all = ["input", "lines"])]
    pub from: Option<WorkloadName>,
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
    /// Time limit per task
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub time: Span,
    /// Time from now after which no more tasks start; on a node on scheduled links, the result must also be able to
    /// arrive by then
    #[arg(long, value_name = "TIME", default_value = "1d")]
    pub deadline: Span,
    /// Number of times to retry a failed task
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=i64::from(RETRIES_MAX)))]
    pub retries: u32,
    /// Return as soon as the job is accepted
    #[arg(short, long)]
    pub detach: bool,
    /// Publisher key file for signing the component [default: publisher.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Operator key file for signing the job [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// Registry options.
    #[command(flatten)]
    pub registries: RegistryArgs,
    /// Output format: the tasks' output as text, or the job's result as JSON
    #[command(flatten)]
    pub output: OutputArg,
    #[command(flatten)]
    pub planning: JobPlanningArgs,
    /// Give each task an empty directory at this path, such as /out, and return the files that it writes there, up
    /// to --max-output
    #[arg(long, value_name = "PATH", conflicts_with = "file")]
    pub output_dir: Option<String>,
    /// Save the returned files in this local directory [default: the job's name]
    #[arg(long, value_name = "DIR", conflicts_with = "detach")]
    pub save_to: Option<PathBuf>,
}

/// The flags of `orbweave job run` for jobs that run where their data is, such as on satellites.
#[derive(Debug, Clone, Default, Args)]
pub struct JobPlanningArgs {
    /// Run one task on a node that has this folder (`up --allow-folder`), once for each object whose name starts
    /// with PREFIX, with the object as standard input; only the output is transferred
    #[arg(long, value_name = "NAME[/PREFIX]", value_parser = parse_input_folder, conflicts_with_all = ["file", "input", "lines", "tasks", "from"])]
    pub input_folder: Option<String>,
    /// Expected running time per task, for planning across contacts [default: the last measurement, or 1s]
    #[arg(long, value_name = "TIME", value_parser = parse_expected_time, conflicts_with = "file")]
    pub expect_time: Option<Span>,
    /// Expected output per task, for planning across contacts [default: the last measurement, or 4Ki]
    #[arg(long, value_name = "SIZE", value_parser = parse_expected_output, conflicts_with = "file")]
    pub expect_output: Option<u64>,
}

/// Arguments of `orbweave job files`.
#[derive(Debug, Args)]
pub struct JobFilesArgs {
    /// Job name
    pub name: WorkloadName,
    /// Select only the files of the task with this index
    #[arg(long, value_name = "N")]
    pub task: Option<u32>,
    /// Save the files in this directory, with a subdirectory per task if the job has several; existing files are
    /// never replaced
    #[arg(long, value_name = "DIR")]
    pub save_to: Option<PathBuf>,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

impl JobRunArgs {
    /// Returns the job that the flags describe, or `None` if a manifest is used. In `--input FILE COMPONENT`, clap
    /// assigns both values to `--input`, so the last input is taken as the component.
    pub fn job(&self) -> Option<Job> {
        let mut input = self.input.clone();
        let mut job = Job::new(self.component.clone().or_else(|| input.pop())?);
        (job.args, job.lines, job.tasks) = (self.args.clone(), self.lines.clone(), self.tasks);
        job.env = self.env.iter().map(|(name, value)| (name.clone(), EnvValue(value.clone()))).collect();
        (job.input, job.from) = (input, self.from.clone());
        (job.requires, job.resources) =
            (self.requires.clone(), TaskNeed { cpu: self.cpu, memory: self.memory });
        (job.max_output, job.time, job.deadline, job.retries) =
            (self.max_output, self.time, self.deadline, self.retries);
        Some(job)
    }
}

/// Arguments of `orbweave job get`.
#[derive(Debug, Args)]
pub struct JobGetArgs {
    /// Job name
    pub name: WorkloadName,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave job logs`.
#[derive(Debug, Args)]
pub struct JobLogsArgs {
    /// Job name
    pub name: WorkloadName,
    /// Print only the output of the task with this index
    #[arg(long, value_name = "N")]
    pub task: Option<u32>,
    /// Output format; JSON has one line per task, including its exit code
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave job cancel`.
#[derive(Debug, Args)]
pub struct JobCancelArgs {
    /// Job name
    pub name: WorkloadName,
    /// File with the operator key that signed the job [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

fn parse_input_folder(text: &str) -> Result<String, String> {
    if !is_folder_name(text.split_once('/').map_or(text, |(name, _)| name)) {
        return Err("write the NAME from a node's `--allow-folder NAME=PATH`, not a path".to_owned());
    }
    if text.len() > INPUT_FOLDER_BYTES_MAX {
        return Err(format!("the name and the prefix may have at most {INPUT_FOLDER_BYTES_MAX} bytes"));
    }
    Ok(text.to_owned())
}

fn parse_expected_time(text: &str) -> Result<Span, String> {
    let time =
        text.parse::<Span>().and_then(|time| time.bounded(Duration::from_millis(1), EXPECTED_TIME_MAX));
    time.map_err(|error| error.to_string())
}

fn parse_expected_output(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        bytes @ 0..=OUTPUTS_BYTES_MAX => Ok(bytes),
        _ => Err(format!("a task can write at most {}", Memory(OUTPUTS_BYTES_MAX))),
    }
}

pub(super) fn parse_env_var(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("write NAME=VALUE".to_owned()),
    }
}
