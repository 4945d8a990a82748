//! Prepares the job of a schedule, in the same way as `job run` prepares a job.

use super::{EXIT_USAGE, JobSubmitter};
use crate::args::JobPlanningArgs;
use crate::args::schedule::ScheduleSetArgs;
use crate::signing;
use crate::workload::manifests;
use orbweave_api::Client;
use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::component::fit;
use orbweave_input::manifest::model::Job;
use orbweave_model::Wall;
use orbweave_model::uses::EXTENSIONS_LABEL;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Checks the job of a schedule, signs its component, and uploads the component and the input. Returns the job
/// without deadline and coordinators, its options, and the time from a tick to its deadline.
pub(crate) async fn prepare(
    client: &Client,
    dir: &StateDir,
    args: &ScheduleSetArgs,
) -> Result<(JobSpec, JobOptions, Duration), Failure> {
    let (job, base_dir) = match args.job() {
        Some(mut job) => {
            if let Some(dir) = &args.output_dir {
                job.mount_output_dir(dir).map_err(|why| Failure::new(why).code(EXIT_USAGE))?;
            }
            (job, PathBuf::new())
        }
        None => read_manifest(&args.file.clone().unwrap_or_default(), args.expand_env)?,
    };
    let submitter = JobSubmitter {
        client,
        operator_key: signing::load_operator_key(dir, args.change.operator_key.as_deref())?,
        publisher_key: signing::load_publisher_key(dir, args.key.as_deref())?,
        node_status: client.get("/v1/status").await?,
        nodes: client.get("/v1/nodes").await?,
        force_submission: false,
        plain_http_registries: args.registries.plain(),
        planning: JobPlanningArgs::default(),
    };
    let mut program = submitter.load_job_component(&job, None).await?;
    if args.file.is_some() {
        crate::workload::secret::check(client, &args.change.name, &job.uses).await?;
        crate::workload::deploy::references::warn_of_missing_logins(client, &args.change.name, &job.uses)
            .await?;
        program = program.with_files(&job.uses.files, &base_dir)?;
    }
    let (mut spec, options) = submitter.describe(&args.change.name, false, &job, &program).await?;
    // Older releases cannot read the ticket of a tick.
    if job.output_dir.is_none() {
        spec.requires.and(EXTENSIONS_LABEL).map_err(fit::too_many_conditions)?;
    }
    Ok((JobSpec { deadline: Wall(0), stewards: Vec::new(), ..spec }, options, job.deadline.0))
}

/// Returns the only job of a manifest and the manifest's directory.
fn read_manifest(path: &Path, expand_env: bool) -> Result<(Job, PathBuf), Failure> {
    let (jobs, base_dir) = manifests::read_jobs(path, expand_env)?;
    match jobs.spec.jobs.values().collect::<Vec<_>>()[..] {
        [job] if job.from.is_none() => Ok((job.within(&base_dir), base_dir)),
        _ => Err(Failure::new(format!(
            "{}: a schedule runs one job, which reads no other job",
            path.display()
        ))
        .fix("keep one job in the manifest, without `from`")),
    }
}
