//! Node startup: creates a node from its configuration and persisted state.

use super::contact_plans::OwnContactPlan;
use super::reachability::AddressChangeLimiter;
use super::{Node, NodeConfig, PersistedNodeState, Restored, StartError, refresh};
use crate::agent::Agent;
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::context::clock::Clock;
use crate::identity::{IdentityTracker, Life};
use crate::io::Write;
use crate::jobs::Jobs;
use crate::leases::Leases;
use crate::link_plan::LinkPlan;
use crate::links::Links;
use crate::messages::Messages;
use crate::node_info::NodeInfo;
use crate::partition::PartitionDetector;
use crate::placer::{PLACEMENT_PAUSE_AFTER_FIRST_PEERS, Placer};
use crate::progress::ProgressTracker;
use crate::reconcile::ReconcileQueue;
use crate::records::Records;
use crate::registers::Registers;
use crate::sync::RecordSync;
use crate::worker::Worker;
use crate::zones::Zones;
use orbweave_model::wire;
use orbweave_model::{HlcClock, Now, limit};
use orbweave_state::membership::{Membership, MembershipConfig};
use orbweave_state::store::Store;
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Authority, Certificate, CertificateError, Genesis, RollbackGuard};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Node {
    /// Creates a node from its configuration and persisted state. Its node record and claims are published
    /// once the driver reports them durable.
    pub fn new(config: NodeConfig, restored: Restored, now: Now) -> Result<Self, StartError> {
        Self::with_persisted_entries(config, restored, &mut std::iter::empty(), None, now)
    }

    /// Like [`Node::new`], but also restores the persisted `entries`, after those in `restored`. The entries
    /// are decoded one at a time, so that the stored data is never in memory twice.
    ///
    /// With `value_cache_bytes_max`, the values of stores beyond that size stay on disk, and the driver must execute
    /// [`Output::ReadValues`](crate::interface::Output::ReadValues).
    #[doc(hidden)]
    pub fn with_persisted_entries(
        config: NodeConfig,
        restored: Restored,
        entries: &mut dyn Iterator<Item = Vec<u8>>,
        value_cache_bytes_max: Option<u64>,
        now: Now,
    ) -> Result<Self, StartError> {
        let me = config.key.node_id();
        let (mesh, genesis) = Genesis::verify(&config.genesis, None, &*config.check)?;
        let mut authority = Authority::new(mesh, genesis);
        let own: PersistedNodeState = match &restored.own {
            Some(bytes) => {
                wire::decode_open("the node's own entry", bytes, usize::MAX).map_err(StartError::Own)?
            }
            None => PersistedNodeState::default(),
        };
        let mut guard = match &own.legacy_rollback_guard {
            Some(bytes) => RollbackGuard::decode(bytes).map_err(StartError::Own)?,
            None => RollbackGuard::new(),
        };
        for entry in &restored.releases {
            guard.restore(entry).map_err(StartError::Own)?;
        }
        let moved = own
            .legacy_rollback_guard
            .iter()
            .flat_map(|_| guard.entries())
            .map(Write::from)
            .collect::<Vec<_>>();
        let records =
            crate::records::restore_records(&restored.records, mesh, &mut authority, &*config.check);
        // Everything that this node persisted lies in the past, even if its clock was reset.
        let written = records.iter().filter(|r| r.id().author == me.into()).map(|r| r.hlc()).max();
        let mut clock = Clock::new(written.map_or(own.hlc.wall, |w| w.wall.max(own.hlc.wall)));
        // An expired certificate is accepted: the node can then only renew it and resume its earlier work.
        let verify =
            |wall| Certificate::verify_for_renewal(&config.certificate, &authority, wall, &*config.check);
        let certificate = match verify(clock.corrected_time(now.wall)) {
            Err(CertificateError::NotYetValid { not_before, .. }) => {
                clock.raise_time_floor(not_before);
                verify(clock.corrected_time(now.wall))?
            }
            verified => verified?,
        };
        clock.set_joined_at(certificate.not_before);
        clock.resume_from_floor_if_behind(now.wall);
        if certificate.node != me {
            return Err(StartError::OtherNode(certificate.node));
        }

        let mut rng = ChaCha8Rng::from_seed(config.seed);
        let generation = own.node_generation.saturating_add(1);
        let mut membership_seed = [0; 32];
        rng.fill_bytes(&mut membership_seed);
        // Use a new value in each incarnation, so that peers' state about an earlier one does not apply.
        let store = Store::new(rng.next_u64());
        let membership = Membership::new(
            MembershipConfig { me, generation, seed: membership_seed, timing: config.timing.clone() },
            now.mono,
        );
        let addresses = config.addresses.iter().take(limit::ADDRESSES_MAX).map(ToString::to_string).collect();
        if let Some(Err(why)) = config.plan.as_ref().map(|plan| plan.chart("this node")) {
            return Err(StartError::Plan(why));
        }
        let scheduled = config.plan.as_ref().is_some_and(LinkPlan::is_scheduled);
        let info = NodeInfo {
            generation,
            addresses,
            zone: config.zone,
            labels: config.labels.with_trusted(&Certificate::labels_unchecked(&config.certificate)),
            capacity: config.capacity,
            certificate: config.certificate.into(),
            version: config.version,
            lives_ms: if scheduled {
                // The record must outlive the longest planned dark period.
                Some(authority.genesis().partition_max_ms)
            } else {
                (config.speaks == WireVersion::Current).then_some(refresh::NODE_RECORD_TTL.as_millis() as u64)
            },
            plan: config.plan,
            denies: (!config.denies.is_empty()).then_some(config.denies),
            coordinate: None,
            left: None,
        };
        let incarnation = (config.speaks == WireVersion::Current)
            .then(|| Life { number: rng.next_u64(), began: clock.corrected_time(now.wall) });
        let identity = IdentityTracker::new(
            own.recent_incarnation_numbers.clone().unwrap_or_default(),
            incarnation,
            generation,
        );
        let hlc = HlcClock::after(written.unwrap_or_default().max(own.hlc));
        let mut ctx = Context::new((config.key, mesh), config.check, rng, (now, clock, hlc));
        moved.into_iter().for_each(|write| ctx.queue_write(write));
        let registers = Registers::new(&mut ctx);
        let progress = ProgressTracker::new(&ctx, incarnation.map_or(0, |life| life.number));
        let mut node = Self {
            progress,
            displaced_version_push: Default::default(),
            exclusive_admission: Default::default(),
            known_zones: Default::default(),
            own_uplink: Default::default(),
            carried_uplinks: Default::default(),
            uplink_duties: Default::default(),
            audience_index: Default::default(),
            fleet: Default::default(),
            wave_duties: Default::default(),
            deviation_fallbacks: Default::default(),
            ctx,
            admission_key: config.admission,
            own_contact_plan: OwnContactPlan::new(&info),
            contacts: Default::default(),
            relay: Default::default(),
            schedules: Default::default(),
            spares: Default::default(),
            held_keys: Vec::new(),
            own_node_info: info,
            wire_version: config.speaks,
            gossip_enabled: config.gossip,
            authority,
            identity_tracker: identity,
            records: Records::new(store),
            nodes: BTreeMap::new(),
            certificates: BTreeMap::from([(me, Arc::new(certificate))]),
            partition_detector: PartitionDetector::new(now.mono),
            leases: Leases::new(now.mono, own.state_loss.clone())
                .with_returned_stores(own.returned_stores.clone()),
            registers,
            mirrors: Default::default(),
            value_cache_bytes_max,
            published_mirrors: Default::default(),
            satellite_demand_until: BTreeMap::new(),
            site_duties: Default::default(),
            scaler: Default::default(),
            surplus_replicas: Default::default(),
            renewal_requests: Default::default(),
            voter_manager: Default::default(),
            remote_voters: Default::default(),
            nodes_without_roster_support: Default::default(),
            membership,
            links: Links::new(now.mono),
            zones: Zones::new(config.timing),
            next_record_refresh_at: now.mono,
            address_change_limiter: AddressChangeLimiter::default(),
            is_leaving: false,
            not_handed_over: Default::default(),
            catalogue: Catalogue::new(guard),
            replica_agent: Agent::new(own.started_instance_count),
            record_sync: RecordSync::new(now.mono),
            jobs: Jobs::default(),
            job_worker: Worker::default(),
            messages: Messages::new(value_cache_bytes_max.is_some(), scheduled),
            placer: Placer::new(now.mono),
            reconcile_queue: ReconcileQueue::new(now.mono),
            next_tick_at: now.mono,
            subsystems_idle_until: now.mono,
        };
        node.update_own_zone_role();
        node.load_records(records);
        node.restore_votes();
        node.restore_entries(&mut restored.entries.into_iter().chain(entries));
        // Most nodes restart at the same network location.
        node.links
            .set_coordinate(node.nodes.get(&me).and_then(|before| before.coordinate).unwrap_or_default());
        if node.nodes.keys().any(|n| *n != me) {
            node.placer.pause(now.mono, PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
        }
        node.publish_node_record();
        node.with_agent(|agent, ctx, catalogue| agent.restore_slots(ctx, catalogue));
        node.flush_writes();
        Ok(node)
    }
}
