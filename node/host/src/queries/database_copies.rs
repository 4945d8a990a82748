//! Finds and reads the whole copies of a mirrored database that other nodes keep.
//!
//! The node with the newest mirror need not have the newest copy, because a mirror can stop within a transaction.

use super::forward::{self, Target};
use super::zones::ZoneQueries;
use crate::peers::query::{CopyRead, QUERY_STEP_TIMEOUT, Request};
use futures::{StreamExt, stream};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_data::Databases;
use orbweave_ingress::frame;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_net::SendStream;
use orbweave_sqlite::protocol::{HEAD_KEY, Head, PAGE_BYTES};
use orbweave_sqlite::{Reply, Store, StoreError};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub const COPY_QUERY: u8 = 32;
const KEYS_PER_QUERY_MAX: usize = 16;
/// Each value has less than 512 KiB.
const RESPONSE_BYTES_MAX: usize = (KEYS_PER_QUERY_MAX + 1) * (512 << 10);
const CONCURRENT_QUERIES_MAX: usize = 32;
static RESPONSE_PERMITS: Semaphore = Semaphore::const_new(8);

/// The response of a node that has a whole copy.
#[derive(Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct CopyValues {
    #[n(0)]
    recovery_count: u64,
    #[n(1)]
    as_of: Wall,
    #[n(2)]
    values: Vec<Option<ByteVec>>,
}

/// The version of a copy. The newest is the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// A recovery takes the revision back.
    recovery_count: u64,
    revision: u64,
    /// Of equal versions, this node's needs no transfer.
    is_local: bool,
    /// The time up to which it is known to have all transactions. It may have later ones.
    pub as_of: Wall,
    pub file_bytes: u64,
}

/// A node's whole copy of a database. As a [`Store`] it is read-only.
#[derive(Clone)]
pub struct RemoteCopy {
    zones: ZoneQueries,
    pub holder: Target,
    workload: WorkloadName,
    name: String,
    data_id: Wall,
}

/// The result of [`find_newest`].
#[derive(Default)]
pub struct Search {
    /// `None` if no other node's copy is newer than this node's.
    pub newest: Option<(RemoteCopy, Version)>,
    /// The names of the nodes with a mirror that did not respond.
    pub unreached: Vec<String>,
}

/// Compares the copies of the data that this node reads as its mirror: those of all nodes, or `only` one.
pub async fn find_newest(
    (zones, databases): (&ZoneQueries, &Databases),
    (workload, name): (&WorkloadName, &str),
    only: Option<NodeId>,
) -> Search {
    let Some((data_id, mut targets)) = find_targets(zones, workload).await else { return Search::default() };
    targets.retain(|id, _| only.is_none_or(|only| only == *id));
    let query = async |(holder, has_mirror): (Target, bool)| {
        let is_local = holder.node == zones.actor.id();
        let (workload, name) = (workload.clone(), name.to_owned());
        let copy = RemoteCopy { zones: zones.clone(), holder, workload, name, data_id };
        let read = copy.read_of(vec![HEAD_KEY.to_owned()]);
        let response = match is_local {
            true => read_here(databases, copy.workload.clone(), read).await,
            false => timeout(QUERY_STEP_TIMEOUT, copy.query(read)).await.map_err(io::Error::from).flatten(),
        };
        (copy, has_mirror, response.map(|head| Version::of(&head?, is_local)))
    };
    let queries: Vec<_> = targets.into_values().map(query).collect();
    let responses: Vec<_> = stream::iter(queries).buffer_unordered(CONCURRENT_QUERIES_MAX).collect().await;
    let (mut copies, mut unreached) = (Vec::new(), Vec::new());
    for (copy, has_mirror, response) in responses {
        match response {
            Ok(version) => copies.extend(version.map(|version| (copy, version))),
            Err(_) => unreached.extend(has_mirror.then_some(copy.holder.name)),
        }
    }
    unreached.sort();
    Search { newest: select_newest(copies), unreached }
}

/// Returns the newest copy, unless it is this node's. It has all the transactions of its predecessors.
fn select_newest<T>(mut copies: Vec<(T, Version)>) -> Option<(T, Version)> {
    copies.sort_by_key(|(_, version)| *version);
    let (copy, newest) = copies.pop().filter(|(_, version)| !version.is_local)?;
    let earlier = copies.iter().filter(|(_, of)| of.recovery_count == newest.recovery_count);
    Some((copy, Version { as_of: earlier.map(|(_, of)| of.as_of).fold(newest.as_of, Wall::max), ..newest }))
}

/// Returns the ID of the data, and the nodes to query, each with whether it has a mirror. A copy can outlive its
/// mirror, so these include the other nodes of their hubs.
async fn find_targets(
    zones: &ZoneQueries,
    workload: &WorkloadName,
) -> Option<(Wall, BTreeMap<NodeId, (Target, bool)>)> {
    let workload = workload.clone();
    let known = zones.actor.query_node(move |node| {
        let (data_id, _) = node.mirror_location(&workload)?;
        let mirrors = node.mirror_reports().into_iter();
        let holders =
            mirrors.filter(|of| of.workload == workload && of.data_id == data_id).map(|of| Target {
                node: of.node,
                name: of.node_name,
                remote_zone: Some(of.zone).filter(|zone| zone != node.zone()),
            });
        let nearby = node.alive().into_iter().filter(|id| !node.is_scheduled(*id)).chain([node.id()]);
        let nearby: Vec<_> = nearby.map(|id| Target::in_this_zone(node, id)).collect();
        Some((data_id, holders.collect::<Vec<_>>(), nearby))
    });
    let (data_id, holders, nearby) = known.await??;
    let has_mirror = |zone: &String| holders.iter().any(|holder| holder.remote_zone.as_ref() == Some(zone));
    let (remote, _) =
        forward::remote_targets(zones, |zone, node| has_mirror(&zone.zone) && !node.scheduled).await;
    let others = nearby.into_iter().chain(remote).map(|target| (target.node, (target, false)));
    Some((data_id, others.chain(holders.into_iter().map(|target| (target.node, (target, true)))).collect()))
}

/// Sends a member values of this node's copy. Like a store, it is readable by all members.
pub async fn serve(
    databases: &Databases,
    workload: WorkloadName,
    read: CopyRead,
    send: &mut SendStream,
) -> io::Result<()> {
    let _permit = timeout(QUERY_STEP_TIMEOUT, RESPONSE_PERMITS.acquire()).await?;
    let head = frame::head_bytes(&read_here(databases, workload, read).await?, RESPONSE_BYTES_MAX);
    let head = head.ok_or_else(|| io::Error::other("the response is too long"))?;
    send.write_unless_stalled(head.into(), QUERY_STEP_TIMEOUT).await.map_err(io::Error::other)?;
    send.finish()
}

async fn read_here(
    databases: &Databases,
    workload: WorkloadName,
    mut read: CopyRead,
) -> io::Result<Option<CopyValues>> {
    let Some(copy) = databases.mirror_copy(workload, read.name, read.data_id) else { return Ok(None) };
    read.keys.truncate(KEYS_PER_QUERY_MAX);
    let values = copy.follower.get(read.keys, QUERY_STEP_TIMEOUT).await.map_err(io::Error::other)?;
    Ok(Some(CopyValues {
        recovery_count: copy.recovery_count,
        as_of: copy.as_of.unwrap_or(copy.data_id),
        values: values.into_iter().map(|value| value.map(ByteVec::from)).collect(),
    }))
}

impl Version {
    fn of(response: &CopyValues, is_local: bool) -> Option<Self> {
        let CopyValues { recovery_count, as_of, ref values } = *response;
        let head = Head::from_value(Some(values.first()?.as_ref()?.as_slice())).ok()?;
        let file_bytes = u64::from(head.page_count) * PAGE_BYTES as u64;
        Some(Self { recovery_count, revision: head.revision, is_local, as_of, file_bytes })
    }
}

impl RemoteCopy {
    fn read_of(&self, keys: Vec<String>) -> CopyRead {
        CopyRead { name: self.name.clone(), data_id: self.data_id, keys }
    }

    async fn query(&self, read: CopyRead) -> io::Result<Option<CopyValues>> {
        let request = Request { copy_read: Some(read), ..Request::new(COPY_QUERY, self.workload.clone()) };
        let mut recv = forward::send_request(&self.zones, &self.holder, &request).await?;
        frame::read_sole_head("a part of a database", &mut recv, RESPONSE_BYTES_MAX).await
    }

    async fn read(&self, keys: Vec<String>) -> io::Result<Vec<Option<Vec<u8>>>> {
        let mut values = Vec::new();
        for batch in keys.chunks(KEYS_PER_QUERY_MAX) {
            let response = self.query(self.read_of(batch.to_vec())).await?;
            let response = response.filter(|response| response.values.len() == batch.len());
            let response = response.ok_or_else(|| io::Error::other("it no longer has one"))?;
            values.extend(response.values.into_iter().map(|value| value.map(Vec::from)));
        }
        Ok(values)
    }
}

impl Store for RemoteCopy {
    fn get(&self, keys: Vec<String>, within: Duration) -> Reply<Vec<Option<Vec<u8>>>> {
        let copy = self.clone();
        Box::pin(async move {
            timeout(within, copy.read(keys)).await.map_err(io::Error::from).flatten().map_err(|error| {
                StoreError::NotApplied(format!("cannot read the copy on {}: {error}", copy.holder.name))
            })
        })
    }

    fn set(&self, _: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Reply<()> {
        refuse()
    }

    fn swap(&self, _: String, _: Option<Vec<u8>>, _: Vec<u8>, _: Duration) -> Reply<bool> {
        refuse()
    }

    fn list(&self, _: Option<String>, _: Duration) -> Reply<(Vec<String>, Option<String>)> {
        refuse()
    }
}

fn refuse<T: Send + 'static>() -> Reply<T> {
    Box::pin(std::future::ready(Err(StoreError::NotApplied("a copy can only be read".to_owned()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_copy_has_the_highest_revision_since_the_last_recovery() {
        let select = |versions: &[(u64, u64, u64)]| {
            let copies = versions.iter().enumerate().map(|(index, &(recovery_count, revision, as_of))| {
                let (is_local, as_of) = (index == 0, Wall(as_of));
                (index, Version { recovery_count, revision, is_local, as_of, file_bytes: 0 })
            });
            select_newest(copies.collect()).map(|(index, version)| (index, version.as_of.0))
        };
        assert_eq!(select(&[(0, 5, 30), (0, 7, 20), (0, 6, 25)]), Some((1, 30)));
        assert_eq!(select(&[(0, 9, 50), (1, 2, 40), (0, 10, 20)]), Some((1, 40)));
        assert_eq!(select(&[(0, 5, 10), (0, 5, 20)]), None);
        assert_eq!(select(&[(1, 2, 30), (0, 9, 20)]), None);
    }

    #[test]
    fn the_encoding_is_stable() {
        let read = CopyRead { name: "a".to_owned(), data_id: Wall(1), keys: vec![HEAD_KEY.to_owned()] };
        let request = Request { copy_read: Some(read), ..Request::new(COPY_QUERY, "w".parse().unwrap()) };
        let values =
            CopyValues { recovery_count: 2, as_of: Wall(3), values: vec![None, Some(vec![4].into())] };
        let all = (request, Some(values), None::<CopyValues>);
        let bytes = orbweave_golden::pinned!("database-copy-query", &orbweave_model::wire::encode(&all));
        assert_eq!(minicbor::decode(&bytes).ok(), Some(all));
    }
}
