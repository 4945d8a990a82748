//! Jobs manifests, which describe several jobs that can read each other's output.

use super::error::ManifestError;
use super::field::{self, EnvValue};
use super::files::FileSource;
use super::quantity::{Cpu, Memory, Span};
use super::types::ApiVersion;
use super::uses::Uses;
use crate::location::source;
use orbweave_core::job::ticket::{LOT_MAX, LOTS_MAX, OUTPUTS_BYTES_MAX, PACK_BYTES_MAX};
use orbweave_model::uses::{FILES_MAX, is_guest_path, lies_in};
use orbweave_model::{Selector, WorkloadName, limit};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// Maximum number of retries of a failed task.
pub const RETRIES_MAX: u32 = 100;
/// Scratch space that an output directory has beyond the output limit. A task that writes too much then fails
/// with a reason, even if it ignores write errors.
const OUTPUT_DIR_SLACK_BYTES: u64 = 64 << 20;

/// A group of jobs that are submitted together.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Jobs {
    /// The version of the manifest format.
    pub api_version: ApiVersion,
    /// The kind of manifest.
    pub kind: JobsKind,
    /// The name of the group of jobs.
    pub metadata: JobsName,
    /// The specification of the jobs.
    pub spec: JobsSpec,
}

/// The kind of a jobs manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum JobsKind {
    /// Jobs: components that run to completion.
    Jobs,
}

/// The metadata of a jobs manifest.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobsName {
    /// The prefix of each job's name: lower-case letters, digits and '-'.
    #[serde(deserialize_with = "field::deserialize_from_str")]
    #[schemars(with = "String", regex(pattern = field::NAME_PATTERN), length(min = 1, max = limit::NAME_BYTES_MAX))]
    pub name: WorkloadName,
}

/// The specification of a manifest's jobs.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct JobsSpec {
    /// The jobs, by name. Each is called `NAME-JOB` in the mesh. Jobs of the same manifest can refer to each
    /// other by `JOB` alone.
    #[serde(deserialize_with = "deserialize_jobs")]
    #[schemars(with = "BTreeMap<String, Job>", extend("minProperties" = 1, "maxProperties" = field::COMPONENTS_MAX))]
    pub jobs: BTreeMap<WorkloadName, Job>,
}

/// A component that runs to completion once per task. There is one task for each file in `input`, each line
/// in `lines` or each task of the job in `from`. Alternatively, `tasks` sets a number of tasks without input.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Job {
    /// The program: a `.wasm` file relative to the manifest, or an image in a registry.
    pub component: PathBuf,
    /// The arguments passed to every task.
    #[serde(default)]
    pub args: Vec<String>,
    /// The environment variables of every task.
    #[serde(default, deserialize_with = "field::deserialize_env_vars")]
    #[schemars(extend("maxProperties" = field::ENV_MAX))]
    pub env: BTreeMap<String, EnvValue>,
    /// Input files, relative to the manifest. Each is the standard input of one task. A directory is expanded
    /// to its files, sorted by name.
    #[serde(default)]
    pub input: Vec<PathBuf>,
    /// A file in which each line is the standard input of one task.
    #[serde(default)]
    pub lines: Option<PathBuf>,
    /// The number of tasks to run without input. If `from` is set, the only allowed value is 1, and that
    /// single task reads all of the source job's output.
    #[serde(default, deserialize_with = "deserialize_task_count")]
    #[schemars(range(min = 1))]
    pub tasks: Option<u32>,
    /// The name of the job whose output the tasks read: a job in this manifest, or any other job in the mesh.
    #[serde(default, deserialize_with = "field::parsed_option")]
    #[schemars(with = "Option<String>", regex(pattern = field::NAME_PATTERN), length(min = 1, max = limit::NAME_BYTES_MAX))]
    pub from: Option<WorkloadName>,
    /// Conditions on node labels. A node must meet all of them to run the job.
    #[serde(default, deserialize_with = "field::deserialize_selector")]
    #[schemars(with = "Vec<String>", length(max = limit::SELECTOR_TERMS_MAX))]
    pub requires: Selector,
    /// The resources that each task requires.
    #[serde(default)]
    pub resources: TaskNeed,
    /// The maximum size of each output of a task, up to 64Gi. If omitted, the limit is 1Gi, both for each
    /// output and for the combined output of all tasks in a batch.
    #[serde(default, deserialize_with = "field::parsed_option")]
    #[schemars(schema_with = "field::memory_schema")]
    pub max_output: Option<MaxOutput>,
    /// The external resources that the tasks may use.
    #[serde(default, deserialize_with = "super::uses::deserialize_job_uses")]
    pub uses: Uses,
    /// The maximum run time of a task.
    #[serde(default = "default_task_timeout", deserialize_with = "field::deserialize_from_str")]
    #[schemars(schema_with = "field::duration_schema")]
    pub time: Span,
    /// The job's deadline, measured from its submission. No task is started after the deadline.
    #[serde(default = "default_job_deadline", deserialize_with = "field::deserialize_from_str")]
    #[schemars(schema_with = "field::duration_schema")]
    pub deadline: Span,
    /// The number of times that a failed task is retried.
    #[serde(default, deserialize_with = "deserialize_retry_count")]
    #[schemars(range(max = RETRIES_MAX))]
    pub retries: u32,
    /// An absolute path in the guest, such as `/out`. The files that a task writes there are returned.
    #[serde(default)]
    pub output_dir: Option<String>,
}

/// The maximum number of bytes that a task may write to each of its outputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaxOutput(pub u64);

impl FromStr for MaxOutput {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Memory::any(text).map_err(|e| e.to_string())? {
            Memory(bytes @ 1..=OUTPUTS_BYTES_MAX) => Ok(Self(bytes)),
            _ => Err(format!(
                "`maxOutput` is out of range: a task may be allowed to write 1 to {OUTPUTS_BYTES_MAX} bytes \
                 (64Gi) to an output, not {text}"
            )),
        }
    }
}

fn default_task_timeout() -> Span {
    Span(Duration::from_secs(600))
}

fn default_job_deadline() -> Span {
    Span(Duration::from_secs(86_400))
}

/// The resources that a task requires while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TaskNeed {
    /// The CPU that a task requires, in cores (`2`, `0.5`) or millicores (`500m`).
    #[serde(deserialize_with = "field::deserialize_from_str")]
    #[schemars(schema_with = "field::milli_quantity_schema")]
    pub cpu: Cpu,
    /// The memory that a task requires, in bytes with a unit, such as `64Mi`.
    #[serde(deserialize_with = "field::deserialize_from_str")]
    #[schemars(schema_with = "field::memory_schema")]
    pub memory: Memory,
}

impl Default for TaskNeed {
    fn default() -> Self {
        Self { cpu: Cpu(1_000), memory: Memory(128 << 20) }
    }
}

fn deserialize_retry_count<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 0, RETRIES_MAX)
}

struct TaskCount(u32);

impl<'de> Deserialize<'de> for TaskCount {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        field::number(d, 1, LOTS_MAX * LOT_MAX).map(Self)
    }
}

fn deserialize_task_count<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    Ok(Option::<TaskCount>::deserialize(d)?.map(|tasks| tasks.0))
}

/// A job whose fields are consistent. Each job is validated separately, so that an error points to its line.
struct ValidatedJob(Job);

impl<'de> Deserialize<'de> for ValidatedJob {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let job = Job::deserialize(d)?;
        match job.find_field_conflict() {
            Some(conflict) => Err(D::Error::custom(conflict)),
            None => Ok(Self(job)),
        }
    }
}

fn deserialize_jobs<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<WorkloadName, Job>, D::Error> {
    let jobs = BTreeMap::<WorkloadName, ValidatedJob>::deserialize(d)?;
    match jobs.len() {
        1..=field::COMPONENTS_MAX => Ok(jobs.into_iter().map(|(name, job)| (name, job.0)).collect()),
        n => Err(D::Error::custom(format!("must have 1 to {} jobs, but has {n}", field::COMPONENTS_MAX))),
    }
}

impl Job {
    /// Creates a job with the defaults of a manifest.
    pub fn new(component: PathBuf) -> Self {
        Self {
            component,
            args: Vec::new(),
            env: BTreeMap::new(),
            input: Vec::new(),
            lines: None,
            tasks: None,
            from: None,
            requires: Selector::default(),
            resources: TaskNeed::default(),
            max_output: None,
            uses: Uses::default(),
            time: default_task_timeout(),
            deadline: default_job_deadline(),
            retries: 0,
            output_dir: None,
        }
    }

    /// Returns a copy of the job with its paths resolved against `dir`.
    pub fn within(&self, dir: &Path) -> Self {
        // `-` means standard input only on the command line, because several jobs could not share it.
        let file = |path: &PathBuf| if path == Path::new("-") { dir.join("./-") } else { dir.join(path) };
        Self {
            component: source::within(dir, &self.component),
            input: self.input.iter().map(file).collect(),
            lines: self.lines.as_ref().map(|path| dir.join(path)),
            ..self.clone()
        }
    }

    /// Makes the guest path `dir` the output directory: a scratch directory for the files that a task may return.
    pub fn mount_output_dir(&mut self, dir: &str) -> Result<(), String> {
        let files = &mut self.uses.files;
        if !is_guest_path(dir) {
            return Err(
                "the output directory is a path in the guest: write an absolute path, such as /out, \
                        without `..` or a trailing slash"
                    .to_owned(),
            );
        }
        if let Some(path) = files.keys().find(|path| lies_in(path, dir)) {
            return Err(format!(
                "`uses.files` mounts {path} in the output directory: remove or move that entry"
            ));
        }
        if files.len() >= FILES_MAX {
            return Err(format!(
                "the output directory is one of at most {FILES_MAX} mounts: shorten `uses.files`"
            ));
        }
        let bytes =
            self.max_output.map_or(PACK_BYTES_MAX, |max| max.0).saturating_add(OUTPUT_DIR_SLACK_BYTES);
        files.insert(dir.to_owned(), FileSource::Scratch(Memory(bytes)));
        self.output_dir = Some(dir.to_owned());
        Ok(())
    }

    /// Returns an error message if the job sets fields that cannot be used together.
    fn find_field_conflict(&self) -> Option<&'static str> {
        let sources = [!self.input.is_empty(), self.lines.is_some(), self.from.is_some()];
        let sources = sources.into_iter().filter(|given| *given).count();
        match self.tasks {
            _ if sources > 1 => Some("tasks can have only one source: `input`, `lines` or `from`"),
            Some(_) if !self.input.is_empty() || self.lines.is_some() => {
                Some("with `input` or `lines`, there is one task per file or line: remove `tasks`")
            }
            Some(2..) if self.from.is_some() => Some(
                "with `from`, the job has as many tasks as the source job, or with `tasks: 1` a single task \
                 that reads all output",
            ),
            _ => None,
        }
    }
}

impl Jobs {
    /// Returns the jobs with their full names, ordered so that each follows the job whose output it reads.
    /// `name` overrides the manifest's name.
    pub fn in_order(self, name: Option<WorkloadName>) -> Result<Vec<(WorkloadName, Job)>, ManifestError> {
        let prefix = name.unwrap_or(self.metadata.name);
        let full_name = |short_name: &WorkloadName| {
            let name = format!("{prefix}-{short_name}");
            name.parse::<WorkloadName>().map_err(|_| {
                let max = limit::NAME_BYTES_MAX;
                ManifestError::new(format!("{name} is too long for the name of a job: at most {max} bytes"))
                    .help("shorten the name of the manifest or of the job")
            })
        };
        let (mut remaining, mut ordered) = (self.spec.jobs, Vec::new());
        while !remaining.is_empty() {
            let is_ready = |job: &Job| job.from.as_ref().is_none_or(|from| !remaining.contains_key(from));
            let ready: Vec<WorkloadName> = remaining
                .iter()
                .filter(|(_, job)| is_ready(job))
                .map(|(short_name, _)| short_name.clone())
                .collect();
            if ready.is_empty() {
                let names: Vec<&str> = remaining.keys().map(WorkloadName::as_str).collect();
                let names = names.join(", ");
                return Err(ManifestError::new(format!(
                    "the jobs {names} are blocked by a dependency cycle"
                ))
                .help("change `from` so that one of these jobs does not read from the others"));
            }
            for short_name in ready {
                let Some(job) = remaining.remove(&short_name) else { continue };
                ordered.push((short_name, job));
            }
        }
        let names: Vec<WorkloadName> = ordered.iter().map(|(short_name, _)| short_name.clone()).collect();
        let renamed = |(short_name, mut job): (WorkloadName, Job)| {
            if let Some(from) = job.from.as_mut().filter(|from| names.contains(from)) {
                *from = full_name(from)?;
            }
            Ok((full_name(&short_name)?, job))
        };
        ordered.into_iter().map(renamed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::parse_yaml;

    const PHOTOS: &str = "\
apiVersion: orbweave.dev/v1alpha1
kind: Jobs
metadata: { name: photos }
spec:
  jobs:
    count: { component: count.wasm, from: labels, tasks: 1 }
    labels: { component: classify.wasm, from: small, retries: 2, resources: { memory: 1Gi }, maxOutput: 4Gi }
    small: { component: resize.wasm, input: [raw] }
    other: { component: other.wasm, from: yesterday }
";

    fn error(text: &str) -> String {
        parse_yaml::<Jobs>(text).and_then(|jobs| jobs.in_order(None)).unwrap_err().to_string()
    }

    #[test]
    fn job_is_ordered_after_the_job_it_reads_from() {
        let jobs = parse_yaml::<Jobs>(PHOTOS).unwrap();
        let named = jobs.clone().in_order(Some("sunday".parse().unwrap())).unwrap();
        assert_eq!(named[0].0.as_str(), "sunday-other");
        let jobs = jobs.in_order(None).unwrap();
        let names: Vec<(&str, Option<&str>)> = jobs
            .iter()
            .map(|(name, job)| (name.as_str(), job.from.as_ref().map(|from| from.as_str())))
            .collect();
        assert_eq!(
            names,
            [
                ("photos-other", Some("yesterday")),
                ("photos-small", None),
                ("photos-labels", Some("photos-small")),
                ("photos-count", Some("photos-labels")),
            ]
        );
        let labels = &jobs[2].1;
        assert_eq!((labels.retries, labels.resources.memory), (2, Memory(1 << 30)));
        assert_eq!(labels.resources.cpu, Cpu(1_000));
        assert_eq!((labels.max_output, jobs[1].1.max_output), (Some(MaxOutput(4 << 30)), None));
    }

    #[test]
    fn inconsistent_jobs_are_rejected_with_a_position() {
        let error_with = |before: &str, after: &str| error(&PHOTOS.replace(before, after));
        let message = error_with("input: [raw]", "from: count");
        assert!(message.contains("count, labels, small are blocked by a dependency cycle"), "{message}");
        let message = error_with("input: [raw]", "input: [raw], tasks: 3");
        assert!(message.starts_with("manifest:8:") && message.contains("remove `tasks`"), "{message}");
        assert!(error_with("tasks: 1", "tasks: 2").contains("a single task that reads all"));
        assert!(error_with("input: [raw]", "input: [raw], lines: x").contains("one source"));
        assert!(error_with("maxOutput: 4Gi", "maxOutput: 65Gi").contains("(64Gi) to an output, not 65Gi"));
        assert!(error_with("retries: 2", "retries: 101").contains("0 to 100 are allowed"));
        assert!(error_with("photos }", &format!("{} }}", "x".repeat(60))).contains("too long for the name"));
    }
}
