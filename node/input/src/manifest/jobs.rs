//! Jobs in one manifest, some of which read what others write.

use super::error::ManifestError;
use super::field::{self, EnvValue};
use super::quantity::{Cpu, Memory, Span};
use super::types::ApiVersion;
use super::uses::Uses;
use crate::location::source;
use orbweave_core::job::ticket::{LOT_MAX, LOTS_MAX, OUTPUTS_BYTES_MAX};
use orbweave_model::{Selector, WorkloadName, limit};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// How often a task that failed may be run again.
pub const RETRIES_MAX: u32 = 100;

/// Jobs that are handed in together.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Jobs {
    /// The version of this format.
    pub api_version: ApiVersion,
    /// What is described.
    pub kind: JobsKind,
    /// What they are called.
    pub metadata: JobsName,
    /// What they are.
    pub spec: JobsSpec,
}

/// The kind of this manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum JobsKind {
    /// Components that run to their end.
    Jobs,
}

/// What the jobs of a manifest are called.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobsName {
    /// The first part of each job's name: lower-case letters, digits and '-'.
    #[serde(deserialize_with = "field::parsed")]
    #[schemars(with = "String", regex(pattern = field::NAME_PATTERN), length(min = 1, max = limit::NAME_BYTES_MAX))]
    pub name: WorkloadName,
}

/// What the jobs of a manifest are.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobsSpec {
    /// The jobs by name. Each is called `NAME-JOB` in the mesh; within the manifest the short name
    /// is enough.
    #[serde(deserialize_with = "jobs")]
    #[schemars(with = "BTreeMap<String, Job>", extend("minProperties" = 1, "maxProperties" = field::COMPONENTS_MAX))]
    pub jobs: BTreeMap<WorkloadName, Job>,
}

/// A component that runs to its end, once for each task. Its tasks are one of: the files of
/// `input`, the lines of `lines`, those of the job in `from`, or `tasks` without input.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Job {
    /// The program: a `.wasm` file, relative to the manifest, or an image in a registry.
    pub component: PathBuf,
    /// Arguments of every task.
    #[serde(default)]
    pub args: Vec<String>,
    /// Environment variables of every task.
    #[serde(default, deserialize_with = "field::environment")]
    #[schemars(extend("maxProperties" = field::ENV_MAX))]
    pub env: BTreeMap<String, EnvValue>,
    /// Files, relative to the manifest, of which each is the standard input of a task; a folder
    /// stands for the files in it, by name.
    #[serde(default)]
    pub input: Vec<PathBuf>,
    /// A file of which each line is the standard input of a task.
    #[serde(default)]
    pub lines: Option<PathBuf>,
    /// How many tasks run without input; with `from` it can only be 1: that one reads all.
    #[serde(default, deserialize_with = "tasks")]
    #[schemars(range(min = 1))]
    pub tasks: Option<u32>,
    /// The job whose output these tasks read, of this manifest or any other in the mesh.
    #[serde(default, deserialize_with = "field::parsed_option")]
    #[schemars(with = "Option<String>", regex(pattern = field::NAME_PATTERN), length(min = 1, max = limit::NAME_BYTES_MAX))]
    pub from: Option<WorkloadName>,
    /// Conditions on the labels of nodes that may run it, which all must hold.
    #[serde(default, deserialize_with = "field::requires")]
    #[schemars(with = "Vec<String>", length(max = limit::SELECTOR_TERMS_MAX))]
    pub requires: Selector,
    /// What one task takes.
    #[serde(default)]
    pub resources: TaskNeed,
    /// What a task may write to each of its outputs, up to 64Gi; if it is not said 1Gi, and as much
    /// for all tasks of a lot together.
    #[serde(default, deserialize_with = "field::parsed_option")]
    #[schemars(schema_with = "field::memory_schema")]
    pub max_output: Option<MaxOutput>,
    /// What the tasks may use of the world outside the mesh.
    #[serde(default, deserialize_with = "super::uses::of_job")]
    pub uses: Uses,
    /// The longest that a task may run.
    #[serde(default = "ten_minutes", deserialize_with = "field::parsed")]
    #[schemars(schema_with = "field::span_schema")]
    pub time: Span,
    /// Nothing of it begins later than this after it was handed in.
    #[serde(default = "a_day", deserialize_with = "field::parsed")]
    #[schemars(schema_with = "field::span_schema")]
    pub deadline: Span,
    /// How often a task that failed is run again.
    #[serde(default, deserialize_with = "retries")]
    #[schemars(range(max = RETRIES_MAX))]
    pub retries: u32,
}

/// Bytes that a task may write to each of its outputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaxOutput(pub u64);

impl FromStr for MaxOutput {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Memory::any(text).map_err(|e| e.to_string())? {
            Memory(bytes @ 1..=OUTPUTS_BYTES_MAX) => Ok(Self(bytes)),
            _ => Err(format!(
                "a task may write 1 to {OUTPUTS_BYTES_MAX} bytes (64Gi) to an output, not {text}"
            )),
        }
    }
}

fn ten_minutes() -> Span {
    Span(Duration::from_secs(600))
}

fn a_day() -> Span {
    Span(Duration::from_secs(86_400))
}

/// What one task takes while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TaskNeed {
    /// Processor time: cores (`2`, `0.5`) or thousandths of one (`500m`).
    #[serde(deserialize_with = "field::parsed")]
    #[schemars(schema_with = "field::thousandths_schema")]
    pub cpu: Cpu,
    /// Memory: bytes with a unit, such as `64Mi`.
    #[serde(deserialize_with = "field::parsed")]
    #[schemars(schema_with = "field::memory_schema")]
    pub memory: Memory,
}

impl Default for TaskNeed {
    fn default() -> Self {
        Self { cpu: Cpu(1_000), memory: Memory(128 << 20) }
    }
}

fn retries<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 0, RETRIES_MAX)
}

struct Tasks(u32);

impl<'de> Deserialize<'de> for Tasks {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        field::number(d, 1, LOTS_MAX * LOT_MAX).map(Self)
    }
}

fn tasks<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    Ok(Option::<Tasks>::deserialize(d)?.map(|tasks| tasks.0))
}

/// A job that does not contradict itself; checked by itself, so that the error names its line.
struct Consistent(Job);

impl<'de> Deserialize<'de> for Consistent {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let job = Job::deserialize(d)?;
        match job.flaw() {
            Some(flaw) => Err(D::Error::custom(flaw)),
            None => Ok(Self(job)),
        }
    }
}

fn jobs<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<WorkloadName, Job>, D::Error> {
    let jobs = BTreeMap::<WorkloadName, Consistent>::deserialize(d)?;
    match jobs.len() {
        1..=field::COMPONENTS_MAX => Ok(jobs.into_iter().map(|(name, job)| (name, job.0)).collect()),
        n => Err(D::Error::custom(format!("{n} jobs; 1 to {} may be", field::COMPONENTS_MAX))),
    }
}

impl Job {
    /// The same with its paths relative to a folder.
    pub fn within(&self, folder: &Path) -> Self {
        // As an input, `-` is standard input on the command line alone: several jobs could not share it.
        let file =
            |path: &PathBuf| if path == Path::new("-") { folder.join("./-") } else { folder.join(path) };
        Self {
            component: source::within(folder, &self.component),
            input: self.input.iter().map(file).collect(),
            lines: self.lines.as_ref().map(|path| folder.join(path)),
            ..self.clone()
        }
    }

    /// What contradicts itself, in words.
    fn flaw(&self) -> Option<&'static str> {
        let sources = [!self.input.is_empty(), self.lines.is_some(), self.from.is_some()];
        let sources = sources.into_iter().filter(|given| *given).count();
        match self.tasks {
            _ if sources > 1 => Some("tasks have one source: `input`, `lines` or `from`"),
            Some(_) if !self.input.is_empty() || self.lines.is_some() => {
                Some("with `input` or `lines` there are as many tasks as files or lines: leave `tasks`")
            }
            Some(2..) if self.from.is_some() => Some(
                "with `from` there are as many tasks as that job has, or with `tasks: 1` one that reads all",
            ),
            _ => None,
        }
    }
}

impl Jobs {
    /// Each job under its full name, behind the one whose output it reads. `name` stands in the
    /// place of the manifest's.
    pub fn in_order(self, name: Option<WorkloadName>) -> Result<Vec<(WorkloadName, Job)>, ManifestError> {
        let prefix = name.unwrap_or(self.metadata.name);
        let full = |part: &WorkloadName| {
            let name = format!("{prefix}-{part}");
            name.parse::<WorkloadName>().map_err(|_| {
                let max = limit::NAME_BYTES_MAX;
                ManifestError::new(format!("{name} is too long for the name of a job: at most {max} bytes"))
                    .help("shorten the name of the manifest or of the job")
            })
        };
        let (mut left, mut ordered) = (self.spec.jobs, Vec::new());
        while !left.is_empty() {
            let reads_none_left = |job: &Job| job.from.as_ref().is_none_or(|from| !left.contains_key(from));
            let ready: Vec<WorkloadName> =
                left.iter().filter(|(_, job)| reads_none_left(job)).map(|(part, _)| part.clone()).collect();
            if ready.is_empty() {
                let names: Vec<&str> = left.keys().map(WorkloadName::as_str).collect();
                let names = names.join(", ");
                return Err(ManifestError::new(format!(
                    "each of the jobs {names} waits for another one of them"
                ))
                .help("let one of them read from none of the others"));
            }
            for part in ready {
                let Some(job) = left.remove(&part) else { continue };
                ordered.push((part, job));
            }
        }
        let names: Vec<WorkloadName> = ordered.iter().map(|(part, _)| part.clone()).collect();
        let renamed = |(part, mut job): (WorkloadName, Job)| {
            if let Some(from) = job.from.as_mut().filter(|from| names.contains(from)) {
                *from = full(from)?;
            }
            Ok((full(&part)?, job))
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
    fn a_job_comes_behind_the_one_that_it_reads() {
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
    fn what_contradicts_itself_is_refused_with_its_place() {
        let with = |before: &str, after: &str| error(&PHOTOS.replace(before, after));
        let said = with("input: [raw]", "from: count");
        assert!(said.contains("count, labels, small waits for another one"), "{said}");
        let said = with("input: [raw]", "input: [raw], tasks: 3");
        assert!(said.starts_with("manifest:8:") && said.contains("leave `tasks`"), "{said}");
        assert!(with("tasks: 1", "tasks: 2").contains("one that reads all"));
        assert!(with("input: [raw]", "input: [raw], lines: x").contains("one source"));
        assert!(with("maxOutput: 4Gi", "maxOutput: 65Gi").contains("(64Gi) to an output, not 65Gi"));
        assert!(with("retries: 2", "retries: 101").contains("0 to 100 are allowed"));
        assert!(with("photos }", &format!("{} }}", "x".repeat(60))).contains("too long for the name"));
    }
}
