//! Dispatches a request to replicas, with retries, hedging and a deadline.
//!
//! `orbweave_scheduler::balance` chooses among replicas and sets the hedge delay, and [`RoutingState`] selects
//! fallback targets. This module drives the attempts.

use super::attempt::{self, AttemptCall, HttpCall, prepare_destination};
use super::body::{self, IngressBody};
use super::failure::CallFailure;
use super::mesh::Mesh;
use super::node_down::{NODE_DECLARED_DOWN_MESSAGE, wait_until_down};
use super::routing::{RoutingState, TriedTargets};
use super::table::RouteEntry;
use super::target::Target;
use super::traffic::{
    FAILED_NODE_AVOID_DURATION, HUNG_NODE_AVOID_DURATION, MISSING_REPLICA_AVOID_DURATION, TrafficCounter,
    TrafficEvent,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use http::Response;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::StreamKind;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until};

/// Maximum number of attempts per request, including the first.
pub const ATTEMPTS_MAX: u32 = 8;
/// Delay before retrying after every replica has failed. A route change ends the delay early.
const ALL_REPLICAS_FAILED_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A response together with the target and attempt that produced it.
pub struct Answer {
    /// The guest's response.
    pub response: Response<IngressBody>,
    /// The target that the request was sent to.
    pub target: Target,
    /// The number of the successful attempt, starting at 1.
    pub attempt: u32,
}

/// The error returned when no attempt produced a response.
#[derive(Debug)]
pub struct DispatchError {
    /// The failure of the last attempt.
    pub failure: CallFailure,
    /// The number of attempts made.
    pub attempt_count: u32,
}

impl DispatchError {
    /// If the error is a broken connection, appends a note to its message: the request may have been
    /// executed, so it was not retried.
    #[must_use]
    pub fn with_not_retried_note(mut self) -> Self {
        if let CallFailure::Broken { why, .. } = &mut self.failure {
            why.push_str("; the request was not retried, because it may already have been executed");
        }
        self
    }
}

/// Sends a request so that a guest runs it at most once. Tries another replica or relay only if the guest
/// certainly did not run and no part of the body was consumed. Fails if the node handling the request is
/// declared down, because the guest may have run. May take the headers out of `call`.
pub async fn send_at_most_once<M: Mesh>(
    mesh: &M,
    entry: &RouteEntry,
    call: &mut HttpCall,
    body: IngressBody,
    routing: RoutingState,
    deadline: Instant,
) -> Result<Answer, DispatchError> {
    let bodiless = hyper::body::Body::is_end_stream(&body);
    let is_only_target = entry.replicas.len() + entry.beyond.len() == 1;
    let mut body = Some(body);
    let mut tried = TriedTargets::default();
    let mut last_failure = CallFailure::NoReplica(call.workload.clone());
    for attempt in 1..=ATTEMPTS_MAX {
        let Some(target) = routing.choose_target(mesh, entry, &tried) else {
            return Err(DispatchError { failure: last_failure, attempt_count: attempt - 1 });
        };
        let node = target.node();
        let destination = prepare_destination(mesh, &call.workload, target, StreamKind::Http, deadline).await;
        let result = match destination {
            Err(failure) => Err(failure),
            Ok(destination) => {
                let body = body.take().unwrap_or_else(|| body::full(Bytes::new()));
                let call = if is_only_target { AttemptCall::Last(call) } else { AttemptCall::Shared(call) };
                let request = pin!(attempt::run(mesh, call, destination, target, body, deadline, false));
                tokio::select! {
                    biased;
                    result = request => result,
                    () = wait_until_down(mesh, node), if node != mesh.id() => {
                        Err(CallFailure::Broken { node, why: NODE_DECLARED_DOWN_MESSAGE.to_owned() })
                    }
                }
            }
        };
        let failure = match result {
            Ok(response) => return Ok(Answer { response, target, attempt }),
            Err(failure) => record_failure(mesh, &call.workload, target, failure),
        };
        if is_only_target || !(failure.untouched() && (bodiless || body.is_some())) {
            return Err(DispatchError { failure, attempt_count: attempt });
        }
        tried.insert(target);
        last_failure = failure;
    }
    Err(DispatchError { failure: last_failure, attempt_count: ATTEMPTS_MAX })
}

/// Sends an idempotent request until a replica responds completely or the deadline passes. Retries on another
/// target when a replica fails or its node is removed from the route table. If the first replica is slow,
/// sends one hedged request to another replica in this zone.
pub async fn send_with_retries<M: Mesh>(
    mesh: &M,
    call: Arc<HttpCall>,
    body: Bytes,
    time_limit: Duration,
    deadline: Instant,
) -> Result<Answer, DispatchError> {
    let mut state = RetryState::new(mesh, call, body, deadline);
    let mut changes = mesh.route_changes();
    changes.mark_unchanged();
    let mut watching = true;
    let hedge_delay = mesh.traffic().hedge_delay(&state.call.workload);
    let mut hedged = false;
    loop {
        let should_back_off = state.start_attempt_if_needed()?;
        let hedge_at = state.latest_attempt_start().unwrap_or_else(Instant::now) + hedge_delay;
        tokio::select! {
            biased;
            Some(landed) = state.attempt_futures.next() => {
                if let Some(answer) = state.handle_finished_attempt(landed)? {
                    return Ok(answer);
                }
            }
            () = sleep_until(deadline) => {
                return Err(state.deadline_error(time_limit));
            }
            () = sleep_until(hedge_at), if !hedged && state.has_attempt_on_routable_target() => {
                hedged = true;
                state.start_hedged_attempt();
            }
            changed = changes.changed(), if watching => {
                watching = changed.is_ok();
                state.mark_attempts_on_removed_nodes();
            }
            () = sleep(ALL_REPLICAS_FAILED_RETRY_DELAY), if should_back_off => {}
        }
    }
}

/// An attempt to send a request that has not finished yet.
struct ActiveAttempt {
    number: u32,
    target: Target,
    started_at: Instant,
    /// Whether the target was removed from the route table. A response from the target is still accepted, but
    /// the next attempt starts without waiting for it.
    is_removed_from_route_table: bool,
}

struct FinishedAttempt {
    number: u32,
    result: Result<Response<IngressBody>, CallFailure>,
    _hedge_permit: Option<OwnedSemaphorePermit>,
}

struct RetryState<'m, M: Mesh> {
    mesh: &'m M,
    call: Arc<HttpCall>,
    body: Bytes,
    deadline: Instant,
    attempt_futures: FuturesUnordered<BoxFuture<'static, FinishedAttempt>>,
    active_attempts: Vec<ActiveAttempt>,
    tried_targets: TriedTargets,
    attempt_count: u32,
    last_failure: CallFailure,
    /// A failure that another replica would not fix. Once it is set, no more attempts are started.
    fatal_failure: Option<CallFailure>,
    failed_node_and_reason: Option<(NodeId, String)>,
}

impl<'m, M: Mesh> RetryState<'m, M> {
    fn new(mesh: &'m M, call: Arc<HttpCall>, body: Bytes, deadline: Instant) -> Self {
        let last = CallFailure::NoReplica(call.workload.clone());
        Self {
            mesh,
            call,
            body,
            deadline,
            attempt_futures: FuturesUnordered::new(),
            active_attempts: Vec::new(),
            tried_targets: TriedTargets::default(),
            attempt_count: 0,
            last_failure: last,
            fatal_failure: None,
            failed_node_and_reason: None,
        }
    }

    fn has_attempt_on_routable_target(&self) -> bool {
        self.active_attempts.iter().any(|f| !f.is_removed_from_route_table)
    }

    fn latest_attempt_start(&self) -> Option<Instant> {
        self.active_attempts.iter().map(|f| f.started_at).max()
    }

    /// Starts a new attempt to send the request, unless one is in flight to a target that is still in the
    /// route table. Returns `true` if all targets have been tried and the caller should back off.
    fn start_attempt_if_needed(&mut self) -> Result<bool, DispatchError> {
        if self.has_attempt_on_routable_target() {
            return Ok(false);
        }
        if self.fatal_failure.is_some() || self.attempt_count >= ATTEMPTS_MAX {
            let failure = self.fatal_failure.as_ref().unwrap_or(&self.last_failure);
            return if self.active_attempts.is_empty() {
                Err(self.dispatch_error(failure.clone()))
            } else {
                Ok(false)
            };
        }
        let routes = self.mesh.routes();
        let Some(entry) = routes.workload(&self.call.workload) else {
            return Err(self.dispatch_error(CallFailure::NoSuchWorkload(self.call.workload.clone())));
        };
        if let Some(target) = RoutingState::LOCAL_ORIGIN.choose_target(self.mesh, entry, &self.tried_targets)
        {
            self.start_attempt(target, None);
            return Ok(false);
        }
        if self.attempt_count == 0 {
            return Err(self.dispatch_error(self.last_failure.clone()));
        }
        // All targets have been tried. After the delay, each can be tried again, except those with an attempt
        // still in flight.
        self.tried_targets = self.active_attempts.iter().map(|f| f.target).collect();
        Ok(true)
    }

    fn start_attempt(&mut self, target: Target, hedge: Option<OwnedSemaphorePermit>) {
        self.attempt_count += 1;
        self.tried_targets.insert(target);
        if let (Some((from, why)), None) = (self.failed_node_and_reason.take(), &hedge) {
            self.mesh.traffic().emit_event(TrafficEvent::Retried {
                workload: self.call.workload.clone(),
                from,
                to: target.node(),
                why,
            });
        }
        let attempt = self.attempt_count;
        self.active_attempts.push(ActiveAttempt {
            number: attempt,
            target,
            started_at: Instant::now(),
            is_removed_from_route_table: false,
        });
        let (mesh, call, body) = (self.mesh.clone(), self.call.clone(), self.body.clone());
        let deadline = self.deadline;
        self.attempt_futures.push(Box::pin(async move {
            let destination =
                prepare_destination(&mesh, &call.workload, target, StreamKind::Http, deadline).await;
            let result = match destination {
                Ok(destination) => {
                    let call = AttemptCall::Shared(&call);
                    attempt::run(&mesh, call, destination, target, body::full(body), deadline, true).await
                }
                Err(failure) => Err(failure),
            };
            FinishedAttempt { number: attempt, result, _hedge_permit: hedge }
        }));
    }

    /// Starts a second, concurrent attempt because the first is slow, if this zone has another replica. Other
    /// zones are not used, because slowness alone does not justify adding load to them.
    fn start_hedged_attempt(&mut self) {
        let traffic = self.mesh.traffic();
        let Ok(permit) = traffic.hedge_permits.clone().try_acquire_owned() else { return };
        let routes = self.mesh.routes();
        let entry = routes.workload(&self.call.workload);
        let another = entry.and_then(|entry| {
            RoutingState::LOCAL_ORIGIN.choose_replica(self.mesh, entry, &self.tried_targets)
        });
        if let Some(target) = another {
            traffic.increment_counter(TrafficCounter::HedgedRequest);
            self.start_attempt(target, Some(permit));
        }
    }

    /// Marks the attempts whose node was removed from the route table because it is down or draining.
    fn mark_attempts_on_removed_nodes(&mut self) {
        let routes = self.mesh.routes();
        let entry = routes.workload(&self.call.workload);
        for active in self.active_attempts.iter_mut().filter(|f| !f.is_removed_from_route_table) {
            if !entry.is_some_and(|entry| active.target.is_listed_in(entry)) {
                active.is_removed_from_route_table = true;
                self.failed_node_and_reason =
                    Some((active.target.node(), "the node was removed from the route table".to_owned()));
            }
        }
    }

    /// Handles a finished attempt. Returns its response, or records its failure.
    fn handle_finished_attempt(
        &mut self,
        finished: FinishedAttempt,
    ) -> Result<Option<Answer>, DispatchError> {
        let Some(i) = self.active_attempts.iter().position(|f| f.number == finished.number) else {
            return Ok(None);
        };
        let active = self.active_attempts.swap_remove(i);
        let failure = match finished.result {
            Ok(response) => {
                self.avoid_hung_nodes();
                if active.number > 1 {
                    self.mesh.traffic().increment_counter(TrafficCounter::Retry);
                }
                return Ok(Some(Answer { response, target: active.target, attempt: active.number }));
            }
            Err(failure) => record_failure(self.mesh, &self.call.workload, active.target, failure),
        };
        self.failed_node_and_reason = Some((active.target.node(), failure.to_string()));
        if !failure.worth_repeating() {
            self.fatal_failure = Some(failure.clone());
        }
        self.last_failure = failure;
        Ok(None)
    }

    /// Makes later requests avoid the nodes whose attempts have been pending for longer than the hedge delay.
    fn avoid_hung_nodes(&self) {
        let traffic = self.mesh.traffic();
        let hedge_delay = traffic.hedge_delay(&self.call.workload);
        for active in self.active_attempts.iter().filter(|f| f.started_at.elapsed() >= hedge_delay) {
            traffic.avoid_node(active.target.node(), HUNG_NODE_AVOID_DURATION);
        }
    }

    /// Returns the error for an expired deadline: a timeout if attempts are still in flight, and otherwise
    /// the last failure.
    fn deadline_error(&self, time_limit: Duration) -> DispatchError {
        if self.active_attempts.is_empty() {
            return self.dispatch_error(self.last_failure.clone());
        }
        self.avoid_hung_nodes();
        self.dispatch_error(CallFailure::DeadlineExceeded(time_limit))
    }

    fn dispatch_error(&self, failure: CallFailure) -> DispatchError {
        DispatchError { failure, attempt_count: self.attempt_count }
    }
}

/// Records a failure so that later requests can avoid the node, and returns the failure to report to the
/// caller.
pub fn record_failure<M: Mesh>(
    mesh: &M,
    workload: &WorkloadName,
    target: Target,
    failure: CallFailure,
) -> CallFailure {
    if matches!(failure, CallFailure::Trapped(_) | CallFailure::DeadlineExceeded(_)) {
        mesh.traffic().record_guest_failure(workload, target.node());
    }
    let avoid_for = match (&failure, target) {
        // The failure may be in the relay itself or in a node after it.
        (CallFailure::Broken { .. }, Target::Beyond { .. }) => Some(MISSING_REPLICA_AVOID_DURATION),
        (CallFailure::Unreachable { beyond: true, .. }, _) => Some(MISSING_REPLICA_AVOID_DURATION),
        (CallFailure::Unreachable { .. } | CallFailure::Broken { .. }, _) => Some(FAILED_NODE_AVOID_DURATION),
        (CallFailure::NotHere | CallFailure::NoCapacity(_), _) => Some(MISSING_REPLICA_AVOID_DURATION),
        _ => None,
    };
    if let Some(duration) = avoid_for {
        mesh.traffic().avoid_node(target.node(), duration);
    }
    target.add_relay_context_to_failure(failure)
}
