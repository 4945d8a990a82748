//! Lists, reads and retries the messages that were set aside on any reachable node, and serves such queries.
//!
//! A response is a [`Report`] in a body of small chunks, so that a slow link shows its progress. No query
//! deletes a message, because a node cannot check the rights of another node's user.

mod local;

use super::coverage;
use super::forward::{self, Target};
use super::zones::ZoneQueries;
use crate::inbox::ActorHandle;
use crate::peers::query::Request;
use futures::{StreamExt, stream};
use local::{COMMAND_TIMEOUT, LISTED_MAX, Report, SEARCH_TIME_MAX};
use orbweave_api::ApiError;
use orbweave_api::explanation::NodeRef;
use orbweave_api::finding::format_names;
use orbweave_api::message::{AsideContent, AsideList, AsideMessage, AsideOutcome};
use orbweave_api::zone_reports::Coverage;
use orbweave_api::zone_reports::describe_unsearched;
use orbweave_core::workload::WorkloadOptions;
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, WorkloadName, limit, wire};
use orbweave_net::SendStream;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

pub const LIST_QUERY: u8 = 27;
pub const READ_QUERY: u8 = 28;
pub const RETRY_QUERY: u8 = 29;

const CHUNK_BYTES: usize = 4 * 1024;
const RESPONSE_BYTES_MAX: usize = limit::LETTER_BYTES_MAX;
/// Maximum time without progress, in addition to the time that the other node may work.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_QUERIES_MAX: usize = 64;

/// The result of a search on all nodes.
#[derive(Default)]
struct Found {
    list: AsideList,
    /// The nodes that have a selected message.
    holders: Vec<Target>,
}

/// Lists a workload's messages on all reachable nodes.
pub async fn list(zones: &ZoneQueries, workload: &WorkloadName) -> AsideList {
    search(zones, workload, None).await.list
}

/// Returns the message whose ID starts with `prefix`.
pub async fn read(
    zones: &ZoneQueries,
    workload: &WorkloadName,
    prefix: &str,
) -> Result<AsideContent, ApiError> {
    let (id, found) = find_one(zones, workload, prefix).await?;
    let request = Request { message: Some(id.to_string()), ..Request::new(READ_QUERY, workload.clone()) };
    for (holder, message) in found.holders.iter().filter_map(|holder| {
        Some((holder, found.list.messages.iter().find(|message| message.node.id == holder.node)?))
    }) {
        if let Ok(Report { body: Some(body), .. }) = query(zones, holder, &request).await {
            return Ok(AsideContent {
                message: message.clone(),
                body_base64: data_encoding::BASE64.encode(&body),
            });
        }
    }
    Err(ApiError::unavailable(format!("{} did not send the message", names(&found.holders)))
        .fix("try again, or run the command on that node"))
}

/// Delivers the message whose ID starts with `prefix` again, or all messages.
pub async fn retry(
    zones: &ZoneQueries,
    workload: &WorkloadName,
    prefix: Option<&str>,
) -> Result<AsideOutcome, ApiError> {
    let (message, found) = select(zones, workload, prefix).await?;
    let mut outcome = AsideOutcome { missing: found.list.missing, ..AsideOutcome::default() };
    if message.is_some() {
        outcome.remaining = unsearched_copies(zones, workload, &outcome.missing).await;
    }
    let request = Request { message, ..Request::new(RETRY_QUERY, workload.clone()) };
    let mut responses = query_all(zones, found.holders, &request);
    while let Some((holder, response)) = responses.next().await {
        match response {
            Ok(report) => outcome.messages = outcome.messages.saturating_add(report.count),
            Err(why) => drop(outcome.remaining.insert(holder.name, why)),
        }
    }
    Ok(outcome)
}

/// Returns the `missing` nodes and zones, with a reason, if each may have set aside its own copy of a message.
async fn unsearched_copies(
    zones: &ZoneQueries,
    workload: &WorkloadName,
    missing: &[String],
) -> BTreeMap<String, String> {
    let name = workload.clone();
    let fans_out = zones.actor.query_node(move |node| {
        let options = WorkloadOptions::decode_lenient(&node.spec_of(&name).unwrap_or_default());
        options.topics.and_then(|topics| topics.delivery).is_some_and(|delivery| delivery.fans_out())
    });
    let missing = if fans_out.await == Some(false) { &[] } else { missing };
    missing.iter().map(|name| (name.clone(), "not searched, and may have a copy".to_owned())).collect()
}

/// Deletes the message whose ID starts with `prefix`, or all messages, on this node only.
pub async fn discard(
    zones: &ZoneQueries,
    workload: &WorkloadName,
    prefix: Option<&str>,
) -> Result<AsideOutcome, ApiError> {
    let (id, found) = select(zones, workload, prefix).await?;
    let (own, others): (Vec<_>, Vec<_>) =
        found.holders.into_iter().partition(|of| of.node == zones.actor.id());
    if own.is_empty() && !others.is_empty() {
        let (what, nodes) = (if id.is_some() { "message is" } else { "messages are" }, names(&others));
        return Err(ApiError::refused(format!(
            "the {what} on {nodes}, and a node discards only its own messages"
        ))
        .fix(format!("run the command on {nodes}")));
    }
    let report = local::settle(&zones.actor, workload, id.as_deref(), false).await.map_err(|why| {
        ApiError::unavailable(why).fix(format!("see what remains with `orbweave messages aside {workload}`"))
    })?;
    let remaining =
        others.into_iter().map(|other| (other.name, "a node discards only its own messages".to_owned()));
    Ok(AsideOutcome { messages: report.count, remaining: remaining.collect(), missing: found.list.missing })
}

/// Serves a member's query.
pub async fn serve(actor: &ActorHandle, request: &Request, send: &mut SendStream) -> io::Result<()> {
    let report = respond(actor, request)
        .await
        .unwrap_or_else(|why| Report { failure: Some(why), ..Report::default() });
    for chunk in wire::encode(&report).chunks(CHUNK_BYTES) {
        timeout(PROGRESS_TIMEOUT, frame::write_chunk(send, chunk)).await??;
    }
    timeout(PROGRESS_TIMEOUT, frame::close_body(send, true)).await?
}

async fn respond(actor: &ActorHandle, request: &Request) -> Result<Report, String> {
    let (workload, message) = (&request.workload, request.message.as_deref());
    match request.kind {
        RETRY_QUERY => local::settle(actor, workload, message, true).await,
        kind => local::search(actor, workload, message, kind == READ_QUERY).await,
    }
}

/// Finds one message and returns its full ID, or without a prefix finds all.
async fn select(
    zones: &ZoneQueries,
    workload: &WorkloadName,
    prefix: Option<&str>,
) -> Result<(Option<String>, Found), ApiError> {
    match prefix {
        Some(prefix) => {
            find_one(zones, workload, prefix).await.map(|(id, found)| (Some(id.to_string()), found))
        }
        None => Ok((None, search(zones, workload, None).await)),
    }
}

/// Finds the only message whose ID starts with `prefix`. Several replicas may have set it aside.
async fn find_one(
    zones: &ZoneQueries,
    workload: &WorkloadName,
    prefix: &str,
) -> Result<(Hash, Found), ApiError> {
    let see_list = format!("see `orbweave messages aside {workload}`");
    if !(1..=2 * size_of::<Hash>()).contains(&prefix.len())
        || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Err(ApiError::bad_request("a message's ID has 1 to 64 hexadecimal digits").fix(see_list));
    }
    let found = search(zones, workload, Some(prefix.to_ascii_lowercase())).await;
    let mut ids: BTreeSet<Hash> = found.list.messages.iter().map(|message| message.id).collect();
    match ids.pop_first() {
        Some(id) if ids.is_empty() => Ok((id, found)),
        Some(_) => Err(ApiError::bad_request(format!("the IDs of several messages start with {prefix}"))
            .fix("give more digits")),
        None => {
            let mut error = format!("found no message {prefix} that was set aside for {workload}");
            if found.list.cut {
                error += "; there are too many to search all";
            }
            if !found.list.missing.is_empty() {
                error += &format!("; {}", describe_unsearched(&found.list.missing));
            }
            Err(ApiError::not_found(error).fix(see_list))
        }
    }
}

async fn search(zones: &ZoneQueries, workload: &WorkloadName, prefix: Option<String>) -> Found {
    let (mut targets, unknown) = find_targets(zones, workload).await;
    let leaves = coverage::leaf_targets(zones, &Coverage::LeavesOf(workload.clone())).await;
    targets.extend(leaves.targets);
    let request = Request { message: prefix, ..Request::new(LIST_QUERY, workload.clone()) };
    let Found { mut list, mut holders } = Found::default();
    list.missing.extend(unknown.into_iter().map(|zone| zone.name));
    list.missing.extend(leaves.omitted_zones.into_iter().map(|zone| format!("zone {zone}")));
    list.missing.extend(leaves.is_partial.then(|| "other sites".to_owned()));
    let mut responses = query_all(zones, targets, &request);
    while let Some((target, response)) = responses.next().await {
        let Ok(report) = response else {
            list.missing.push(target.name);
            continue;
        };
        list.messages.extend(report.messages.into_iter().map(|summary| AsideMessage {
            id: summary.id,
            node: NodeRef { id: target.node, name: target.name.clone() },
            topic: summary.topic,
            publisher: summary.publisher,
            published_ms: summary.published_ms,
            bytes: summary.bytes,
            reason: summary.reason,
        }));
        list.total = list.total.saturating_add(report.count);
        list.cut |= report.is_cut || list.messages.len() > LISTED_MAX;
        list.messages.sort_by_key(|message| (message.published_ms, message.node.id));
        list.messages.truncate(LISTED_MAX);
        holders.extend((report.count > 0).then_some(target));
    }
    list.missing.sort();
    holders.sort_by(|a, b| a.name.cmp(&b.name));
    Found { list, holders }
}

/// Returns the nodes to query, and a gateway of each zone whose nodes are unknown. Messages stay behind when a
/// replica moves, so any node may have some. Nodes on scheduled links are queried only if they hold a replica.
async fn find_targets(zones: &ZoneQueries, workload: &WorkloadName) -> (Vec<Target>, Vec<Target>) {
    let name = workload.clone();
    let local = zones.actor.query_node(move |node| {
        let connected = node.alive().into_iter().filter(|id| !node.is_scheduled(*id));
        let nodes: BTreeSet<NodeId> = connected.chain(node.holders(&name)).chain([node.id()]).collect();
        nodes.into_iter().map(|id| Target::in_this_zone(node, id)).collect::<Vec<_>>()
    });
    let remote = forward::remote_targets(zones, |zone, node| {
        !node.scheduled
            || zone.instances.iter().any(|of| of.node == Some(node.id) && of.workload == *workload)
    });
    let (local, (remote, unknown)) = tokio::join!(local, remote);
    ([local.unwrap_or_default(), remote].concat(), unknown)
}

fn query_all<'a>(
    zones: &'a ZoneQueries,
    targets: Vec<Target>,
    request: &'a Request,
) -> stream::BoxStream<'a, (Target, Result<Report, String>)> {
    let queries = stream::iter(targets).map(move |target| async move {
        let response = query(zones, &target, request).await;
        (target, response)
    });
    queries.buffer_unordered(CONCURRENT_QUERIES_MAX).boxed()
}

async fn query(zones: &ZoneQueries, target: &Target, request: &Request) -> Result<Report, String> {
    if target.node == zones.actor.id() {
        return respond(&zones.actor, request).await;
    }
    let mut report = query_peer(zones, target, request)
        .await
        .map_err(|error| format!("the node did not respond: {error}"))?;
    report.failure.take().map_or(Ok(report), Err)
}

async fn query_peer(zones: &ZoneQueries, target: &Target, request: &Request) -> io::Result<Report> {
    let mut recv = timeout(PROGRESS_TIMEOUT, forward::send_request(zones, target, request)).await??;
    let work_time =
        SEARCH_TIME_MAX + if request.kind == RETRY_QUERY { COMMAND_TIMEOUT } else { Duration::ZERO };
    let mut length = [0; 4];
    timeout(work_time + PROGRESS_TIMEOUT, AsyncReadExt::read_exact(&mut recv, &mut length)).await??;
    // An earlier version refuses the query in this way. It sets no messages aside.
    if length == [u8::MAX; 4] {
        return Ok(Report::default());
    }
    let (mut response, mut bytes) = (AsyncReadExt::chain(&length[..], recv), Vec::new());
    for _ in 0..=RESPONSE_BYTES_MAX / CHUNK_BYTES {
        match timeout(PROGRESS_TIMEOUT, frame::read_chunk(&mut response)).await?? {
            Some(chunk) if chunk.len() <= CHUNK_BYTES => bytes.extend(chunk),
            Some(_) => break,
            None => {
                return wire::decode_open("a list of messages", &bytes, RESPONSE_BYTES_MAX)
                    .map_err(io::Error::other);
            }
        }
    }
    Err(io::Error::other("the response is too long"))
}

fn names(nodes: &[Target]) -> String {
    format_names(&nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_a_report_is_stable() {
        let (topic, reason, publisher) = ("t".to_owned(), "r".to_owned(), "p".parse().unwrap());
        let summary =
            local::Summary { id: Hash([0; 32]), topic, publisher, published_ms: 7, bytes: 1, reason };
        let report = Report {
            count: 2,
            messages: vec![summary],
            is_cut: true,
            body: Some(vec![9].into()),
            failure: Some("f".to_owned()),
        };
        let expected =
            format!("a500020181a6005820{}0161740261700307040105617202f5034109046166", "00".repeat(32));
        assert_eq!(data_encoding::HEXLOWER.encode(&wire::encode(&report)), expected);
    }
}
