//! Connects voter selection and replacement to the rest of the node.

mod api;
mod members;

use crate::catalogue::Catalogue;
use crate::durability::VoterChangeRequest;
use crate::durability::roster::Roster;
use crate::exclusive::Exclusive;
use crate::interface::{Event, EventKind};
use crate::node::Node;
use crate::peer_message::PeerMessage;
use crate::voters::view::{LocalVoterState, PublishedVoterRecords};
use crate::voting::Votes;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::Store;
use orbweave_state::sync::WireVersion;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) use members::{VoterSelectionInputs, WorkloadVoterView, sources};

impl Node {
    /// Returns whether this node supports rosters, the records that coordinate a change of voters. Only such
    /// nodes take part in electing new voters and copying stores to them.
    pub(super) fn supports_rosters(&self) -> bool {
        self.wire_version == WireVersion::Current && !self.is_on_scheduled_links()
    }

    /// Advances voter replacement for every workload whose voter group has changed.
    pub(super) fn advance_changed_voter_groups(&mut self) {
        let touched = self.voter_manager.take_groups_to_review();
        if touched.is_empty() || !self.supports_rosters() {
            return;
        }
        for name in &touched {
            self.send_store_digest(name);
            self.advance_voter_replacement(name);
        }
        self.publish_draft_records();
        self.maintain_links_to_remote_voters();
    }

    /// Returns the current voter set of a workload's stores, if this node is an active voter in that set.
    fn own_voter_set(&self, name: &WorkloadName) -> Option<Exclusive> {
        self.store_voters(name).filter(|_| self.votes_on_stores(name)).cloned()
    }

    fn send_store_digest(&mut self, name: &WorkloadName) {
        let Some(set) = self.own_voter_set(name) else { return };
        let digest = self.registers.replica_digest(name);
        if self.voter_manager.check_data_drift(self.ctx.now.mono, name, digest) {
            let supports_digests = |voter: &&NodeId| {
                self.links.is_linked(**voter) && !self.nodes_without_roster_support.contains(voter)
            };
            let promise = self.registers.promise_far_ahead(&self.ctx, name);
            for voter in set.lenders().iter().filter(supports_digests) {
                let (contents, mark) = (Some(digest.content_checksum), self.ctx.durable_progress);
                let message = PeerMessage::StoreDigest(
                    name.clone(),
                    set.change(),
                    digest.checksum,
                    contents,
                    mark,
                    promise,
                );
                self.ctx.send_unreliably(*voter, message);
            }
        }
    }

    fn on_reported_promise(&mut self, name: &WorkloadName, voter: NodeId, time: u64) {
        if self.registers.on_reported_promise(&self.ctx, name, (voter, time)) {
            let text = format!(
                "{} reports a vote on the stores of {name} while a clock was ahead",
                self.name(voter)
            );
            self.ctx.emit_event(Event::new(EventKind::Clock, text).about(voter));
        }
    }

    fn advance_voter_replacement(&mut self, name: &WorkloadName) {
        let members = WorkloadVoterView::new(sources!(self), name);
        let Some(group) = members.voter_group() else {
            self.registers.copier().set_copy_plan(&self.ctx, name, None);
            return self.voter_manager.clear_group(name);
        };
        let set_aside_copy_counts = self.set_aside_copy_counts(name);
        let local = |registers: &crate::registers::Registers| LocalVoterState {
            own_node_info: &self.own_node_info,
            incarnation: self.identity_tracker.own_incarnation,
            copy_progress: registers.copy_progress(name),
            store_usage: group
                .stores_created_at
                .map(|since| registers.usage_by_store(name, since))
                .unwrap_or_default(),
            lost_object_count: registers.lost_object_count(name),
            data_id: self.catalogue.workloads().get(name).and_then(|desired| desired.data_id),
            set_aside_stores: registers.set_aside_usage(name),
            set_aside_copy_counts,
        };
        let was_replaced = self.voter_manager.is_replaced_as_voter(name);
        // A new plan resets the progress, so it comes first. The review may make this node a learner.
        self.registers.copier().set_copy_plan(
            &self.ctx,
            name,
            self.voter_manager.copy_plan(self.ctx.now.mono, &group),
        );
        self.voter_manager.review_group(&mut self.ctx, &group, local(&self.registers));
        self.registers.copier().set_copy_plan(
            &self.ctx,
            name,
            self.voter_manager.copy_plan(self.ctx.now.mono, &group),
        );
        // Lost peers are dialled in rotation, one per minute. A quorum must not wait behind retired machines.
        let voters = group.voters.lenders();
        for voter in voters.iter().filter(|_| voters.contains(&self.ctx.me) && !group.is_data_deleted) {
            self.links.prioritize_dial_of_voter(*voter);
        }
        let is_unneeded =
            group.is_data_deleted || (self.voter_manager.is_replaced_as_voter(name) && !was_replaced);
        if is_unneeded && self.registers.has_data(name) {
            self.registers.schedule_cleanup(&self.ctx);
        }
    }

    /// Maintains links to the voters in other zones on which this node depends, and probes those voters.
    pub(super) fn maintain_links_to_remote_voters(&mut self) {
        if !self.zones.is_multi_zone()
            && self.links.linked_remote_peers().next().is_none()
            && !self.links.has_pinned_peers()
        {
            return;
        }
        let (mut wanted, mut probed) = (BTreeSet::new(), BTreeSet::new());
        for (name, voters) in
            self.leases.voter_groups().filter(|(name, _)| self.leases.exclusive_voters(name).is_none())
        {
            let is_user =
                self.remote_voters.is_store_in_use(name) || self.replica_agent.held_slot_count(name) > 0;
            let holders = if is_user { self.set_aside_data_of(name) } else { Vec::new() };
            let holders = holders.into_iter().flat_map(|data| data.holders.into_keys());
            let used = voters.lenders().iter().copied().filter(|_| is_user).chain(holders);
            let needed = used.chain(self.voter_manager.group_peers(name)).map(|node| (node, true));
            // A mirror notices a silent voter by itself.
            let sources = voters
                .lenders()
                .iter()
                .filter(|_| self.mirrors.needs_home(name) && !self.is_on_scheduled_links());
            let sources: Vec<_> = sources.map(|node| (*node, false)).collect();
            for (node, is_probed) in needed.chain(sources) {
                let is_local = node == self.ctx.me || self.nodes.contains_key(&node);
                probed.extend(is_probed.then_some(node));
                if is_local || !self.may_dial(node) || wanted.contains(&node) {
                    continue;
                }
                let roster = roster_of(self.records.store(), name, node);
                let summary = self.zones.summary_of(node);
                let published = roster.iter().map(|roster| (&roster.zone, &roster.addresses));
                let mut places =
                    summary.map(|s| (&s.zone, &s.addresses)).into_iter().chain(published).peekable();
                if let Some((zone, _)) =
                    places.peek().copied().filter(|(zone, _)| **zone != self.own_node_info.zone)
                {
                    let addresses =
                        places.flat_map(|(_, all)| all).filter_map(|address| address.parse().ok());
                    self.links.pin_remote_voter(&self.ctx, node, zone, addresses.collect());
                    wanted.insert(node);
                }
            }
        }
        self.links.retain_pinned_peers(&wanted);
        for node in self.remote_voters.take_due_probes(self.ctx.now.mono, &(&wanted & &probed)) {
            if self.links.is_linked(node) {
                self.ctx.send_unreliably(node, PeerMessage::Ping(None));
            }
        }
        self.with_links(crate::links::Links::dial_unlinked_peers);
    }

    /// Handles a message about voters or their copies. Returns whether it affected anything other than shared stores.
    pub(crate) fn on_voter_message(&mut self, from: NodeId, message: PeerMessage) -> bool {
        // A node on scheduled links has no rosters, but is sent records.
        let is_understood = match message {
            PeerMessage::SignedRecord(_) => self.wire_version == WireVersion::Current,
            _ => self.supports_rosters(),
        };
        if !is_understood {
            return false;
        }
        self.remote_voters.on_message_received(self.ctx.now.mono, from);
        match message {
            PeerMessage::Copy(workload, session, message) => self.with_registers(|registers, ctx, view| {
                registers.handle_copy_message(ctx, view, (from, workload, session), message);
            }),
            PeerMessage::SignedRecord(bytes) if self.is_unknown_secret_in_leaf(&bytes) => {}
            PeerMessage::SignedRecord(bytes) => {
                self.ingest_records(vec![bytes.into()], self.record_source(from));
                return true;
            }
            PeerMessage::Ping(should_relay) => self.respond_to_probe(from, should_relay == Some(true)),
            PeerMessage::Pong(responder, count) => return self.on_probe_response(from, responder, count),
            PeerMessage::StoreDigest(name, change, sum, contents, mark, promise) => {
                mark.into_iter().for_each(|mark| self.progress.on_peer_mark(from, mark));
                if let Some(set) = self.own_voter_set(&name).filter(|set| set.change() == change) {
                    let own = self.registers.replica_digest(&name);
                    // Earlier releases send no checksum of the contents.
                    let content_difference =
                        contents.map_or(0, |theirs| theirs.wrapping_sub(own.content_checksum));
                    let digests = (sum.wrapping_add(content_difference), own);
                    self.voter_manager.on_digest(self.ctx.now.mono, &name, (from, set.lenders()), digests);
                    if let Some(time) = promise.filter(|_| set.lenders().contains(&from)) {
                        self.on_reported_promise(&name, from, time);
                    }
                }
            }
            PeerMessage::Progress(mark) => self.progress.on_peer_mark(from, mark),
            PeerMessage::SeenProgress(marks) => return self.on_own_progress_marks(&marks),
            PeerMessage::DiskStatus(is_writable) => {
                self.remote_voters.on_disk_status(self.ctx.now.mono, from, is_writable)
            }
            _ => {}
        }
        false
    }

    /// Sends a record about a change of voters directly to the other voters, because writes may be paused
    /// until they have it. The record is either this node's new roster, or the vote record in which it stops
    /// voting in its current voter set.
    pub(super) fn push_record_to_voters(&mut self, record: &Record) {
        let RecordId { kind, key, .. } = record.id();
        if ![RecordKind::ROSTER, RecordKind::VOTE].contains(kind) || !self.supports_rosters() {
            return;
        }
        let Ok(name) = key.parse::<WorkloadName>() else { return };
        let is_changing = self.leases.effective_voters_of(&name).is_some_and(|voters| voters.next.is_some());
        let mut peers: BTreeSet<NodeId> = self.voter_manager.group_peers(&name).collect();
        // A roster names its author's process, but only a mark reveals a rollback within that process.
        let is_election = |roster: Arc<Roster>| roster.election.is_some();
        let has_votes = *kind == RecordKind::VOTE || record.read(Roster::decode).is_ok_and(is_election);
        if let Some(mark) = self.ctx.durable_progress.filter(|_| has_votes) {
            for peer in peers.iter().filter(|peer| self.links.is_linked(**peer)) {
                self.ctx.send_unreliably(*peer, PeerMessage::Progress(mark));
            }
        }
        if *kind == RecordKind::VOTE {
            peers.retain(|peer| is_changing && self.nodes.contains_key(peer));
        } else if let Ok(roster) = record.read(Roster::decode) {
            peers.extend(roster.proposed_voters.iter().flat_map(|invitation| &invitation.voters));
        }
        for peer in peers.into_iter().filter(|peer| self.links.is_linked(*peer)) {
            self.ctx.send_unreliably(peer, PeerMessage::SignedRecord(record.bytes().to_vec().into()));
        }
    }

    /// Sends this node's roster to a node whose request was addressed to an outdated voter set, so that it
    /// learns the current voters.
    pub(super) fn send_roster_to_client(&mut self, client: NodeId, name: &WorkloadName) {
        let id = RecordId { kind: RecordKind::ROSTER, key: name.to_string(), author: self.ctx.me.into() };
        if let Some(record) = self.records.store().get(&id)
            && self.remote_voters.may_send_roster(self.ctx.now.mono, client, name)
        {
            self.ctx.send_unreliably(client, PeerMessage::SignedRecord(record.bytes().to_vec().into()));
        }
    }

    /// Uses a received roster to detect that its author's disk was lost or restored from a backup. This is
    /// needed across zones, where node records are not replicated.
    ///
    /// If a peer's roster conflicts with a stored roster from another incarnation, the stored roster is sent
    /// back to the peer. A roster authored by this node is checked against the incarnations on its disk.
    pub(super) fn check_roster_incarnation(&mut self, record: &Record) {
        let incarnation_of = |record: &Record| record.read(Roster::decode).ok()?.incarnation;
        let (author, Some((incarnation, generation))) =
            (NodeId::from(record.id().author), incarnation_of(record))
        else {
            return;
        };
        if author == self.ctx.me {
            if Some(incarnation) != self.identity_tracker.own_incarnation
                && self.identity_tracker.record_incarnation(Some(incarnation), generation)
            {
                self.on_state_lost();
            }
        } else if let Some(known) = self.records.store().get(record.id())
            && incarnation_of(known)
                .is_some_and(|(other, before)| other != incarnation && before >= generation)
            && !self.nodes.contains_key(&author)
        {
            self.ctx.send_unreliably(author, PeerMessage::SignedRecord(known.bytes().to_vec().into()));
        }
    }

    /// Delays this node's voting, to give peers in other zones time to report that it has lost its disk.
    /// Applies when the first link to another zone comes up while no member of this zone is linked.
    pub(super) fn delay_voting_for_state_loss_check(&mut self) {
        let me = self.ctx.me;
        let is_remote = |node: &NodeId| *node != me && !self.nodes.contains_key(node);
        let mut own = self.leases.voter_groups().map(|(_, voters)| voters).filter(|voters| voters.names(&me));
        let may_be_voter =
            self.catalogue.workloads().is_empty() || own.any(|voters| voters.all().iter().any(is_remote));
        drop(own);
        if self.remote_voters.record_cross_zone_link()
            && may_be_voter
            && self.links.linked_local_peers().next().is_none()
        {
            self.leases.restart_loss_detection(self.ctx.now.mono);
        }
    }

    /// Takes over a roster (voter change record) that this node published before its current process started.
    pub(super) fn adopt_roster_from_peer(&mut self, record: &Record) {
        if let (Ok(name), Ok(roster)) = (record.id().key.parse(), Roster::decode(record.body())) {
            let roster = if is_about_other_data(&self.catalogue, &name, roster.data_id) {
                roster.restarted()
            } else {
                roster
            };
            self.voter_manager.merge_own_roster(&name, roster);
        }
    }

    /// Restores this node's own rosters from its disk.
    pub(super) fn restore_rosters(&mut self) {
        let own =
            self.records.store().of_kind(RecordKind::ROSTER).filter(|r| r.id().author == self.ctx.me.into());
        for record in own {
            if let (Ok(name), Ok(roster)) = (record.id().key.parse(), Roster::decode(record.body())) {
                self.voter_manager.merge_own_roster(&name, roster);
            }
        }
    }
}

fn roster_of(store: &Store, name: &WorkloadName, node: NodeId) -> Option<Arc<Roster>> {
    let id = RecordId { kind: RecordKind::ROSTER, key: name.to_string(), author: node.into() };
    store.get(&id)?.read(Roster::decode).ok()
}

/// Returns whether a roster or vote record is about data that other data of the same workload has replaced.
fn is_about_other_data(catalogue: &Catalogue, name: &WorkloadName, data_id: Option<Wall>) -> bool {
    let current = || catalogue.workloads().get(name)?.data_id;
    data_id.is_some_and(|id| current().is_some_and(|current| current != id))
}

/// Returns the rosters and vote records about a workload's current data.
///
/// Vote records stay in their zone and expire with their author's node record, so if `is_shared_stores` is
/// set, a node's roster substitutes for its missing vote record. That is not possible for exclusive work,
/// because rosters contain no lease grants.
pub(super) fn voter_records(
    (store, catalogue): (&Store, &Catalogue),
    name: &WorkloadName,
    is_shared_stores: bool,
) -> PublishedVoterRecords {
    let read = |record: &Record| Some((record.id().author.into(), record.read(Roster::decode).ok()?));
    let rosters = store.rivals(RecordKind::ROSTER, name.as_str()).filter_map(read).collect();
    let read = |record: &Record| Some((record.id().author.into(), Votes::decode(record.body()).ok()?));
    let is_current = |record: &&Record| {
        !is_about_other_data(catalogue, name, crate::voting::VoteExtensions::of_body(record.body()).data_id)
    };
    let votes = store.rivals(RecordKind::VOTE, name.as_str()).filter(is_current).filter_map(read).collect();
    let mut seen = PublishedVoterRecords { rosters, votes };
    seen.rosters.retain(|_, roster| !is_about_other_data(catalogue, name, roster.data_id));
    for (node, roster) in seen.rosters.iter().filter(|_| is_shared_stores) {
        let seals = roster.sealed_for_successors.clone().map(|seal| vec![seal]);
        if seen.votes.iter().all(|(voter, _)| voter != node) {
            seen.votes
                .push((*node, Votes { votes: Vec::new(), change: Some(roster.joined_voter_set), seals }));
        }
    }
    seen
}

/// Returns the newest request from any operator to change a workload's voters.
fn latest_operator_voter_request(store: &Store, name: &WorkloadName) -> Option<VoterChangeRequest> {
    let read = |record: &Record| Some((VoterChangeRequest::decode(record.body()).ok()?, record.hlc()));
    let orders = store.rivals(RecordKind::VOTER_CHANGE_REQUEST, name.as_str()).filter_map(read);
    orders.max_by_key(|(_, hlc)| *hlc).map(|(order, _)| order)
}
