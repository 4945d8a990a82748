//! Runs the commit protocol of SQLite databases on every host, on top of the nodes' stores, in scenarios whose
//! `[data]` table deploys the workload [`DATABASE_WORKLOAD`].

mod calls;
mod client;
mod history;

use super::Cluster;
use super::event::{HostEvent, StoreResult};
use crate::dice::Dice;
use crate::schedule::DATABASE_WORKLOAD;
use client::Client;
use history::History;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::register::{StoreOperation, StoreRequest};
use orbweave_model::WorkloadName;
use orbweave_model::uses::{MESH, StoreUse, Uses};
use orbweave_pages::{Limits, STORE_BYTES_MIN, Ticket};
use std::collections::BTreeMap;
use std::time::Duration;

/// An ordinary store, because its limit lets the protocol meet a full store, as with a voter that lacks memory.
const STORE_NAME: &str = "sqlite-default";
const RNG_STREAM: u64 = 6;
/// The space for the largest database, its head and one transaction.
const DATABASE_BYTES_MAX: u64 = 160 << 10;
const STORED_CHUNK_BYTES_MAX: u64 = 17 << 10;
/// All hosts are busy at the start of each period, so that they contend.
const BURST_PERIOD: Duration = Duration::from_secs(8);
const BURST_TIME: Duration = Duration::from_millis(300);
const QUIET_CALL_INTERVAL: Duration = Duration::from_secs(4);
/// Number of large commits that the clients share after the faults. Together they need a compaction.
const LATE_COMMITS: usize = 9;
const FROZEN_HOST_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The clients of the database on all hosts.
pub(crate) struct DatabaseClients {
    workload: WorkloadName,
    store_bytes_max: Option<u64>,
    burst_call_interval: Duration,
    clients_by_host: BTreeMap<usize, Client>,
    jobs_by_command: BTreeMap<u64, u64>,
    context: Context,
    /// After a violation the clients stop, because the history no longer means anything.
    is_broken: bool,
}

/// The state that all clients share.
struct Context {
    now: Duration,
    rng: Dice,
    limits: Limits,
    /// The rate of the clients' own faults, which are added to those of the hosts.
    fault_ppm: u32,
    is_healed: bool,
    /// The number of commits that each client must make after the faults.
    late_commits_min: u32,
    last_id: u64,
    history: History,
    /// The steps that the current client has requested, with their delays.
    steps: Vec<(Duration, DatabaseStep)>,
    counted: Vec<&'static str>,
}

/// A scheduled action of a host's database client.
#[derive(Debug)]
pub(crate) enum DatabaseStep {
    StartCall,
    Timer,
    /// A transaction has done its work, and commits.
    Finish(Ticket),
    /// The caller's deadline has passed.
    Abandon(Ticket),
    /// Passes the request of a job to the node, with a timeout.
    Send(u64, StoreOperation, Duration),
    Respond(u64, StoreResult),
}

impl Context {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn is_faulty(&mut self) -> bool {
        !self.is_healed && self.rng.chance(self.fault_ppm)
    }

    /// Returns a time that is as likely to be a few milliseconds as a few seconds.
    fn random_delay(&mut self) -> Duration {
        let ms_max = 1 << self.rng.below(13);
        self.rng.duration((Duration::ZERO, Duration::from_millis(ms_max)))
    }
}

impl DatabaseClients {
    fn new(workload: WorkloadName, mut rng: Dice) -> Self {
        let limits = Limits {
            log_bytes: rng.between(24, 96) << 10,
            step_chunks: rng.between(1, 3) as usize,
            blocking_time: Duration::from_secs(1),
            ..Limits::for_store(STORE_BYTES_MIN)
        };
        // Enough for the log and one step of compaction, but not for garbage or every import.
        let needed_bytes =
            DATABASE_BYTES_MAX + limits.log_bytes + limits.step_chunks as u64 * STORED_CHUNK_BYTES_MAX;
        Self {
            workload,
            store_bytes_max: rng.chance(500_000).then_some(needed_bytes),
            burst_call_interval: Duration::from_millis(rng.between(10, 60)),
            clients_by_host: BTreeMap::new(),
            jobs_by_command: BTreeMap::new(),
            context: Context {
                now: Duration::ZERO,
                fault_ppm: rng.pick(&[0, 3_000, 10_000, 30_000]).copied().unwrap_or(0),
                rng,
                limits,
                is_healed: false,
                late_commits_min: u32::MAX,
                last_id: 0,
                history: History::default(),
                steps: Vec::new(),
                counted: Vec::new(),
            },
            is_broken: false,
        }
    }

    /// Ends the clients' own faults. Each client then commits a few more transactions, and reads everything back.
    pub fn begin_audit(&mut self, host_count: usize) {
        self.context.late_commits_min = LATE_COMMITS.div_ceil(host_count.max(1)) as u32;
        self.context.is_healed = true;
    }

    fn time_to_next_call(&mut self) -> Duration {
        let Context { now, rng, .. } = &mut self.context;
        let phase = Duration::from_nanos((now.as_nanos() % BURST_PERIOD.as_nanos()) as u64);
        let in_burst = rng.exponential(self.burst_call_interval);
        if phase < BURST_TIME {
            return in_burst;
        }
        rng.exponential(QUIET_CALL_INTERVAL).min(BURST_PERIOD - phase + in_burst)
    }
}

impl Cluster {
    /// Adds the database to a workload that should have one. The first call starts the clients.
    pub(crate) fn declare_database(&mut self, workload: &WorkloadName, uses: &mut Uses) {
        if workload.as_str() != DATABASE_WORKLOAD {
            return;
        }
        if self.database_clients.is_none() {
            let clients = DatabaseClients::new(workload.clone(), self.rng.child(RNG_STREAM));
            self.database_clients = Some(Box::new(clients));
            (0..self.hosts.len()).for_each(|i| self.start_database_client(i));
        }
        let mut store = StoreUse::default();
        store.url = Some(MESH.to_owned());
        store.bytes_max = self.database_clients.as_ref().and_then(|all| all.store_bytes_max);
        uses.stores.insert(STORE_NAME.to_owned(), store);
    }

    pub(crate) fn start_database_client(&mut self, i: usize) {
        let Some(all) = self.database_clients.as_mut().filter(|_| self.hosts[i].node.is_some()) else {
            return;
        };
        all.clients_by_host.insert(i, Client::new(&mut all.context));
        self.schedule_database_step(i, Duration::ZERO, DatabaseStep::StartCall);
    }

    /// Returns the job that waits for a response of the store, if it is one of a database client.
    pub(crate) fn take_database_job(&mut self, id: CommandId) -> Option<u64> {
        self.database_clients.as_mut()?.jobs_by_command.remove(&id.0)
    }

    pub(crate) fn queue_database_response(&mut self, i: usize, job: u64, result: StoreResult) {
        let Some(all) = &mut self.database_clients else { return };
        let delay = if all.context.is_faulty() { all.context.random_delay() } else { Duration::ZERO };
        self.schedule_database_step(i, delay, DatabaseStep::Respond(job, result));
    }

    pub(crate) fn run_database_step(&mut self, i: usize, step: DatabaseStep) {
        if self.hosts[i].frozen {
            return self.schedule_database_step(i, FROZEN_HOST_RETRY_DELAY, step);
        }
        let (now, has_database) = (self.time(), self.has_database(i));
        let Some(all) = self.database_clients.as_mut().filter(|all| !all.is_broken) else { return };
        all.context.now = now;
        if matches!(step, DatabaseStep::StartCall) {
            let pause = all.time_to_next_call();
            all.context.steps.push((pause, DatabaseStep::StartCall));
        }
        let Some(client) = all.clients_by_host.get_mut(&i) else { return };
        let result = match step {
            DatabaseStep::Send(job, operation, within) => {
                self.last_command_id += 1;
                all.jobs_by_command.insert(self.last_command_id, job);
                let (workload, store) = (all.workload.clone(), STORE_NAME.to_owned());
                let request = Box::new(StoreRequest { workload, store, operation, within });
                return self.send_input(i, Input::Store { id: CommandId(self.last_command_id), request });
            }
            DatabaseStep::StartCall if !has_database => Ok(()),
            DatabaseStep::StartCall => client.start_call(&mut all.context),
            DatabaseStep::Timer => client.handle_timer(&mut all.context),
            DatabaseStep::Finish(ticket) => client.finish(&mut all.context, ticket),
            DatabaseStep::Abandon(ticket) => client.abandon(&mut all.context, ticket),
            DatabaseStep::Respond(job, result) => client.handle_response(&mut all.context, job, result),
        };
        all.is_broken = result.is_err();
        for name in all.context.counted.drain(..) {
            self.storage_clients.iter_mut().for_each(|data| data.increment_counter(name));
        }
        for (delay, step) in std::mem::take(&mut all.context.steps) {
            self.schedule_database_step(i, delay, step);
        }
        if let Err(breach) = result {
            self.report_violation(Some(i), breach.checker, breach.words);
        }
    }

    /// Checks that every host has committed and has read the whole database since the faults ended.
    pub(crate) fn check_database_progress(&self) -> Result<(), String> {
        let Some(all) = self.database_clients.as_ref().filter(|all| !all.is_broken) else { return Ok(()) };
        for (i, client) in all.clients_by_host.iter().filter(|(i, _)| self.has_database(**i)) {
            client.check_progress(&all.context).map_err(|why| format!("{} {why}", self.hosts[*i].name))?;
        }
        Ok(())
    }

    fn has_database(&self, i: usize) -> bool {
        let uses = self.database_clients.as_ref().and_then(|all| self.hosts[i].up()?.uses_of(&all.workload));
        uses.is_some_and(|uses| uses.stores.contains_key(STORE_NAME))
    }

    fn schedule_database_step(&mut self, i: usize, after: Duration, step: DatabaseStep) {
        self.schedule_host_event(i, after, HostEvent::DatabaseStep(Box::new(step)));
    }
}
