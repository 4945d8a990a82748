//! A thin wrapper around `foca`, which implements SWIM.
//!
//! foca keeps the list of members to probe, sends random direct and indirect pings, and spreads gossip.
//! Received gossip about other members is never passed to foca: the parent module decides from its own
//! evidence, and then updates foca.
//!
//! The wrapper works around three limitations of foca:
//!
//! - Its durations cannot change at run time, so our timers replace them.
//! - One lost announcement isolates a node, so announcements are repeated.
//! - "Down" overrides every incarnation, so generations come from signed records.

use super::Timing;
use super::identity::{SwimCodec, SwimIdentity, encode_header_only};
use foca::{Config, Foca, Header, Member, NoCustomBroadcast, Notification, PeriodicParams, State, Timer};
use rand::rngs::Xoshiro256PlusPlus;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// Number of times that SWIM gossips each membership update.
const GOSSIP_TRANSMISSIONS_PER_UPDATE: NonZeroU8 = NonZeroU8::new(6).unwrap();
/// Number of members used for each indirect probe and each gossip round.
const SWIM_FANOUT: NonZeroUsize = NonZeroUsize::new(3).unwrap();
/// Maximum size of a SWIM packet: a membership message minus its one-byte kind tag.
const SWIM_PACKET_BYTES_MAX: NonZeroUsize = NonZeroUsize::new(super::MESSAGE_BYTES_MAX - 1).unwrap();

/// Actions requested by foca. Drained after each call.
#[derive(Default)]
pub(super) struct SwimActions {
    pub outgoing_packets: Vec<(SwimIdentity, Vec<u8>)>,
    pub timers: Vec<(Duration, Timer<SwimIdentity>)>,
    pub down_members: Vec<SwimIdentity>,
}

impl foca::Runtime<SwimIdentity> for SwimActions {
    fn notify(&mut self, notification: Notification<'_, SwimIdentity>) {
        if let Notification::MemberDown(id) = notification {
            self.down_members.push(*id);
        }
    }

    fn send_to(&mut self, to: SwimIdentity, data: &[u8]) {
        self.outgoing_packets.push((to, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<SwimIdentity>, after: Duration) {
        self.timers.push((after, event));
    }
}

pub(super) struct Swim {
    foca: Foca<SwimIdentity, SwimCodec, Xoshiro256PlusPlus, NoCustomBroadcast>,
    actions: SwimActions,
}

impl Swim {
    pub(super) fn new(me: SwimIdentity, timing: &Timing, rng: Xoshiro256PlusPlus) -> Self {
        let config = Config {
            probe_period: timing.swim_period,
            probe_rtt: timing.swim_timeout_min,
            num_indirect_probes: SWIM_FANOUT,
            max_transmissions: GOSSIP_TRANSMISSIONS_PER_UPDATE,
            suspect_to_down_after: timing.swim_suspicion,
            // Members are removed explicitly: see `remove`.
            remove_down_after: None,
            max_packet_size: SWIM_PACKET_BYTES_MAX,
            // The parent module sends down notices, announcements and their retries.
            notify_down_members: false,
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams {
                frequency: timing.gossip_period,
                num_members: SWIM_FANOUT,
            }),
        };
        Self { foca: Foca::new(me, config, rng, SwimCodec), actions: SwimActions::default() }
    }

    pub(super) fn local_identity(&self) -> SwimIdentity {
        *self.foca.identity()
    }

    /// Sets a member's state, as established by the member itself or by sufficient evidence.
    pub(super) fn set_member_state(&mut self, id: SwimIdentity, incarnation: u16, state: State) {
        // foca can only fail here with an encoding error, and one member always fits in a packet.
        let _ = self.foca.apply_many(
            std::iter::once(Member::new(id, incarnation, state)),
            true,
            &mut self.actions,
        );
    }

    /// Changes this node's identity to a later generation.
    pub(super) fn set_generation(&mut self, generation: u64) {
        // foca can only fail here with an encoding error, and one member always fits in a packet.
        let _ = self
            .foca
            .change_identity(SwimIdentity { generation, ..self.local_identity() }, &mut self.actions);
    }

    /// Removes a member from foca's list.
    pub(super) fn remove_member(&mut self, id: SwimIdentity) {
        let _ = self.foca.apply_many(std::iter::once(Member::down(id)), false, &mut self.actions);
        let _ = self.foca.handle_timer(Timer::RemoveDown(id), &mut self.actions);
    }

    pub(super) fn announce(&mut self, to: SwimIdentity) {
        let _ = self.foca.announce(to, &mut self.actions);
    }

    /// Passes a live member's message to foca, without its gossip about other members.
    pub(super) fn handle_message(&mut self, header: &Header<SwimIdentity>) -> Result<(), foca::Error> {
        self.foca.handle_data(&encode_header_only(header), &mut self.actions)
    }

    pub(super) fn handle_timer(&mut self, timer: Timer<SwimIdentity>) {
        // A probe cycle that was interrupted by a freeze recovers in the next cycle.
        let _ = self.foca.handle_timer(timer, &mut self.actions);
    }

    /// Returns whether there are member updates to gossip.
    pub(super) fn has_pending_updates(&self) -> bool {
        self.foca.updates_backlog() > 0
    }

    pub(super) fn take_actions(&mut self) -> SwimActions {
        std::mem::take(&mut self.actions)
    }
}
