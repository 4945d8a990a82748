//! Serves other members' [queries](crate::peers::query) by passing each to the module for its subject.

use super::routes::backup;
use super::routes::drain::{self, DrainQueries};
use crate::clock::MeshClock;
use crate::diagnostics;
use crate::diagnostics::diagnosis::{self, LINK_LIST_BYTES_MAX};
use crate::journal::{self, EventLog, GuestLogBuffer};
use crate::peers::network::NetworkHandle;
use crate::peers::query::{QUERY_STEP_TIMEOUT, REQUEST_BYTES_MAX, Request};
use crate::peers::tickets::{JOIN_QUERY, OFFER_QUERY, TicketService};
use crate::peers::uplink;
use crate::queries::activity::{self, ACTIVITY_QUERY, ActivityQueries, HISTORY_QUERY};
use crate::queries::aside;
use crate::queries::database_copies::{self, COPY_QUERY};
use crate::queries::forward::{self, FORWARD_QUERY};
use crate::queries::jobs::{self, JobQueries};
use crate::queries::logs::stream_entries;
use crate::queries::replicas::{self, ReplicaQueries};
use crate::queries::zone_query::{self, QUEUES_QUERY, ZONE_QUERY};
use crate::queries::zones::{self, ZoneQueries};
use crate::queries::{ProviderQueries, migration, outages, plugins};
use crate::spares::{AUDIT_QUERY, SpareTransfers, TICKETS_QUERY};
use minicbor::Encode;
use orbweave_api::log::LogEntry;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_net::{RecvStream, SendStream};
use std::io;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum number of queries from other members that are served concurrently. There is no separate limit per
/// member.
const CONCURRENT_QUERIES_MAX: usize = 32;

static QUERY_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_QUERIES_MAX);
/// Readers that follow have their own limit, so that they cannot block other queries.
static FOLLOW_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_QUERIES_MAX);

/// The server that responds to queries from other mesh members. It holds a handle to each subsystem that can
/// be queried.
pub struct QueryServer {
    pub logs: Arc<GuestLogBuffer>,
    pub events: EventLog,
    pub clock: MeshClock,
    pub network: NetworkHandle,
    pub activity: ActivityQueries,
    pub jobs: JobQueries,
    pub replicas: ReplicaQueries,
    pub zones: ZoneQueries,
    pub providers: ProviderQueries,
    pub drain_queries: DrainQueries,
    pub spares: SpareTransfers,
}

/// Serves one query from a member.
pub async fn serve(
    handle: Arc<QueryServer>,
    tickets: Arc<TicketService>,
    peer: NodeId,
    mut send: SendStream,
    mut recv: RecvStream,
) {
    if let Err(e) = handle_request(&handle, &tickets, peer, &mut send, &mut recv).await {
        tracing::debug!("the query from node {} was aborted: {e}", peer.short());
        send.reset(0);
    }
}

async fn handle_request(
    handle: &QueryServer,
    tickets: &Arc<TicketService>,
    peer: NodeId,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> io::Result<()> {
    let request = frame::read_head("a query", recv, REQUEST_BYTES_MAX);
    let Request { kind: what, workload, follow, node, since_ms, message, copy_read } =
        timeout(QUERY_STEP_TIMEOUT, request).await??;
    if matches!(what, OFFER_QUERY | JOIN_QUERY) {
        return tickets.serve_query(peer, what, send, recv).await;
    }
    if what == uplink::USAGE_QUERY {
        let handles = (&*handle.network.state.uplink, &handle.network.actor, &handle.clock);
        return uplink::serve_usage_report(handles, peer, send, recv).await;
    }
    if matches!(what, AUDIT_QUERY | TICKETS_QUERY) {
        return handle.spares.serve(what, send, recv).await;
    }
    if let (FORWARD_QUERY, Some(target)) = (what, node) {
        return forward::serve(&handle.zones, target, send, recv).await;
    }
    if what == ZONE_QUERY {
        return zone_query::serve(&handle.zones, send, recv).await;
    }
    if what == QUEUES_QUERY {
        return zone_query::serve_queues(&handle.zones, send).await;
    }
    if let (COPY_QUERY, Some(read)) = (what, copy_read) {
        return database_copies::serve(&handle.drain_queries.databases, workload, read, send).await;
    }
    // Wait for a permit instead of refusing, because the requester interprets a refusal as an older version.
    if what == 10 {
        let _permit = timeout(QUERY_STEP_TIMEOUT, QUERY_PERMITS.acquire()).await?;
        return send_header_response(
            send,
            diagnosis::build_link_list(&handle.network).await,
            LINK_LIST_BYTES_MAX,
        )
        .await;
    }
    if let (11, Some(drained)) = (what, node) {
        let _permit = timeout(QUERY_STEP_TIMEOUT, QUERY_PERMITS.acquire()).await?;
        let report = drain::build_drain_report(&handle.drain_queries, drained)
            .await
            .ok_or_else(|| io::Error::other("this node is stopping"))?;
        return send_header_response(send, report, drain::DRAIN_REPORT_BYTES_MAX).await;
    }
    if matches!(what, aside::LIST_QUERY | aside::READ_QUERY | aside::RETRY_QUERY) {
        let _permit = timeout(QUERY_STEP_TIMEOUT, QUERY_PERMITS.acquire()).await?;
        return aside::serve(&handle.zones.actor, &Request { message, ..Request::new(what, workload) }, send)
            .await;
    }
    let permits = if follow { &FOLLOW_PERMITS } else { &QUERY_PERMITS };
    let Ok(_permit) = permits.try_acquire() else { return frame::close_body(send, false).await };
    match what {
        1 => {
            let (mut history, live) = handle.logs.subscribe(Some(&workload));
            history.retain(|entry| Some(entry.line.at_ms) >= since_ms);
            let notice =
                |guest_entry: &LogEntry, text| Some(journal::create_node_log_entry(&guest_entry.line, text));
            stream_entries(send, history, live, follow, |entry| entry.line.workload == workload, notice).await
        }
        2 => {
            let (mut history, live) = handle.events.subscribe_with_restored();
            history
                .retain(|event| event.workload.as_ref() == Some(&workload) && Some(event.at_ms) >= since_ms);
            stream_entries(
                send,
                history,
                live,
                follow,
                |event| event.workload.as_ref() == Some(&workload),
                |_, _| None,
            )
            .await
        }
        3 => jobs::send_reports(&handle.jobs, send, Some(&workload)).await,
        4 => jobs::send_reports(&handle.jobs, send, None).await,
        5 => {
            send_header_response(
                send,
                diagnostics::handle_probe(&handle.network.net, &handle.clock, peer).await,
                REQUEST_BYTES_MAX,
            )
            .await
        }
        6 => replicas::send_replica_report(&handle.replicas, send, &workload).await,
        7 | 8 => {
            send_header_response(
                send,
                zones::build_zone_query_response(&handle.zones, what == 8).await,
                zones::RESPONSE_BYTES_MAX,
            )
            .await
        }
        9 => {
            send_header_response(
                send,
                migration::local_migration_report(&handle.providers, &workload),
                migration::RESPONSE_BYTES_MAX,
            )
            .await
        }
        12 | 13 => {
            let failing = outages::local_outages(&handle.providers, (what == 12).then_some(&workload)).await;
            send_header_response(send, failing, outages::RESPONSE_BYTES_MAX).await
        }
        ACTIVITY_QUERY | HISTORY_QUERY => {
            let report = handle.activity.local_report(what == HISTORY_QUERY).await;
            send_header_response(send, report, activity::RESPONSE_BYTES_MAX).await
        }
        backup::SLOT_DATA_QUERY => backup::send_slot_data(&handle.spares.actor, send, workload).await,
        plugins::PLUGINS_QUERY => {
            let reports = plugins::local_reports(&handle.providers).await;
            send_header_response(send, reports, plugins::RESPONSE_BYTES_MAX).await
        }
        _ => frame::close_body(send, false).await,
    }
}

/// Sends a response that consists of a single header frame, with no body.
async fn send_header_response(
    send: &mut SendStream,
    head: impl Encode<()>,
    bytes_max: usize,
) -> io::Result<()> {
    let head =
        frame::head_bytes(&head, bytes_max).ok_or_else(|| io::Error::other("the response is too long"))?;
    timeout(QUERY_STEP_TIMEOUT, send.write_all(&head)).await??;
    send.finish()
}
