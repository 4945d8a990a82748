//! The driver's part in keeping spare copies: transfers, ledgers, and the queries of `drain --wait`.

use super::Cluster;
use super::event::HostEvent;
use crate::disk::Disk;
use orbweave_core::Node;
use orbweave_core::copies::drain::{Inquiry, KnownNode, Presence, Reply, Step, Verdict};
use orbweave_core::copies::{HeldKey, Ledger, SpareFetch};
use orbweave_core::cordon::Service;
use orbweave_core::interface::Input;
use orbweave_core::report::MemberReport;
use orbweave_model::{Hash, NodeId};
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The size of one entry of a ledger.
const LEDGER_ENTRY_BYTES: u64 = 500;

impl Cluster {
    /// Tells a node that has just started what its state directory holds besides the database.
    pub(super) fn report_files(&mut self, i: usize, has_admission_key: bool) {
        if has_admission_key {
            let key = HeldKey { file: "admission.key".to_owned(), fingerprint: 0, is_backed_up: false };
            self.pass_input(i, Input::Keys { keys: vec![key] });
        }
        if self.hosts[i].disk.ledger_entries.iter().any(|(ledger, _)| *ledger == Ledger::Tickets) {
            self.pass_input(i, Input::LedgerChanged { ledger: Ledger::Tickets });
        }
    }

    pub(super) fn fetch_spare(&mut self, i: usize, fetch: SpareFetch) {
        let reachable = |id: &NodeId| self.resolve_peer(i, id).filter(|peer| self.is_reachable(i, *peer));
        let (source, bytes) = match &fetch {
            SpareFetch::Blob { blob, .. } if self.hosts[i].stored_blobs.contains(&blob.hash) => (Some(i), 0),
            SpareFetch::Blob { blob, providers } => {
                let source =
                    providers.iter().filter_map(reachable).find(|peer| self.serves_blob(*peer, &blob.hash));
                (source, source.map_or(0, |_| blob.size))
            }
            SpareFetch::Ledger { source, .. } => (reachable(source), LEDGER_ENTRY_BYTES),
        };
        let sending = Duration::from_micros(
            bytes.saturating_mul(8_000_000) / self.faults.executor.downlink_bits_per_s.max(1),
        );
        let remote = source.filter(|source| *source != i);
        let round_trip = remote.map(|source| self.links.round_trip(self.time, i as u32, source as u32));
        let took = self.faults.executor.start.0 + sending + 2 * round_trip.unwrap_or_default();
        let source = source.map(|source| (source, self.hosts[source].life));
        self.schedule_host_event(i, took, HostEvent::SpareTransferEnded(Box::new(fetch), source));
    }

    /// Ends a transfer from `source`, which is a host and its incarnation.
    pub(super) fn finish_spare_transfer(
        &mut self,
        i: usize,
        fetch: SpareFetch,
        source: Option<(usize, u32)>,
    ) {
        let has_sent = |(source, life): &(usize, u32)| {
            *source == i
                || (self.hosts[*source].life == *life
                    && self.is_reachable(i, *source)
                    && !self.hosts[i].disk_full)
        };
        let source = source.filter(has_sent).map(|(source, _)| source);
        match (&fetch, source) {
            (_, None) => {}
            (SpareFetch::Blob { blob, .. }, Some(_)) => {
                if self.hosts[i].stored_blobs.insert(blob.hash) {
                    let holders = self.hosts.iter_mut().filter(|host| host.stored_blobs.contains(&blob.hash));
                    holders.for_each(|host| host.spare_copies_made += 1);
                }
            }
            (SpareFetch::Ledger { ledger, .. }, Some(source)) => {
                let theirs =
                    self.hosts[source].disk.ledger_entries.difference(&self.hosts[i].disk.ledger_entries);
                let added: Vec<Hash> =
                    theirs.filter(|(of, _)| of == ledger).map(|(_, entry)| *entry).collect();
                self.add_to_ledger(i, *ledger, added);
            }
        }
        self.send_input(i, Input::SpareFetched { fetch, is_stored: source.is_some() });
    }

    /// Adds entries to a host's ledger, as the creation of a ticket does.
    #[doc(hidden)]
    pub fn add_to_ledger(&mut self, i: usize, ledger: Ledger, entries: Vec<Hash>) {
        if !entries.is_empty() {
            self.hosts[i].disk.ledger_entries.extend(entries.into_iter().map(|entry| (ledger, entry)));
            self.send_input(i, Input::LedgerChanged { ledger });
        }
    }

    /// Returns the entries of a host's ledgers, and its blobs.
    #[doc(hidden)]
    pub fn files_of(&self, i: usize) -> (&BTreeSet<(Ledger, Hash)>, &BTreeSet<Hash>) {
        (&self.hosts[i].disk.ledger_entries, &self.hosts[i].stored_blobs)
    }

    /// Cuts a host's power, and wipes its disk.
    #[doc(hidden)]
    pub fn destroy(&mut self, i: usize) {
        self.kill(i);
        let host = &mut self.hosts[i];
        host.disk = Disk::default();
        host.stored_blobs.clear();
        host.partial_blobs.clear();
    }

    /// Returns the verdict of host `entry` on the drain of host `drained`. The queries take no simulated time.
    #[doc(hidden)]
    pub fn assess_drain(&self, entry: usize, drained: usize) -> Option<Verdict> {
        let (node, drained) = (self.hosts[entry].up()?, self.hosts[drained].id);
        let nodes = self.nodes_known_to(entry)?;
        let mut inquiry =
            Inquiry { drained, nodes, replies: BTreeMap::new(), secrets_at_risk: Some(Vec::new()) };
        let reply = |id: &NodeId| {
            let host = self.host_of(id).filter(|host| *host == entry || self.can_query(entry, *host))?;
            let (node, stored) = (self.hosts[host].up()?, &self.hosts[host].stored_blobs);
            let components = node.components().intersection(stored).copied().collect();
            Some(Reply::Report(node.drain_report(drained, components, Vec::new()).into()))
        };
        loop {
            match node.assess_drain(&inquiry) {
                Step::Query(nodes) => inquiry.replies.extend(
                    nodes
                        .iter()
                        .map(|queried| (queried.id, reply(&queried.id).unwrap_or(Reply::Unresponsive))),
                ),
                Step::CountSecrets => return None,
                Step::Done(verdict) => return Some(verdict),
            }
        }
    }

    /// Returns whether a query gets through. It needs no link, because gateways forward it.
    fn can_query(&self, from: usize, to: usize) -> bool {
        self.is_reachable(from, to) && self.is_reachable(to, from)
    }

    /// Lists the members of a host's zone, and those that a host of each other zone reports.
    fn nodes_known_to(&self, entry: usize) -> Option<Vec<KnownNode>> {
        let describe = |node: &Node, member: MemberReport| KnownNode {
            id: member.node,
            presence: match member.state {
                MemberState::Alive => Presence::Alive,
                MemberState::Suspect | MemberState::Dark { .. } | MemberState::Overdue => Presence::Unknown,
                MemberState::Left => Presence::Left,
                _ => Presence::Down,
            },
            can_take_data: node.service(member.node) == Service::Open && !member.info.is_scheduled(),
            name: member.name,
            zone: member.info.zone,
        };
        let mut reporters = BTreeMap::from([(&self.hosts[entry].options.zone, self.hosts[entry].up()?)]);
        for (_, host) in self.up().filter(|(i, _)| self.can_query(entry, *i)) {
            reporters.entry(&host.options.zone).or_insert(host.up()?);
        }
        let mut nodes: Vec<KnownNode> = reporters
            .values()
            .flat_map(|node| node.members().into_iter().map(|member| describe(node, member)))
            .collect();
        // The last report of a zone that is out of reach.
        let unreported =
            self.hosts.iter().filter(|host| host.life > 0 && !reporters.contains_key(&host.options.zone));
        nodes.extend(unreported.map(|host| KnownNode {
            id: host.id,
            name: host.name.clone(),
            zone: host.options.zone.clone(),
            presence: Presence::Down,
            can_take_data: self.hosts[entry].up().is_some_and(|node| node.service(host.id) == Service::Open),
        }));
        Some(nodes)
    }
}
