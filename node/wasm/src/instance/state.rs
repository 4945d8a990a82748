//! What belongs to one instance: its budget, its deadline, and the host's side of WASI.

use super::files::InstanceFiles;
use super::handover::Handover;
use super::outbound::{Granted, Outbound};
use super::quotas::{SwapBytes, Uploads};
use super::shared::Shared;
use super::sockets::{self, SocketFiles};
use crate::cpu::slice;
use crate::error::{CallError, shortened};
use crate::limit;
use crate::providers::{Opened, Providers};
use crate::stdio::log::{GuestOutput, LogStream};
use crate::stdio::output::Output;
use crate::stdio::streams::Streams;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use wasmtime::component::ResourceTable;
use wasmtime::{PoolConcurrencyLimitError, ResourceLimiter, Store, UpdateDeadline};
use wasmtime_wasi::{I32Exit, WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

/// Epoch steps that a guest runs before it yields: one to two milliseconds.
const SLICE_STEPS: u64 = 2;

/// The store's data. A call pays for each byte of it.
pub(crate) struct State {
    service: Arc<Shared>,
    deadline: Instant,
    budget: Budget,
    host: Option<Box<HostState>>,
}

/// The host's side of what a guest imports, made at its first use.
#[derive(Default)]
struct HostState {
    table: ResourceTable,
    sockets: SocketFiles,
    /// Made when it asks for its folders, where it has any.
    files: Option<Box<InstanceFiles>>,
    swaps: SwapBytes,
    opened: Opened,
    /// Made with the first object that it writes.
    uploads: Option<Arc<Uploads>>,
    // Most calls of a custom interface never ask for WASI.
    wasi: Option<Box<WasiCtx>>,
    /// What a program is given in the place of the service's log.
    streams: Option<Box<Streams>>,
    /// Its standard error, where it is a program.
    program_errors: Option<Output>,
    /// Of a call that is an HTTP request.
    handover: Option<Handover>,
    /// Of a call that handles a message: the message's id.
    message: Option<String>,
    /// For messages whose bodies the host reads.
    message_turns: Option<Arc<Semaphore>>,
    http: Option<WasiHttpCtx>,
    outbound: Outbound,
}

impl HostState {
    fn of(host: &mut Option<Box<HostState>>) -> &mut HostState {
        host.get_or_insert_with(|| {
            let mut host = Box::<HostState>::default();
            host.table.set_max_capacity(limit::RESOURCES_MAX);
            host
        })
    }
}

impl State {
    /// The instance is a program's run, and not a call.
    pub(crate) fn run_as(&mut self, streams: Streams) {
        let host = self.host();
        host.program_errors = Some(streams.stderr.clone());
        host.streams = Some(Box::new(streams));
    }

    pub(crate) fn program_errors(&self) -> Option<&Output> {
        self.host.as_ref()?.program_errors.as_ref()
    }

    pub(crate) fn outbound(&mut self) -> &mut Outbound {
        &mut self.host().outbound
    }

    /// The instance answers an HTTP request, and hands its response over so.
    pub(crate) fn hand_over(&mut self, handover: Handover) {
        self.host().handover = Some(handover);
    }

    pub(crate) fn handover(&self) -> Option<&Handover> {
        self.host.as_ref()?.handover.as_ref()
    }

    /// The instance handles the message with this id.
    pub(crate) fn handle_message(&mut self, id: String) {
        self.host().message = Some(id);
    }

    pub(crate) fn handled_message(&self) -> Option<&str> {
        self.host.as_ref()?.message.as_deref()
    }

    pub(crate) fn service(&self) -> &Shared {
        &self.service
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.service
    }

    /// Its resources, and what it has of files.
    pub(crate) fn files(&mut self) -> (&mut ResourceTable, &mut Option<Box<InstanceFiles>>) {
        let host = self.host();
        (&mut host.table, &mut host.files)
    }

    pub(crate) fn socket_files(&mut self) -> &mut SocketFiles {
        &mut self.host().sockets
    }

    pub(crate) fn providers(&mut self) -> (&mut Opened, &Providers) {
        (&mut HostState::of(&mut self.host).opened, &self.service.providers)
    }

    pub(crate) fn swaps(&mut self) -> &mut SwapBytes {
        &mut self.host().swaps
    }

    pub(crate) fn message_turns(&mut self) -> &mut Option<Arc<Semaphore>> {
        &mut self.host().message_turns
    }

    pub(crate) fn resources(&mut self) -> &mut ResourceTable {
        &mut self.host().table
    }

    /// What the call has left of its time, or of the time until its response is due.
    pub(crate) fn remaining(&self) -> Duration {
        let due = self.handover().and_then(Handover::due);
        due.unwrap_or(self.deadline).saturating_duration_since(Instant::now())
    }

    fn host(&mut self) -> &mut HostState {
        HostState::of(&mut self.host)
    }

    /// What its objects wait for that it writes.
    pub(crate) fn uploads(&mut self) -> &Arc<Uploads> {
        self.host().uploads.get_or_insert_default()
    }

    /// What the call has left of its time, its response's body included.
    pub(crate) fn remaining_in_all(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// A store for one call, which yields after each slice.
pub(crate) fn store(service: &Arc<Shared>, deadline: Instant) -> Store<State> {
    let mut store = store_for_a_slice(service, deadline);
    store.epoch_deadline_callback(|store| {
        if Instant::now() >= store.data().deadline {
            return Err(DeadlinePassed.into());
        }
        Ok(if slice::ends_slice() {
            UpdateDeadline::Yield(SLICE_STEPS)
        } else {
            UpdateDeadline::Continue(SLICE_STEPS)
        })
    });
    store
}

/// A store for a call that may take one slice: then it is interrupted.
pub(crate) fn store_for_a_slice(service: &Arc<Shared>, deadline: Instant) -> Store<State> {
    let limit = usize::try_from(service.limits.memory_bytes).unwrap_or(usize::MAX);
    let budget = Budget { limit, used: 0, denied: false };
    let state = State { service: Arc::clone(service), deadline, budget, host: None };
    let mut store = Store::new(service.engine(), state);
    store.limiter(|state| &mut state.budget);
    store.set_hostcall_fuel(limit::HOST_CALL_BYTES_MAX);
    if let Some(tasks) = store.concurrent_resource_table() {
        tasks.set_max_capacity(limit::TASKS_MAX);
    }
    store.set_epoch_deadline(SLICE_STEPS);
    store
}

/// The guest computed past its deadline.
#[derive(Debug, thiserror::Error)]
#[error("deadline passed")]
struct DeadlinePassed;

/// The guest answered a request with this error code, and not with a response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(pub String);

/// Says for the caller why a guest ended.
pub(crate) fn classify(state: &State, error: &wasmtime::Error) -> CallError {
    if error.is::<DeadlinePassed>() {
        return CallError::DeadlineExceeded;
    }
    if let Some(Refused(code)) = error.downcast_ref() {
        return CallError::Refused(code.clone());
    }
    if error.is::<PoolConcurrencyLimitError>() {
        return CallError::NoCapacity;
    }
    if state.budget.denied {
        return CallError::OutOfMemory { limit_bytes: state.service.limits.memory_bytes };
    }
    if let Some(I32Exit(status)) = error.downcast_ref() {
        return CallError::Trapped(format!("it called exit with status {status}"));
    }
    // The cause first: the context is a backtrace of many lines.
    let (cause, context) = (error.root_cause().to_string(), error.to_string());
    let text = if cause == context { cause } else { format!("{cause}; {context}") };
    CallError::Trapped(shortened(&text, limit::TRAP_TEXT_BYTES_MAX))
}

/// Counts linear memory over all memories of the instance.
struct Budget {
    limit: usize,
    used: usize,
    denied: bool,
}

impl ResourceLimiter for Budget {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let used = self.used.saturating_add(desired.saturating_sub(current));
        if used > self.limit {
            self.denied = true;
            return Ok(false);
        }
        self.used = used;
        Ok(true)
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        Ok(desired <= limit::TABLE_ELEMENTS_MAX)
    }
}

impl WasiView for State {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        let (service, host) = (&self.service, HostState::of(&mut self.host));
        let ctx = host.wasi.get_or_insert_with(|| {
            let mut wasi = WasiCtx::builder();
            wasi.envs(&service.env);
            match host.streams.take() {
                Some(streams) => {
                    let Streams { program, stdin, stdout, stderr } = *streams;
                    wasi.args(&program.args).envs(&program.env);
                    wasi.stdin(stdin).stdout(stdout).stderr(stderr);
                }
                None => {
                    wasi.stdout(GuestOutput::new(LogStream::Stdout, &service.logs))
                        .stderr(GuestOutput::new(LogStream::Stderr, &service.logs));
                }
            }
            // Sockets can be made; which addresses they reach is checked for each.
            wasi.max_random_size(limit::RANDOM_BYTES_MAX).allow_tcp(true).allow_udp(true);
            sockets::connect_only(&mut wasi, service.providers.network.as_ref(), &service.logs);
            // The names were looked up before it is asked: see there.
            wasi.allow_ip_name_lookup(true);
            Box::new(wasi.build())
        });
        WasiCtxView { ctx, table: &mut host.table }
    }
}

impl WasiHttpView for State {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        self.prepare_outbound();
        let host = self.host();
        let ctx = host.http.get_or_insert_with(|| {
            let mut http = WasiHttpCtx::new();
            http.set_field_size_limit(limit::HEADER_BYTES_MAX);
            http
        });
        WasiHttpCtxView { hooks: &mut host.outbound, table: &mut host.table, ctx }
    }
}

/// How long an answer may take. Whoever asks needs time to hear that there is none; and where
/// workloads ask one another in a circle, it ends by this.
pub(crate) fn patience(state: &State) -> Duration {
    state.remaining() * 3 / 4
}

impl State {
    /// Called before the guest is served by `wasi:http`.
    pub(crate) fn prepare_outbound(&mut self) {
        if self.service().providers.http.is_none() {
            return;
        }
        let left = patience(self);
        let service = self.service();
        let granted = service.providers.http.clone().map(|client| Granted {
            client,
            logs: Arc::clone(&service.logs),
            left,
        });
        self.outbound().granted = granted;
    }
}
