//! This node as a gateway: one of the few that link to the gateways of other zones, and
//! publish what this zone is.
//!
//! All gateways of all zones are members of a membership of their own, so that the loss of
//! a zone is seen as quickly, and doubted as carefully, as the loss of a node.

use super::rooms::rooms;
use super::slots::{Taken, Vacant};
use super::view::View;
use super::zone::{GATEWAYS, ZoneState};
use super::{Gateway, Zones};
use crate::context::Context;
use crate::io::Output;
use crate::message::Message;
use crate::protocol::support::with_support;
use crate::summary::{NAMED_MAX, Office, Summary};
use minicbor::bytes::ByteVec;
use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName};
use orbweave_state::membership::{self, MemberState, Membership, MembershipConfig, Timing};
use orbweave_state::record::RecordKind;
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A zone of which no gateway was heard for so long is lost: time for its members to see
/// that its gateways died, and for others of them to take their place.
pub const ZONE_GRACE: Duration = Duration::from_secs(10);
/// A new leader is known everywhere after this: the one before it no longer counts.
const HANDOVER: Duration = Duration::from_secs(5);
/// A gateway that refutes its death adds one to its generation, and one that takes office anew the
/// milliseconds since: more than this is a new office.
const NEW_OFFICE: u64 = 100;
/// A gateway that was never heard is as good as down after this.
const UNHEARD: Duration = Duration::from_secs(30);
/// A leader has met the gateways of other zones within this.
const MEETING: Duration = Duration::from_secs(30);
/// Between taking office and leading, so that others know its summary before its allotments.
const INTRODUCTION: Duration = Duration::from_secs(1);
/// Between two summaries, at least: where the gateway itself changed; and where members or room did.
const PUBLISH_AGAIN: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(30)];
/// A summary is published anew after this, which is a third of its life.
const REFRESH: Duration = Duration::from_secs(15 * 60);

/// The state of a gateway.
pub(super) struct Gate {
    since: Mono,
    generation: u64,
    /// The gateways of all zones.
    pub membership: Membership,
    pub leads: bool,
    /// Its last summary, and when that was published.
    published: Option<(Summary, Mono)>,
    /// Whether others may hold another summary by this node's key.
    is_contradicted: bool,
    /// Workloads of which they may hold another allotment by it.
    pub contradicted: BTreeSet<WorkloadName>,
    /// When it looked last at where there is room.
    looked: Mono,
    /// Since when gateways are down.
    down: BTreeMap<NodeId, Mono>,
    /// Gateways of zones that were lost when it took office: they are so until they are heard.
    lost: BTreeSet<NodeId>,
    /// Since when leaders of this zone are not alive in it.
    missing: BTreeMap<NodeId, Mono>,
    /// Leaders of other zones that count no more.
    gone: BTreeSet<NodeId>,
    /// Leaders of other parts of this zone.
    pub apart: BTreeSet<NodeId>,
    /// The slots that this zone holds, while this node leads.
    pub taken: BTreeMap<WorkloadName, Vec<(SlotRange, Taken)>>,
    /// Slots that no zone holds.
    pub vacant: BTreeMap<WorkloadName, Vec<(SlotRange, Vacant)>>,
    /// Workloads that found no place in this zone a moment ago.
    pub no_place: BTreeMap<WorkloadName, Mono>,
    /// When the last allotment of a workload was published.
    pub published_at: BTreeMap<WorkloadName, Mono>,
    /// Workloads to be looked at, and when.
    pub stale: BTreeSet<WorkloadName>,
    pub next_look: Mono,
}

impl Gate {
    /// Its last summary as a leader, as all others know it.
    pub fn published(&self) -> Option<&Summary> {
        self.published.as_ref().map(|(summary, _)| summary).filter(|summary| summary.office == Office::Leader)
    }
}

impl Zones {
    /// When a gateway has something to do.
    pub fn due(&self) -> Option<Mono> {
        let gate = self.gate.as_ref()?;
        let look = (gate.leads && !gate.stale.is_empty()).then_some(gate.next_look);
        [gate.membership.next_timeout(), look].into_iter().flatten().min()
    }

    pub fn handle_timeout(&mut self, now: Mono) {
        if let Some(gate) = &mut self.gate {
            gate.membership.handle_timeout(now);
        }
    }

    /// Takes office or leaves it, as is due. Whether it took it.
    pub fn review_office(&mut self, ctx: &mut Context, view: &View<'_>) -> bool {
        let wanted =
            self.many && view.may_be_gateway && (self.ranks.contains(&ctx.me) || self.is_finder(ctx, view));
        match &self.gate {
            None if wanted => {
                self.take_office(ctx, view);
                true
            }
            Some(gate) if !wanted && !gate.leads => {
                self.leave_office(ctx, view);
                false
            }
            _ => false,
        }
    }

    /// Whether this node found another zone before its own has gateways that know of it: it
    /// stands in for them until they had the time to meet.
    fn is_finder(&self, ctx: &Context, view: &View<'_>) -> bool {
        let now = ctx.now.mono;
        let own = |gateway: &&Gateway| gateway.summary.zone == view.info.zone;
        let mut leaders = self.gateways.values().filter(own).filter_map(|g| g.leads_since);
        if leaders.any(|since| since + MEETING <= now) || !view.others.has_remote_link() {
            return false;
        }
        let others = self.gateways.iter().filter(|(node, g)| **node != ctx.me && own(g));
        let others = others.filter(|(_, gateway)| gateway.is_in_office()).count();
        // Of many that find one at once, few should.
        let turn = Duration::from_millis(u64::from(ctx.me.as_bytes()[0]) * 10);
        self.gate.is_some() || (others < GATEWAYS && self.many_since + turn <= now)
    }

    fn take_office(&mut self, ctx: &mut Context, view: &View<'_>) {
        let now = ctx.now.mono;
        self.changes.dials = true;
        let generation = ctx.wall().0;
        let mut seed = [0; 32];
        ctx.rng.fill_bytes(&mut seed);
        let timing = self.timing.clone();
        let membership = Membership::new(MembershipConfig { me: ctx.me, generation, seed, timing }, now);
        self.gate = Some(Gate {
            since: now,
            generation,
            membership,
            leads: false,
            published: None,
            is_contradicted: false,
            contradicted: BTreeSet::new(),
            looked: now,
            down: BTreeMap::new(),
            lost: self.gateways_of_lost_zones(&view.info.zone),
            missing: BTreeMap::new(),
            gone: BTreeSet::new(),
            apart: BTreeSet::new(),
            taken: BTreeMap::new(),
            vacant: BTreeMap::new(),
            no_place: BTreeMap::new(),
            published_at: BTreeMap::new(),
            stale: BTreeSet::new(),
            next_look: now,
        });
    }

    fn leave_office(&mut self, ctx: &mut Context, view: &View<'_>) {
        if let Some(generation) = self.leave(ctx) {
            let summary = Summary { office: Office::None, ..self.summary(ctx, view, generation, false) };
            ctx.publish(
                RecordKind::SUMMARY,
                &ctx.me.to_string(),
                with_support(&summary.encode()),
                Vec::new(),
            );
        }
    }

    /// Says goodbye to other gateways, if this node is one. Its generation among them is returned.
    pub fn leave(&mut self, ctx: &mut Context) -> Option<u64> {
        let mut gate = self.gate.take()?;
        gate.membership.leave(ctx.now.mono);
        send(ctx, &mut gate.membership);
        Some(gate.generation)
    }

    /// A gateway is known, or is none any more.
    pub fn on_gateway(&mut self, node: NodeId, summary: &Summary) {
        let Some(gate) = &mut self.gate else { return };
        if summary.office == Office::None {
            gate.membership.forget(node);
        } else {
            gate.membership.set_known_generation(node, summary.generation);
        }
    }

    /// A peer holds a summary or an allotment that this node did not publish in this life: one of a life that its
    /// store forgot, or a clone's. Whether this node knows better, and says its own again. One that does not
    /// speak for its zone goes by it, as all others do.
    pub fn contradict(&mut self, kind: RecordKind, key: &str) -> bool {
        let Some(gate) = &mut self.gate else { return false };
        match kind {
            RecordKind::SUMMARY if gate.published.is_some() => gate.is_contradicted = true,
            RecordKind::ALLOTMENT if gate.leads => {
                let Ok(name) = key.parse::<WorkloadName>() else { return false };
                gate.stale.insert(name.clone());
                gate.contradicted.insert(name);
            }
            _ => return false,
        }
        true
    }

    /// There is a link to a peer, which may be a gateway.
    pub fn on_link(&mut self, now: Mono, peer: NodeId) {
        if let (Some(gate), true) = (&mut self.gate, self.gateways.contains_key(&peer)) {
            gate.membership.announce(now, peer);
        }
    }

    /// A peer, which may be a gateway, is provably alive without a usable link.
    pub fn heard_indirectly(&mut self, now: Mono, peer: NodeId) {
        if let Some(gate) = &mut self.gate {
            gate.membership.heard_indirectly(now, peer);
        }
    }

    /// Whether a node of another zone may be alive, as far as zones and their gateways are known to be.
    pub fn may_live(&self, zone: &str, node: NodeId) -> bool {
        self.states.get(zone).is_some_and(|state| *state != ZoneState::Lost)
            && !self.gate.as_ref().is_some_and(|gate| gate.down.contains_key(&node))
    }

    pub fn is_heard_indirectly(&self, peer: NodeId) -> bool {
        self.gate.as_ref().is_some_and(|gate| gate.membership.is_heard_indirectly(peer))
    }

    pub fn set_rtt(&mut self, peer: NodeId, rtt: Duration) {
        if let Some(gate) = &mut self.gate {
            gate.membership.set_rtt(peer, rtt);
        }
    }

    /// A datagram of the gateways' membership.
    pub fn on_datagram(&mut self, now: Mono, from: NodeId, bytes: &[u8]) {
        let is_known = self.gateways.contains_key(&from);
        if let Some(gate) = self.gate.as_mut().filter(|_| is_known) {
            // A peer that sends nonsense harms nobody but itself.
            let _ = gate.membership.handle_datagram(now, from, bytes);
        }
    }

    /// Carries out what the membership of gateways wants.
    pub fn drain_membership(&mut self, ctx: &mut Context) {
        if let Some(gate) = &mut self.gate
            && let Some(generation) = send(ctx, &mut gate.membership)
        {
            let wall = ctx.wall().0;
            // Another life of this node held office later, from a clone of its disk: burials alone would take
            // minutes to pass it. A member that lies can cause this too, and moves the office to now at most.
            if generation > gate.generation.saturating_add(NEW_OFFICE) && generation < wall {
                gate.membership.outgrow(ctx.now.mono, wall - 1);
                send(ctx, &mut gate.membership);
            }
            gate.generation = gate.membership.generation();
            self.is_review_due = true;
        }
    }

    /// Looks which gateways are alive, and which leaders count.
    ///
    /// Until the gateways of one part of a split zone hold those of the other for dead, each part goes by its
    /// own view, and may run what the other runs.
    fn judge_gateways(&mut self, ctx: &Context, view: &View<'_>) {
        let now = ctx.now.mono;
        let Some(mut gate) = self.gate.take() else { return };
        let mut down = BTreeMap::new();
        for (&node, gateway) in &self.gateways {
            let is_down = match gate.membership.state(node) {
                _ if node == ctx.me || !gateway.is_in_office() => false,
                MemberState::Down | MemberState::Left => true,
                MemberState::Unknown => {
                    gate.lost.contains(&node) || gateway.since.max(gate.since) + UNHEARD <= now
                }
                _ => false,
            };
            if is_down {
                down.insert(node, gate.down.get(&node).copied().unwrap_or(now));
            } else {
                gate.lost.remove(&node);
            }
        }
        gate.down = down;
        let missing = self.gateways.iter().filter(|(node, gateway)| {
            let own = gateway.leads() && gateway.summary.zone == view.info.zone;
            own && **node != ctx.me && !view.others.is_alive(**node)
        });
        gate.missing =
            missing.map(|(node, _)| (*node, gate.missing.get(node).copied().unwrap_or(now))).collect();
        let is_gone = |(node, gateway): (&NodeId, &Gateway)| {
            let since = gate.down.get(node)?;
            let zone = &gateway.summary.zone;
            let others = || {
                let of = |(other, gateway): &(&NodeId, &Gateway)| {
                    *other != node && gateway.summary.zone == *zone && gateway.is_in_office()
                };
                self.gateways.iter().filter(of)
            };
            let led = |(other, gateway): (&NodeId, &Gateway)| {
                !gate.down.contains_key(other) && gateway.leads_since.is_some_and(|at| at + HANDOVER <= now)
            };
            // Nobody of its zone is there, or somebody else speaks for it.
            let all_down = others().all(|(other, _)| gate.down.contains_key(other));
            let last = others().filter_map(|(other, _)| gate.down.get(other)).max().max(Some(since))?;
            let is_lost = gate.lost.contains(node) || *last + ZONE_GRACE <= now;
            let is_gone = others().any(led) || (all_down && is_lost);
            (gateway.leads() && *zone != view.info.zone && is_gone).then_some(*node)
        };
        // A leader of this zone that is dead here is apart if it is alive for other zones. If this gateway
        // never met it, their summaries decide: by now they would name it as gone.
        let led_long = self.gateways.get(&ctx.me).and_then(|own| own.leads_since);
        let led_long = led_long.is_some_and(|since| since + HANDOVER * 3 <= now);
        let is_apart = |(node, gateway): (&NodeId, &Gateway)| {
            let remote = self.gateways.values().filter(|g| g.leads() && g.summary.zone != view.info.zone);
            let mut remote = remote.peekable();
            let lives = || match gate.membership.state(*node) {
                MemberState::Unknown => {
                    led_long && remote.peek().is_some() && remote.all(|g| !g.summary.gone.contains(node))
                }
                _ => gate.membership.is_alive(*node),
            };
            // One that took office anew since does not know yet that it led.
            let in_office = gate.membership.generation_of(*node);
            let apart = gateway.leads()
                && in_office
                    .is_none_or(|known| known <= gateway.summary.generation.saturating_add(NEW_OFFICE))
                && gate.missing.get(node).is_some_and(|since| *since + self.told_apart_after() <= now)
                && { lives }();
            apart.then_some(*node)
        };
        gate.gone = self.gateways.iter().filter_map(is_gone).take(NAMED_MAX).collect();
        gate.apart = self.gateways.iter().filter_map(is_apart).take(NAMED_MAX).collect();
        self.gate = Some(gate);
    }

    /// The gateways of other zones detect the death of one of this zone's within this. One that is alive for
    /// them longer than that was cut off from its zone, and did not die.
    fn told_apart_after(&self) -> Duration {
        let Timing { wan, gossip_period, .. } = &self.timing;
        wan.patience + wan.timeout_min.saturating_mul(wan.attempts.into()) + gossip_period.saturating_mul(2)
    }

    /// Whether it is not clear yet if the leader before died, or leads another part of the
    /// zone: its allotments hold until then.
    fn is_in_doubt(&self, now: Mono, gate: &Gate) -> bool {
        let missing = self.followed.and_then(|leader| Some((leader, *gate.missing.get(&leader)?)));
        missing.is_some_and(|(leader, since)| {
            gate.membership.is_alive(leader) && now < since + self.told_apart_after()
        })
    }

    /// The first by rank leads, once others know it; and leads on until the next one does. If this node
    /// begins to, the workloads are returned of which it is to [take over](Self::take_over) slots.
    pub fn review_leadership(&mut self, ctx: &mut Context, view: &View<'_>) -> Option<Vec<WorkloadName>> {
        self.judge_gateways(ctx, view);
        let now = ctx.now.mono;
        let first = self.ranks.first().copied();
        let gate = self.gate.as_ref()?;
        let is_introduced = gate.published.is_some() && gate.since + INTRODUCTION <= now;
        if first == Some(ctx.me) {
            if !gate.leads && is_introduced && !self.is_in_doubt(now, gate) {
                return Some(self.begin_to_lead(ctx, view));
            }
        } else if gate.leads && first.is_some_and(|first| self.is_relieved_by(ctx, view, first)) {
            self.cease_to_lead();
        }
        None
    }

    /// Publishes what this zone is, where that changed or is due.
    pub fn publish_summary(&mut self, ctx: &mut Context, view: &View<'_>) {
        let now = ctx.now.mono;
        let Some(gate) = &self.gate else { return };
        let (leads, generation, is_contradicted) = (gate.leads, gate.generation, gate.is_contradicted);
        let mut looked = false;
        let due = match &gate.published {
            None => true,
            Some((_, at)) if now.since(*at) < PUBLISH_AGAIN[0] => false,
            // Two processes with one key would contradict each other without end.
            Some((_, at)) if is_contradicted && now.since(*at) >= self.steps_together() => true,
            Some((last, at)) => {
                // Where there is room takes a look at every node.
                let looks = leads && now.since((*at).max(gate.looked)) >= PUBLISH_AGAIN[1];
                looked = looks;
                let new = self.summary(ctx, view, generation, looks);
                let wait = if !new.differs_in_figures_alone(last) {
                    PUBLISH_AGAIN[0]
                } else if looks && (new.members, &new.rooms) != (last.members, &last.rooms) {
                    PUBLISH_AGAIN[1]
                } else {
                    REFRESH
                };
                now.since(*at) >= wait
            }
        };
        if let Some(gate) = self.gate.as_mut().filter(|_| looked) {
            gate.looked = now;
        }
        if due {
            let summary = self.summary(ctx, view, generation, leads);
            let (key, body) = (ctx.me.to_string(), with_support(&summary.encode()));
            if is_contradicted {
                ctx.contradict(RecordKind::SUMMARY, &key, body);
            } else {
                ctx.publish(RecordKind::SUMMARY, &key, body, Vec::new());
            }
            if let Some(gate) = &mut self.gate {
                (gate.published, gate.is_contradicted) = (Some((summary, now)), false);
            }
        }
    }

    fn summary(&self, ctx: &Context, view: &View<'_>, generation: u64, looks: bool) -> Summary {
        let gate = self.gate.as_ref();
        let named = |list: fn(&Gate) -> &BTreeSet<NodeId>| {
            gate.map(|gate| list(gate).iter().copied().collect()).unwrap_or_default()
        };
        let leads = gate.is_some_and(|gate| gate.leads);
        Summary {
            zone: view.info.zone.clone(),
            office: if leads { Office::Leader } else { Office::Gateway },
            generation,
            addresses: view.info.addresses.clone(),
            certificate: ByteVec::from(view.info.certificate.to_vec()),
            members: u32::try_from(view.others.alive().count()).unwrap_or(u32::MAX),
            slots: self.loads.get(&ctx.me).copied().unwrap_or(0),
            rooms: if looks { rooms(view) } else { Vec::new() },
            // Only the leader speaks for the zone.
            gone: if leads { named(|gate| &gate.gone) } else { Vec::new() },
            apart: if leads { named(|gate| &gate.apart) } else { Vec::new() },
            life: Some(view.info.generation),
        }
    }
}

/// Sends what a membership of gateways wants to. A generation is returned if this node was held for dead.
fn send(ctx: &mut Context, gateways: &mut Membership) -> Option<u64> {
    let mut renewed = None;
    while let Some(output) = gateways.poll_output() {
        match output {
            membership::Output::Send { to, bytes } => {
                let bytes = Message::Between(&bytes).encode();
                ctx.emit(Output::Datagram { to, bytes });
            }
            membership::Output::Event(membership::Event::Renewed { generation }) => {
                renewed = Some(generation);
            }
            membership::Output::Event(_) => {}
        }
    }
    renewed
}
