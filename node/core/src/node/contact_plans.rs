//! Determines each node's contact plan in effect: the newer of its own and the one that an operator sent.

use crate::contacts::{ContactProfile, ContactSettings};
use crate::node::Node;
use crate::node_info::NodeInfo;
use crate::protocol::body::NodeRecordBody;
use orbweave_model::{NodeId, Wall};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_trust::Roles;
use std::sync::Arc;

/// The reason why a new contact plan is not used. The previous plan stays in effect.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ContactProfileError {
    /// The orbit, site or passes are invalid.
    #[error("the contact plan is invalid: {0}")]
    Invalid(String),
    /// The plan would move the node onto or off scheduled links.
    #[error(
        "a running node cannot gain or lose its orbit or table of passes: restart the node with `--contacts \
         FILE`"
    )]
    NeedsRestart,
    /// The node is not in this zone.
    #[error("the node is not known here: send the plan to a node in the same zone")]
    UnknownNode,
    /// The node runs an older release.
    #[error("the node runs an older release, which accepts no contact plan from an operator: upgrade it")]
    OutdatedNode,
    /// The plan in effect was written later.
    #[error("the node already has a plan that was written later, at {0} UTC: check this machine's clock")]
    Superseded(Wall),
}

/// A contact profile, with the time at which it was written.
type DatedProfile = (Arc<ContactProfile>, Wall);

/// The sources of this node's own contact plan.
#[derive(Debug, Default)]
pub(crate) struct OwnContactPlan {
    /// The profile from this node's configuration.
    configured: Option<DatedProfile>,
    /// The settings of the profile in effect.
    settings: ContactSettings,
    /// Whether the profile in effect has changed since the node record was published.
    is_unpublished: bool,
}

impl OwnContactPlan {
    pub fn new(info: &NodeInfo) -> Self {
        let profile =
            info.plan.clone().map(|plan| Arc::new(ContactProfile { plan, ..ContactProfile::default() }));
        Self { configured: profile.map(|profile| (profile, Wall(0))), ..Self::default() }
    }
}

impl Node {
    /// Replaces the contact profile from this node's configuration, which was written at `written_at`.
    pub(super) fn set_contact_profile(
        &mut self,
        profile: ContactProfile,
        written_at: Wall,
    ) -> Result<(), ContactProfileError> {
        profile.plan.chart("this node").map_err(ContactProfileError::Invalid)?;
        if profile.plan.is_scheduled() != self.is_on_scheduled_links() {
            return Err(ContactProfileError::NeedsRestart);
        }
        self.own_contact_plan.configured = Some((Arc::new(profile), written_at.min(self.ctx.wall_time())));
        self.resolve_contact_plan(self.ctx.me);
        Ok(())
    }

    /// Returns the nodes that have not confirmed the plan that an operator sent, each with the plan's time.
    #[doc(hidden)]
    pub fn undelivered_contact_plans(&self) -> Vec<(NodeId, Wall)> {
        let planned = self.records.store().of_kind(RecordKind::CONTACT_PLAN);
        let mut nodes: Vec<NodeId> = planned.filter_map(|record| record.id().key.parse().ok()).collect();
        nodes.dedup();
        let undelivered = |node| {
            let body = NodeRecordBody::from_record(self.node_record_of(node)?).ok()?;
            Some((node, self.newer_operator_profile(node, &body)?.1))
        };
        nodes.into_iter().filter_map(undelivered).collect()
    }

    /// Returns whether a node runs an older release, which neither runs nor relays jobs across contacts.
    #[doc(hidden)]
    pub fn is_outdated_for_contacts(&self, node: NodeId) -> bool {
        self.contacts.is_outdated(node)
    }

    fn node_record_of(&self, node: NodeId) -> Option<&Record> {
        self.records.store().get(&RecordId {
            kind: RecordKind::NODE,
            key: node.to_string(),
            author: node.into(),
        })
    }

    /// Returns the newest profile that an operator sent for a node, if it can apply without a restart.
    fn operator_profile(&self, node: NodeId, is_scheduled: bool) -> Option<DatedProfile> {
        let key = node.to_string();
        let records = self.records.store().rivals(RecordKind::CONTACT_PLAN, &key);
        let trusted =
            records.filter(|record| self.authority.was_entrusted(&record.id().author, Roles::OPERATE));
        let newest = trusted.max_by_key(|record| (record.hlc(), record.id().author))?;
        let profile = newest.read(ContactProfile::decode).ok()?;
        (profile.plan.is_scheduled() == is_scheduled).then_some((profile, newest.hlc().wall))
    }

    /// Returns an operator's profile for a node if it is newer than the one in the node's record.
    fn newer_operator_profile(&self, node: NodeId, body: &NodeRecordBody) -> Option<DatedProfile> {
        let published_at = body.contact_settings?.plan_written_at;
        self.operator_profile(node, body.info.is_scheduled())
            .filter(|(_, written_at)| Some(*written_at) > published_at)
    }

    /// Records the contact profile in effect for the author of a node record. Returns the node's description,
    /// with the plan of that profile.
    pub(super) fn apply_contact_profile(&mut self, node: NodeId, body: &NodeRecordBody) -> Arc<NodeInfo> {
        let newer = self.newer_operator_profile(node, body).map(|(profile, _)| profile);
        let profile = newer.clone().or_else(|| body.contact_profile.clone());
        self.contacts.set_profile(node, profile, body.contact_settings.is_none());
        match newer {
            Some(profile) => {
                Arc::new(NodeInfo { plan: Some(profile.plan.clone()), ..NodeInfo::clone(&body.info) })
            }
            None => body.info.clone(),
        }
    }

    /// Determines a node's plan again, after one of its sources has changed.
    pub(super) fn resolve_contact_plan(&mut self, node: NodeId) {
        if node != self.ctx.me {
            if let Some(record) = self.node_record_of(node).cloned() {
                self.index_record(&record);
                self.links.expect_contact(node);
            }
            return self.jobs.on_passes_changed(&self.ctx);
        }
        let sent = self.operator_profile(node, self.is_on_scheduled_links());
        let own = &mut self.own_contact_plan;
        let newest = own.configured.iter().chain(&sent).max_by_key(|(_, written_at)| *written_at);
        let plan = newest.map(|(profile, _)| profile.plan.clone());
        let settings = ContactSettings {
            capacity: newest
                .map(|(profile, _)| profile.capacity)
                .filter(|capacity| *capacity != Default::default()),
            plan_written_at: newest.map(|(_, written_at)| *written_at),
        };
        own.is_unpublished |= (&plan, settings) != (&self.own_node_info.plan, own.settings);
        (self.own_node_info.plan, own.settings) = (plan, settings);
    }

    pub(super) fn publish_contact_plan_if_changed(&mut self) {
        if self.own_contact_plan.is_unpublished {
            self.publish_node_record();
        }
    }

    /// Returns this node's contact settings, which the caller publishes in its node record.
    pub(super) fn contact_settings_to_publish(&mut self) -> ContactSettings {
        self.own_contact_plan.is_unpublished = false;
        self.own_contact_plan.settings
    }

    /// Checks that the node for which an operator submits a plan can use it.
    pub(super) fn validate_contact_plan(&self, record: &Record) -> Result<(), ContactProfileError> {
        let profile = record
            .read(ContactProfile::decode)
            .map_err(|error| ContactProfileError::Invalid(error.to_string()))?;
        let node = record.id().key.parse::<NodeId>().ok();
        let (node, info) =
            node.and_then(|node| self.nodes.get_key_value(&node)).ok_or(ContactProfileError::UnknownNode)?;
        if self.contacts.is_outdated(*node) {
            return Err(ContactProfileError::OutdatedNode);
        }
        let published =
            self.node_record_of(*node).and_then(|record| NodeRecordBody::from_record(record).ok());
        let published_at = published.and_then(|body| body.contact_settings?.plan_written_at);
        let sent_at = self.operator_profile(*node, info.is_scheduled()).map(|(_, written_at)| written_at);
        if let Some(later) = published_at.max(sent_at).filter(|at| *at > record.hlc().wall) {
            return Err(ContactProfileError::Superseded(later));
        }
        if profile.plan.is_scheduled() == info.is_scheduled() {
            Ok(())
        } else {
            Err(ContactProfileError::NeedsRestart)
        }
    }
}
