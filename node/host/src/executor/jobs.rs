//! The executor of jobs: brings here what a lot needs, runs its tasks, and keeps what they
//! leave behind.

mod reading;
mod ready;
mod writing;

use super::load;
use crate::disk::room_for;
use crate::inbox::ActorHandle;
use crate::secrets::{self, SecretsHandle};
use bytes::Bytes;
use futures::StreamExt;
use orbweave_core::Input;
use orbweave_core::io::{LotInput, LotOutput, RunLot};
use orbweave_core::job::pack::{Inputs, TaskOutput};
use orbweave_core::job::ticket::{OUTPUTS_BYTES_MAX, Pack};
use orbweave_input::words;
use orbweave_model::WorkloadName;
use orbweave_net::Net;
use orbweave_providers::NodeProviders;
use orbweave_wasm::{
    CallError, HostBindings, InstanceLimits, Output, OutputError, Program, Runtime, Service, Stdio, Written,
};
use reading::TaskInput;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::task::AbortHandle;
use writing::{NoRoom, PackFile};

/// What a running task has in memory of each of its outputs: more goes to the disk.
const IN_MEMORY_BYTES_MAX: usize = 256 << 10;
/// What a lot has in memory of what its tasks read.
const READ_BYTES_MAX: u64 = 64 << 20;
/// Variables by which a task knows itself: together they are the same whenever it is run
/// again, for whoever it writes to.
const JOB_VARIABLE: &str = "ORBWEAVE_JOB";
const TASK_VARIABLE: &str = "ORBWEAVE_TASK";

type Ready = ready::Ready<Service>;

/// The parts of the node that a job's tasks use.
#[derive(Clone)]
pub struct JobContext {
    pub actor: ActorHandle,
    pub net: Net,
    pub providers: NodeProviders,
    pub secrets: SecretsHandle,
    /// The directory of the blob store.
    pub blob_dir: PathBuf,
}

/// The lots that run here.
pub struct Lots {
    runtime: Arc<Runtime>,
    handle: JobContext,
    running: BTreeMap<(WorkloadName, u32), AbortHandle>,
    ready: Ready,
}

impl Lots {
    /// None yet.
    pub fn new(runtime: Arc<Runtime>, handle: JobContext) -> Self {
        Self { runtime, handle, running: BTreeMap::new(), ready: Ready::default() }
    }

    /// Runs a lot, and tells the node what came of it.
    pub fn run(&mut self, lot: RunLot) {
        self.running.retain(|_, task| !task.is_finished());
        let key = (lot.job.clone(), lot.lot);
        let (runtime, handle, ready) = (Arc::clone(&self.runtime), self.handle.clone(), self.ready.clone());
        let here = ready.lot(lot.identity);
        let task = tokio::spawn(async move {
            let _here = here;
            let (job, number) = (lot.job.clone(), lot.lot);
            let outcome = run(&runtime, &handle, &ready, lot).await;
            handle.actor.input(Input::Lot { job, lot: number, outcome }).await;
        });
        self.running.insert(key, task.abort_handle());
    }

    /// Ends all.
    pub fn stop_all(&mut self) {
        std::mem::take(&mut self.running).into_values().for_each(|task| task.abort());
    }

    /// Ends a lot: its tasks end with it.
    pub fn stop(&mut self, job: WorkloadName, lot: u32) {
        if let Some(task) = self.running.remove(&(job, lot)) {
            task.abort();
        }
    }
}

async fn run(
    runtime: &Arc<Runtime>,
    handle: &JobContext,
    ready: &Ready,
    lot: RunLot,
) -> Result<LotOutput, String> {
    let service = program(runtime, handle, ready, &lot).await?;
    let _secrets = secrets::for_job(&handle.secrets, &lot.job, &lot.uses).await?;
    let inputs = match &lot.input {
        LotInput::None => vec![TaskInput::from(Bytes::new()); lot.tasks.len()],
        LotInput::Given(pack) => {
            fetched(handle, *pack, &lot).await?;
            let bytes = handle.net.blob(pack.hash).await.map_err(|e| e.to_string())?;
            let bytes = bytes.ok_or_else(|| format!("blob {} is not here any more", pack.hash.short()))?;
            let inputs = Inputs::decode(&bytes).map_err(|e| e.to_string())?;
            inputs.tasks.into_iter().map(|input| Bytes::from(Vec::from(input)).into()).collect()
        }
        LotInput::Written(packs) => written(handle, packs, &lot).await?,
    };
    if inputs.len() != lot.tasks.len() {
        return Err(format!(
            "the input of lot {} is for {} tasks, and it has {}",
            lot.lot,
            inputs.len(),
            lot.tasks.len()
        ));
    }
    let folder = handle.blob_dir.clone();
    let pack = PackFile::new(&folder, lot.tasks.len(), lot.outputs_bytes_max);
    let running = Running { service, handle, folder, pack: Arc::new(Mutex::new(pack)), lot: &lot };
    let lot_running = &running;
    let tasks = lot.tasks.clone().zip(inputs);
    let tasks = tasks.map(|(number, input)| async move { lot_running.task(number, &input).await });
    // A slow one holds up none of the others.
    let mut ended = futures::stream::iter(tasks).buffer_unordered(lot.width.max(1) as usize);
    let mut failed = 0;
    while let Some(succeeded) = ended.next().await {
        failed += u32::from(!succeeded?);
    }
    drop(ended);
    let Running { pack, .. } = running;
    let pack = Arc::into_inner(pack).ok_or("a task is still writing")?;
    let output = pack.into_inner().unwrap_or_else(PoisonError::into_inner).store(&handle.net).await?;
    Ok(LotOutput { output, failed })
}

/// What the tasks of another job wrote: for one task each, or all of it for a single one.
async fn written(handle: &JobContext, packs: &[Pack], lot: &RunLot) -> Result<Vec<TaskInput>, String> {
    let (mut inputs, mut room) = (Vec::new(), READ_BYTES_MAX);
    for pack in packs {
        fetched(handle, *pack, lot).await?;
        let left = room.checked_sub(pack.size);
        room = left.unwrap_or(room);
        inputs.extend(reading::outputs_in(&handle.net, *pack, left.is_some()).await?);
    }
    Ok(if lot.tasks.len() == 1 { vec![TaskInput::all_of(inputs)] } else { inputs })
}

/// A blob that is here, or is brought here.
async fn fetched(handle: &JobContext, pack: Pack, lot: &RunLot) -> Result<(), String> {
    let net = &handle.net;
    if net.has_blob(pack.hash).await.map_err(|e| e.to_string())? {
        return Ok(());
    }
    room_for(&handle.blob_dir, pack.size)?;
    net.fetch_blob(pack.hash, pack.size, &lot.providers).await.map_err(|e| e.to_string())
}

/// The program of a lot, ready to run. The lots of a job share it.
async fn program(
    runtime: &Arc<Runtime>,
    handle: &JobContext,
    ready: &Ready,
    lot: &RunLot,
) -> Result<Service, String> {
    let statement = lot.release.statement();
    let key = ready::Key {
        component: statement.blake3,
        memory_bytes: lot.memory_bytes,
        task_time: lot.task_time,
        uses: (!lot.uses.is_empty()).then(|| (lot.identity, lot.uses.clone())),
    };
    if let Some(service) = ready.get(&key) {
        return Ok(service);
    }
    fetched(handle, Pack { hash: statement.blake3, size: statement.size }, lot).await?;
    let loaded = load(runtime, &handle.net, &lot.release).await?;
    let limits = InstanceLimits {
        memory_bytes: lot.memory_bytes,
        call_time: lot.task_time,
        concurrent: orbweave_wasm::limit::INSTANCES_MAX,
    };
    let mut bindings = HostBindings::default();
    bindings.providers = handle.providers.grant_job(lot.job.as_str(), &lot.uses);
    let service = runtime
        .start_with(&loaded, limits, Vec::new(), Arc::new(|_| {}), bindings)
        .map_err(|e| e.to_string())?;
    service.unpack().await?;
    if !service.exports().program {
        return Err(format!("{} does not export wasi:cli/run, which a job needs", statement.name));
    }
    Ok(ready.keep(key, service))
}

/// A lot whose tasks run.
struct Running<'a> {
    service: Service,
    handle: &'a JobContext,
    /// Where outputs go that are long.
    folder: PathBuf,
    pack: Arc<Mutex<PackFile>>,
    lot: &'a RunLot,
}

impl Running<'_> {
    /// Runs one task until it succeeds, or was run often enough; whether it did. An error is this
    /// node's own: another one may run the lot.
    async fn task(&self, number: u32, input: &TaskInput) -> Result<bool, String> {
        let (lot, mut runs) = (self.lot, 0);
        loop {
            runs += 1;
            let (end, outputs) = self.once(number, input).await?;
            let end = TaskOutput { runs, ..end };
            if end.succeeded() || runs > lot.retries {
                return self.keep(number, end, outputs).await;
            }
        }
    }

    /// How a run ended, and what it wrote. Of an output that is not whole there is nothing.
    async fn once(&self, number: u32, input: &TaskInput) -> Result<(TaskOutput, [Written; 2]), String> {
        let lot = self.lot;
        let mut args = vec![self.service.name().to_owned()];
        args.extend(lot.args.iter().cloned());
        let mut env = lot.env.clone();
        env.push((JOB_VARIABLE.to_owned(), lot.job.to_string()));
        env.push((TASK_VARIABLE.to_owned(), number.to_string()));
        let program = Program { args, env, ..Program::default() };
        let output = || Output::in_folder(&self.folder, lot.output_bytes_max, IN_MEMORY_BYTES_MAX);
        let (stdout, stderr) = (output(), output());
        let (stdin, unread) = input.open(&self.handle.net);
        let stdio = Stdio::new(stdin, stdout.clone(), stderr.clone());
        let ran = self.service.run_with(program, stdio, lot.task_time).await;
        if let Some(why) = unread.get() {
            return Err(format!("what task {number} should read broke off: {why}"));
        }
        let mut failure = ran.as_ref().err().map(|error| in_words(error, lot));
        for (output, name) in [(&stderr, "standard error"), (&stdout, "standard output")] {
            match output.failure() {
                None => {}
                Some(OutputError::TooLong { bytes_max }) => failure = Some(too_long(name, bytes_max)),
                Some(OutputError::NotKept(why)) => {
                    return Err(format!("the {name} of task {number} could not be kept: {why}"));
                }
            }
        }
        let status = ran.ok().filter(|_| failure.is_none());
        let end = TaskOutput { status, failure, ..TaskOutput::default() };
        Ok((end, [stdout, stderr].map(|output| output.finish().unwrap_or_default())))
    }

    /// Puts a task's end into the lot's pack, with what it wrote where there is room.
    async fn keep(&self, number: u32, end: TaskOutput, outputs: [Written; 2]) -> Result<bool, String> {
        let (pack, all_max) = (Arc::clone(&self.pack), self.lot.outputs_bytes_max);
        let keep = move || {
            let mut pack = pack.lock().unwrap_or_else(PoisonError::into_inner);
            let kept = pack.add(number, &end, outputs)?;
            let Err(NoRoom) = kept else { return Ok(end.succeeded()) };
            let failure = Some(too_much_in_all(all_max));
            let end = TaskOutput { failure, runs: end.runs, ..TaskOutput::default() };
            pack.add(number, &end, Default::default()).map(|_| false)
        };
        // Copied from file to file, where it is long.
        let kept: std::io::Result<bool> =
            tokio::task::spawn_blocking(keep).await.map_err(|e| e.to_string())?;
        kept.map_err(|e| format!("what its tasks wrote cannot be kept: {e}"))
    }
}

fn too_long(output_name: &str, bytes_max: u64) -> String {
    let (max, most) = (words::bytes(bytes_max), words::bytes(OUTPUTS_BYTES_MAX));
    format!(
        "it wrote more than {max} to its {output_name}, and was ended: allow more with --max-output SIZE, up to {most}, or have it write less"
    )
}

fn too_much_in_all(bytes_max: u64) -> String {
    let max = words::bytes(bytes_max);
    let fix = if bytes_max < OUTPUTS_BYTES_MAX {
        let most = words::bytes(OUTPUTS_BYTES_MAX);
        format!("say with --max-output SIZE how much one may write, and together they may write up to {most}")
    } else {
        "make several jobs of them".to_owned()
    };
    format!("it and those that ran with it, in one lot, wrote more than {max} in all: {fix}")
}

fn in_words(error: &CallError, lot: &RunLot) -> String {
    match error {
        CallError::DeadlineExceeded => format!("it ran for longer than {} s", lot.task_time.as_secs_f64()),
        error => error.to_string(),
    }
}
