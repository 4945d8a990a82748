//! Per-instance state: the memory budget, the deadline, and the host side of WASI.

mod reuse;

pub(crate) use reuse::{begin_reusable_call, end_reusable_call};

use super::files::InstanceFiles;
use super::handover::PendingResponse;
use super::leftovers::Leftover;
use super::memory::CallMemory;
use super::outbound::{OutboundHttpAccess, OutboundHttpHooks};
use super::quotas::{CompareAndSwapMemoryUsage, UploadBudget};
use super::shared::ServiceState;
use super::sockets::SocketPermits;
use super::sql::SqlState;
use crate::cpu::slice;
use crate::error::CallError;
use crate::limit;
use crate::providers::{OpenedStoresAndContainers, Providers};
use crate::stdio::log::{GuestOutput, LogStream};
use crate::stdio::output::Output;
use crate::stdio::streams::ProgramStreams;
use crate::trace::TraceContext;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use wasmtime::component::ResourceTable;
use wasmtime::{PoolConcurrencyLimitError, ResourceLimiter, Store, UpdateDeadline};
use wasmtime_wasi::{I32Exit, WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

/// Length of a guest's time slice in epoch ticks, which is one to two milliseconds with fast ticks.
const TIME_SLICE_EPOCH_TICKS: u64 = 2;
/// The time that takes the place of a deadline when a program that runs as a service streams an object.
const PROGRAM_STREAM_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The state of one instance, held in its wasmtime store. It is created for every call, so it must stay
/// small.
pub(crate) struct InstanceState {
    service: Arc<ServiceState>,
    call_deadline: Instant,
    memory_budget: MemoryBudget,
    host_state: Option<Box<HostState>>,
}

/// Host-side state of a guest's imports, created on first use.
#[derive(Default)]
struct HostState {
    resource_table: ResourceTable,
    socket_permits: SocketPermits,
    /// The instance's mounted directories and file streams. Created when the guest first requests its
    /// directories, if it has any.
    files: Option<Box<InstanceFiles>>,
    compare_and_swap_memory: CompareAndSwapMemoryUsage,
    opened_stores_and_containers: OpenedStoresAndContainers,
    /// The limits shared by the instance's object uploads. Created when the guest writes its first object.
    upload_budget: Option<Arc<UploadBudget>>,
    /// Created when the guest first uses a database.
    sql: Option<Box<SqlState>>,
    // Created on first use, because most calls of a custom interface never use WASI.
    wasi_ctx: Option<Box<WasiCtx>>,
    /// A program's standard streams, which replace the service's log.
    program_streams: Option<Box<ProgramStreams>>,
    /// The arguments of a program that runs as a service.
    program_arguments: Vec<String>,
    /// The standard error stream, if the guest is a program.
    program_stderr: Option<Output>,
    /// The state that buffers a response body until the guest sets the response. `None` unless the call
    /// handles an HTTP request.
    pending_response: Option<PendingResponse>,
    /// The message, if the call handles one.
    message: Option<MessageIdentity>,
    /// A semaphore that limits how many message bodies the host buffers concurrently.
    message_buffer_permits: Option<Arc<Semaphore>>,
    http_ctx: Option<WasiHttpCtx>,
    outbound_http: OutboundHttpHooks,
    /// Standard output and standard error, if they go to the service's log.
    log_outputs: Option<[GuestOutput; 2]>,
    obstacle_to_reuse: Option<Leftover>,
    /// The context of the call, followed by the spans that the guest has open. Empty until it starts one.
    open_spans: Vec<Option<TraceContext>>,
}

impl HostState {
    fn get_or_init(host: &mut Option<Box<HostState>>) -> &mut HostState {
        host.get_or_insert_with(|| {
            let mut host = Box::<HostState>::default();
            host.resource_table.set_max_capacity(limit::RESOURCES_MAX);
            host
        })
    }
}

impl InstanceState {
    /// Configures the instance to run as a program with the given streams.
    pub(crate) fn set_program_streams(&mut self, streams: ProgramStreams) {
        self.memory_budget.is_exempt = true;
        let host = self.host_state();
        host.program_stderr = Some(streams.stderr.clone());
        host.program_streams = Some(Box::new(streams));
    }

    /// Sets the arguments of a program whose output goes to the service's log.
    pub(crate) fn set_program_arguments(&mut self, arguments: Vec<String>) {
        self.host_state().program_arguments = arguments;
    }

    pub(crate) fn program_stderr(&self) -> Option<&Output> {
        self.host_state.as_ref()?.program_stderr.as_ref()
    }

    pub(crate) fn outbound_http(&mut self) -> &mut OutboundHttpHooks {
        &mut self.host_state().outbound_http
    }

    /// Configures the instance to handle an HTTP request. `handover` buffers the response body until the
    /// guest sets the response.
    pub(crate) fn set_pending_response(&mut self, handover: PendingResponse) {
        self.host_state().pending_response = Some(handover);
    }

    pub(crate) fn pending_response(&self) -> Option<&PendingResponse> {
        self.host_state.as_ref()?.pending_response.as_ref()
    }

    /// Sets the message that the instance handles.
    pub(crate) fn set_current_message(&mut self, message: MessageIdentity) {
        self.host_state().message = Some(message);
    }

    pub(crate) fn current_message(&self) -> Option<&MessageIdentity> {
        self.host_state.as_ref()?.message.as_ref()
    }

    pub(crate) fn open_spans(&mut self) -> &mut Vec<Option<TraceContext>> {
        &mut self.host_state().open_spans
    }

    pub(crate) fn service(&self) -> &ServiceState {
        &self.service
    }

    pub(crate) fn service_arc(&self) -> &Arc<ServiceState> {
        &self.service
    }

    /// Returns the instance's resource table and file state.
    pub(crate) fn table_and_files(&mut self) -> (&mut ResourceTable, &mut Option<Box<InstanceFiles>>) {
        let host = self.host_state();
        (&mut host.resource_table, &mut host.files)
    }

    pub(crate) fn socket_permits(&mut self) -> &mut SocketPermits {
        &mut self.host_state().socket_permits
    }

    pub(crate) fn opened_storage_and_providers(&mut self) -> (&mut OpenedStoresAndContainers, &Providers) {
        (
            &mut HostState::get_or_init(&mut self.host_state).opened_stores_and_containers,
            &self.service.providers,
        )
    }

    pub(crate) fn compare_and_swap_memory(&mut self) -> &mut CompareAndSwapMemoryUsage {
        &mut self.host_state().compare_and_swap_memory
    }

    pub(crate) fn sql(&mut self) -> &mut SqlState {
        self.host_state().sql.get_or_insert_default()
    }

    pub(crate) fn message_buffer_permits(&mut self) -> &mut Option<Arc<Semaphore>> {
        &mut self.host_state().message_buffer_permits
    }

    pub(crate) fn resource_table(&mut self) -> &mut ResourceTable {
        &mut self.host_state().resource_table
    }

    /// Returns the time until the response is due or, if no response is pending, until the call's deadline.
    pub(crate) fn time_until_next_deadline(&self) -> Duration {
        let due = self.pending_response().and_then(PendingResponse::response_deadline);
        due.unwrap_or(self.call_deadline).saturating_duration_since(Instant::now())
    }

    fn host_state(&mut self) -> &mut HostState {
        HostState::get_or_init(&mut self.host_state)
    }

    /// Returns the state shared by the instance's object uploads.
    pub(crate) fn upload_budget(&mut self) -> &Arc<UploadBudget> {
        self.host_state().upload_budget.get_or_insert_default()
    }

    /// Returns the time until the deadline of the whole call, which includes streaming the response body.
    pub(crate) fn time_until_call_deadline(&self) -> Duration {
        let limit = self.service.limits.call_time.max(PROGRAM_STREAM_TIMEOUT);
        self.call_deadline.saturating_duration_since(Instant::now()).min(limit)
    }
}

/// Creates a wasmtime store for one call. The guest yields after each CPU time slice.
pub(crate) fn new_wasmtime_store(service: &Arc<ServiceState>, deadline: Instant) -> Store<InstanceState> {
    let mut store = new_single_slice_store(service, deadline);
    store.epoch_deadline_callback(|store| {
        if Instant::now() >= store.data().call_deadline {
            return Err(DeadlinePassedError.into());
        }
        Ok(if slice::should_yield() {
            UpdateDeadline::Yield(TIME_SLICE_EPOCH_TICKS)
        } else {
            UpdateDeadline::Continue(TIME_SLICE_EPOCH_TICKS)
        })
    });
    store
}

/// Creates a wasmtime store for one call. The guest is interrupted after one CPU time slice.
pub(crate) fn new_single_slice_store(service: &Arc<ServiceState>, deadline: Instant) -> Store<InstanceState> {
    let limit = usize::try_from(service.limits.memory_bytes).unwrap_or(usize::MAX);
    let budget = MemoryBudget { limit_bytes: limit, ..MemoryBudget::default() };
    let state = InstanceState {
        service: Arc::clone(service),
        call_deadline: deadline,
        memory_budget: budget,
        host_state: None,
    };
    let mut store = Store::new(service.engine(), state);
    store.limiter(|state| state);
    store.set_hostcall_fuel(limit::HOST_CALL_BYTES_MAX);
    if let Some(tasks) = store.concurrent_resource_table() {
        tasks.set_max_capacity(limit::TASKS_MAX);
    }
    store.set_epoch_deadline(TIME_SLICE_EPOCH_TICKS);
    store
}

/// The values by which a handler recognises a repeated or missing message.
pub(crate) struct MessageIdentity {
    pub id: String,
    /// The stream, and the number within the stream and topic.
    pub sequence: Option<(u64, u64)>,
}

/// Error for a guest that ran past its deadline.
#[derive(Debug, thiserror::Error)]
#[error("the call's deadline passed")]
struct DeadlinePassedError;

/// The error code that a guest returned instead of a response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct GuestHttpErrorCode(pub String);

/// Converts the error that terminated a guest into a `CallError` for the caller.
pub(crate) fn classify_error(state: &InstanceState, error: &wasmtime::Error) -> CallError {
    if error.is::<DeadlinePassedError>() {
        return CallError::DeadlineExceeded;
    }
    if let Some(GuestHttpErrorCode(code)) = error.downcast_ref() {
        return CallError::Refused(code.clone());
    }
    if error.is::<PoolConcurrencyLimitError>() {
        // Idle instances with several memories can exhaust a small pool although permits are left.
        state.service.runtime_resources.instance_pools.evict_all();
        return CallError::NoCapacity;
    }
    if state.memory_budget.was_memory_growth_denied {
        return CallError::OutOfMemory { limit_bytes: state.service.limits.memory_bytes };
    }
    if state.memory_budget.was_node_memory_exhausted {
        return CallError::node_out_of_memory();
    }
    if let Some(I32Exit(status)) = error.downcast_ref() {
        return CallError::Trapped(format!("the guest called exit with status {status}"));
    }
    CallError::from_trap(error)
}

/// Limits the total linear memory of an instance, across all of its memories.
#[derive(Default)]
struct MemoryBudget {
    limit_bytes: usize,
    used_bytes: usize,
    used_bytes_after_first_call: Option<usize>,
    was_memory_growth_denied: bool,
    was_node_memory_exhausted: bool,
    /// Whether the node's limit does not apply: placement has reserved memory for each task of a job.
    is_exempt: bool,
    call: Option<Arc<CallMemory>>,
}

impl Drop for InstanceState {
    fn drop(&mut self) {
        let (service, used_bytes) = (&self.service, self.memory_budget.used_bytes);
        service.providers.usage.free(used_bytes);
        service.memory.free(used_bytes as u64);
    }
}

impl ResourceLimiter for InstanceState {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let budget = &mut self.memory_budget;
        let used = budget.used_bytes.saturating_add(desired.saturating_sub(current));
        if used > budget.limit_bytes {
            budget.was_memory_growth_denied = true;
            return Ok(false);
        }
        let growth = (used - budget.used_bytes) as u64;
        let is_allowed = budget.is_exempt
            || budget.call.as_ref().is_some_and(|call| call.was_promised(used as u64))
            || self.service.memory.may_grow(growth);
        if is_allowed {
            self.service.memory.allocate(growth);
        }
        budget.call.iter().for_each(|call| call.record_size(used as u64));
        if !is_allowed {
            budget.was_node_memory_exhausted = true;
            return Ok(false);
        }
        super::pool::evict_if_memory_is_exceeded(&self.service.runtime_resources);
        self.service.providers.usage.allocate(used - budget.used_bytes);
        budget.used_bytes = used;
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

impl WasiView for InstanceState {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        let (service, host) = (&self.service, HostState::get_or_init(&mut self.host_state));
        let ctx = host.wasi_ctx.get_or_insert_with(|| {
            let mut wasi = WasiCtx::builder();
            wasi.envs(&service.env).args(&host.program_arguments);
            match host.program_streams.take() {
                Some(streams) => {
                    let ProgramStreams { program, stdin, stdout, stderr } = *streams;
                    wasi.args(&program.args).envs(&program.env);
                    wasi.stdin(stdin).stdout(stdout).stderr(stderr);
                }
                None => {
                    let outputs = [LogStream::Stdout, LogStream::Stderr];
                    let outputs = outputs.map(|stream| GuestOutput::new(stream, &service.logs));
                    let [stdout, stderr] = host.log_outputs.insert(outputs).clone();
                    wasi.stdout(stdout).stderr(stderr);
                }
            }
            wasi.max_random_size(limit::RANDOM_BYTES_MAX);
            // wasmtime only sees names that are already resolved: see `host::sockets::lookup`.
            wasi.allow_ip_name_lookup(true);
            Box::new(wasi.build())
        });
        WasiCtxView { ctx, table: &mut host.resource_table }
    }
}

impl WasiHttpView for InstanceState {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        self.refresh_outbound_http_access();
        self.http_types()
    }
}

impl InstanceState {
    pub(super) fn set_call_memory(&mut self, call: Arc<CallMemory>, is_exempt: bool) {
        // A component without a memory must yield a sample too.
        call.record_size(self.memory_bytes().max(1));
        (self.memory_budget.call, self.memory_budget.is_exempt) = (Some(call), is_exempt);
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_budget.used_bytes as u64
    }

    /// Returns the view for the functions of `wasi:http` that send no request, without reading the clock.
    pub(crate) fn http_types(&mut self) -> WasiHttpCtxView<'_> {
        let host = self.host_state();
        let ctx = host.http_ctx.get_or_insert_with(|| {
            let mut http = WasiHttpCtx::new();
            http.set_field_size_limit(limit::HEADER_BYTES_MAX);
            http
        });
        WasiHttpCtxView { hooks: &mut host.outbound_http, table: &mut host.resource_table, ctx }
    }
}

/// Returns the timeout for a guest's outgoing call: three quarters of its remaining time. This leaves the
/// guest time to handle a timeout, and terminates cycles of calls between workloads.
pub(crate) fn outbound_timeout(state: &InstanceState) -> Duration {
    // A program that runs as a service has no deadline of its own.
    state.time_until_next_deadline().min(state.service.limits.call_time) * 3 / 4
}

impl InstanceState {
    /// Refreshes the HTTP client and the maximum timeout for the guest's outgoing requests. Called before
    /// each `wasi:http` host function that may send one.
    pub(crate) fn refresh_outbound_http_access(&mut self) {
        if self.service().providers.http.is_none() {
            return;
        }
        let left = outbound_timeout(self);
        if let Some(access) = &mut self.outbound_http().http_access {
            access.timeout_max = left;
            return;
        }
        let service = self.service();
        let granted = service.providers.http.clone().map(|client| OutboundHttpAccess {
            client,
            logs: Arc::clone(&service.logs),
            timeout_max: left,
            call_time: service.limits.call_time,
        });
        self.outbound_http().http_access = granted;
    }
}
