//! Contact plans: the times, delays and data rates at which nodes can reach each other. Contacts may come
//! from pass tables, from computation, or both.

use crate::{DelayRange, Window};
use orbweave_model::Wall;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use thiserror::Error;

/// Maximum number of contacts in a plan.
pub const CONTACTS_MAX: usize = 1_000_000;
/// Maximum one-way signal delay of a contact, in microseconds: 90 minutes, roughly the light travel time to
/// Saturn.
pub const DELAY_US_MAX: u64 = 5_400_000_000;

/// Wall time in microseconds since the Unix epoch. Milliseconds are too coarse for light-time delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Micros(pub u64);

impl From<Wall> for Micros {
    /// Converts milliseconds to microseconds, saturating on overflow.
    fn from(wall: Wall) -> Self {
        Micros(wall.0.saturating_mul(1_000))
    }
}

impl Micros {
    /// Converts to wall time, rounding up to the next millisecond.
    pub fn wall(self) -> Wall {
        Wall(self.0.div_ceil(1_000))
    }

    pub(crate) fn saturating_add_us(self, us: u64) -> Micros {
        Micros(self.0.saturating_add(us))
    }
}

/// A time window in which `from` can send to `to`. Each direction of a link is a separate contact.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Contact<I> {
    /// Sending node.
    pub from: I,
    /// Receiving node.
    pub to: I,
    /// Time span and delay range of the contact.
    pub window: Window,
}

impl<I> Contact<I> {
    /// Creates a permanent contact.
    pub fn always(from: I, to: I, delay: DelayRange) -> Self {
        Self { from, to, window: Window { begins: Wall(0), ends: Wall(u64::MAX), delay } }
    }

    /// Returns this contact with sender and receiver swapped.
    pub fn reversed(self) -> Self {
        Self { from: self.to, to: self.from, window: self.window }
    }
}

/// A contact's window, data rate and reservations, as stored in a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PlannedContact {
    pub(crate) window: Window,
    pub(crate) bytes_per_s: u64,
    /// Time at which the last reserved transmission ends.
    pub(crate) reserved_until: Micros,
    /// Number of bytes that may still be reserved, regardless of the time left.
    pub(crate) budget_bytes: u64,
}

/// The reachability of a node according to a contact plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The node is reachable until its current contacts end.
    Open {
        /// Latest end time of the open contacts.
        until: Wall,
    },
    /// The node is between contacts, so its silence does not indicate a failure.
    Dark {
        /// Start time of the next contact.
        until: Wall,
    },
    /// The plan has no current or future contact to the node.
    Never,
}

type ContactsByStartTime = BTreeMap<Wall, PlannedContact>;

/// A schedule of contacts between nodes. Contacts with the same sender and receiver never overlap, because
/// they use the same link.
#[derive(Debug, Clone)]
pub struct ContactPlan<I> {
    /// Contacts by sender, receiver and start time.
    pub(crate) contacts: BTreeMap<I, BTreeMap<I, ContactsByStartTime>>,
    senders_by_receiver: BTreeMap<I, BTreeSet<I>>,
    contact_count: usize,
    contacts_max: usize,
}

impl<I: Ord + Clone> Default for ContactPlan<I> {
    fn default() -> Self {
        Self::bounded(CONTACTS_MAX)
    }
}

impl<I: Ord + Clone> ContactPlan<I> {
    /// Creates an empty plan that holds at most `max` contacts, capped at [`CONTACTS_MAX`].
    pub fn bounded(max: usize) -> Self {
        Self {
            contacts: BTreeMap::new(),
            senders_by_receiver: BTreeMap::new(),
            contact_count: 0,
            contacts_max: max.min(CONTACTS_MAX),
        }
    }

    /// Returns the number of contacts.
    pub fn len(&self) -> usize {
        self.contact_count
    }

    /// Returns whether the plan has no contacts.
    pub fn is_empty(&self) -> bool {
        self.contact_count == 0
    }

    /// Iterates over the contacts, ordered by sender, receiver and start time.
    pub fn iter(&self) -> impl Iterator<Item = Contact<I>> + '_ {
        self.contacts.iter().flat_map(|(from, by_to)| {
            by_to.iter().flat_map(move |(to, by_start)| {
                by_start.values().map(move |planned| to_contact(from, to, planned))
            })
        })
    }

    /// Adds a contact with the given data rate. On error, the plan is unchanged.
    pub fn add(&mut self, contact: Contact<I>, bytes_per_s: u64) -> Result<(), PlanError> {
        self.add_with_budget(contact, bytes_per_s, u64::MAX)
    }

    /// Like [`ContactPlan::add`], for a contact that may carry at most `budget_bytes`.
    #[doc(hidden)]
    pub fn add_with_budget(
        &mut self,
        contact: Contact<I>,
        bytes_per_s: u64,
        budget_bytes: u64,
    ) -> Result<(), PlanError> {
        let window = contact.window;
        if contact.from == contact.to {
            return Err(PlanError::WithItself);
        }
        if window.begins >= window.ends {
            return Err(PlanError::Empty { begins: window.begins, ends: window.ends });
        }
        if bytes_per_s == 0 {
            return Err(PlanError::NoRate);
        }
        let DelayRange { min_us, max_us } = window.delay;
        if min_us > max_us || max_us > DELAY_US_MAX {
            return Err(PlanError::Delay { min_us, max_us });
        }
        if let Some(other) = self.find_overlapping_window(&contact) {
            return Err(PlanError::Overlaps { begins: other.begins, ends: other.ends });
        }
        if self.contact_count >= self.contacts_max {
            return Err(PlanError::Full { max: self.contacts_max });
        }
        let planned =
            PlannedContact { window, bytes_per_s, reserved_until: window.begins.into(), budget_bytes };
        self.senders_by_receiver.entry(contact.to.clone()).or_default().insert(contact.from.clone());
        let by_start = self.contacts.entry(contact.from).or_default().entry(contact.to).or_default();
        by_start.insert(window.begins, planned);
        self.contact_count += 1;
        Ok(())
    }

    /// Adds a contact in both directions. On error, neither is added.
    pub fn add_both(&mut self, contact: Contact<I>, bytes_per_s: u64) -> Result<(), PlanError> {
        let back = contact.clone().reversed();
        if let Some(other) = self.find_overlapping_window(&back) {
            return Err(PlanError::Overlaps { begins: other.begins, ends: other.ends });
        }
        if self.contact_count + 2 > self.contacts_max {
            return Err(PlanError::Full { max: self.contacts_max });
        }
        self.add(contact, bytes_per_s)?;
        self.add(back, bytes_per_s)
    }

    /// Removes the contacts that ended at or before `ended_by`.
    pub fn prune(&mut self, ended_by: Wall) {
        let mut len = 0;
        self.contacts.retain(|from, by_to| {
            by_to.retain(|to, by_start| {
                by_start.retain(|_, planned| planned.window.ends > ended_by);
                len += by_start.len();
                if by_start.is_empty()
                    && let Some(sources) = self.senders_by_receiver.get_mut(to)
                {
                    sources.remove(from);
                }
                !by_start.is_empty()
            });
            !by_to.is_empty()
        });
        self.senders_by_receiver.retain(|_, sources| !sources.is_empty());
        self.contact_count = len;
    }

    /// Returns the contact from `from` to `to` that is open at time `at`, or else the next one.
    pub fn next_contact(&self, from: &I, to: &I, at: Wall) -> Option<Contact<I>> {
        let by_start = self.contacts.get(from)?.get(to)?;
        contacts_ending_after(by_start, at).next().map(|planned| to_contact(from, to, planned))
    }

    /// Returns whether `from` can send to `to` at time `at`, and when that changes.
    pub fn reach(&self, from: &I, to: &I, at: Wall) -> Reach {
        self.next_contact(from, to, at).map_or(Reach::Never, |contact| reachability_at(contact.window, at))
    }

    /// Returns whether any node can send to `peer` at time `at`, and when that changes. The membership
    /// protocol uses the result for its `Dark{until}` state, which marks a node that is between scheduled
    /// contacts.
    pub fn dark_until(&self, peer: &I, at: Wall) -> Reach {
        let reaches =
            self.senders_by_receiver.get(peer).into_iter().flatten().map(|from| self.reach(from, peer, at));
        reaches.fold(Reach::Never, |best, next| match (best, next) {
            (Reach::Open { until: a }, Reach::Open { until: b }) => Reach::Open { until: a.max(b) },
            (Reach::Dark { until: a }, Reach::Dark { until: b }) => Reach::Dark { until: a.min(b) },
            (open @ Reach::Open { .. }, _) | (_, open @ Reach::Open { .. }) => open,
            (dark @ Reach::Dark { .. }, _) | (_, dark @ Reach::Dark { .. }) => dark,
            (Reach::Never, Reach::Never) => Reach::Never,
        })
    }

    fn find_overlapping_window(&self, contact: &Contact<I>) -> Option<Window> {
        let by_start = self.contacts.get(&contact.from)?.get(&contact.to)?;
        let (_, before) = by_start.range(..contact.window.ends).next_back()?;
        (before.window.ends > contact.window.begins).then_some(before.window)
    }
}

/// Iterates in time order over the contacts between two nodes that end after `at`. Contacts do not overlap,
/// so at most one of them has already started.
pub(crate) fn contacts_ending_after(
    by_start: &ContactsByStartTime,
    at: Wall,
) -> impl Iterator<Item = &PlannedContact> {
    let open = by_start.range(..=at).next_back().map(|(_, planned)| planned);
    let later = match at.0.checked_add(1) {
        Some(next) => by_start.range(Wall(next)..),
        None => by_start.range(at..at),
    };
    open.filter(|planned| planned.window.ends > at).into_iter().chain(later.map(|(_, planned)| planned))
}

fn to_contact<I: Clone>(from: &I, to: &I, planned: &PlannedContact) -> Contact<I> {
    Contact { from: from.clone(), to: to.clone(), window: planned.window }
}

fn reachability_at(window: Window, at: Wall) -> Reach {
    if window.begins <= at {
        Reach::Open { until: window.ends }
    } else {
        Reach::Dark { until: window.begins }
    }
}

/// An error from adding a contact to a plan.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PlanError {
    /// The sender and the receiver are the same node.
    #[error("the contact's sender and receiver are the same node; a contact needs two different nodes")]
    WithItself,
    /// The contact does not end after it starts.
    #[error("the contact begins at {begins} and ends at {ends} UTC; it must end after it begins")]
    Empty {
        /// Start time of the rejected contact.
        begins: Wall,
        /// End time of the rejected contact.
        ends: Wall,
    },
    /// The data rate is zero.
    #[error("the contact's data rate is zero; specify its bytes per second")]
    NoRate,
    /// The delay range is inverted or exceeds [`DELAY_US_MAX`].
    #[error(
        "the contact's delay range of {min_us} to {max_us} µs is invalid; give an ascending range up to \
         5,400,000,000 µs"
    )]
    Delay {
        /// Minimum delay of the rejected contact.
        min_us: u64,
        /// Maximum delay of the rejected contact.
        max_us: u64,
    },
    /// The contact overlaps an existing contact with the same sender and receiver.
    #[error(
        "the contact overlaps another between the same nodes, from {begins} to {ends} UTC; merge the two, \
         or leave one out"
    )]
    Overlaps {
        /// Start time of the existing contact.
        begins: Wall,
        /// End time of the existing contact.
        ends: Wall,
    },
    /// The plan is at capacity.
    #[error("the plan has reached its limit of {max} contacts; prune it, or plan a shorter period")]
    Full {
        /// Maximum number of contacts in the plan.
        max: usize,
    },
}
