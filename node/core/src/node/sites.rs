//! Creates this site's workload for each template that applies here, and publishes this node's `SITE` records.

use super::Node;
use super::submissions::SubmitError;
use crate::catalogue::{DesiredWorkload, requirements_in_zone, site_records, site_status};
use crate::durability::TARGET_COPY_COUNT;
use crate::exclusive::{Exclusive, LEASE};
use crate::protocol::body::WorkloadRecordBody;
use crate::protocol::lineage::new_data_id;
use crate::protocol::site::{SiteOrigin, SiteRecord, SiteStatus};
use crate::summary::Office;
use crate::workload::WorkloadSpec;
use orbweave_model::uses::{SITE_LABEL, SharedStoreName, SiteOf, Uses, workload_at_site};
use orbweave_model::{Mono, NodeId, Selector, WorkloadName, wire};
use orbweave_scheduler::rank;
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which a site's workload must be missing before it is created. Nodes that join together meet meanwhile.
const CREATION_DELAY: Duration = Duration::from_secs(3);
/// Time for which no node of a site must match a template before the site's replicas are withdrawn.
const DEACTIVATION_DELAY: Duration = Duration::from_secs(30);
/// Minimum interval between two records about one workload, which also covers the time to persist one.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct SiteDuties {
    /// The time since which each workload of this site has needed creating or deactivating.
    change_due_since: BTreeMap<WorkloadName, Mono>,
    published_at: BTreeMap<WorkloadName, Mono>,
}

/// The workload that a template has in one site.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteReport {
    /// The template and the zone.
    pub site: SiteOf,
    /// The last version of the component that all of the site's replicas ran.
    pub version: Option<String>,
    /// Whether all of them have run the current generation.
    pub is_current: bool,
}

impl Node {
    pub(super) fn tick_sites(&mut self) {
        if self.catalogue.site_workloads().is_empty() && self.mirrors.is_idle() {
            return;
        }
        let now = self.ctx.now.mono;
        self.site_duties.published_at.retain(|_, at| now < *at + PUBLISH_INTERVAL_MIN);
        self.tick_mirrors();
        if !self.ctx.disk.is_writable()
            || self.is_on_scheduled_links()
            || self.is_leaving
            || !self.has_caught_up()
        {
            return;
        }
        let templates =
            self.catalogue.site_workloads().iter().filter(|name| self.catalogue.is_template(name));
        let sites =
            templates.map(|template| SiteOf { template: template.clone(), zone: self.zone().to_owned() });
        let mut own: BTreeMap<WorkloadName, SiteOf> = sites.map(|site| (site.name(), site)).collect();
        let mirrored = self.mirrors.statuses(self.ctx.wall_time()).map(|(name, _)| name);
        let names: BTreeSet<WorkloadName> =
            own.keys().chain(mirrored).chain(&self.published_mirrors).cloned().collect();
        let mut due_since = std::mem::take(&mut self.site_duties.change_due_since);
        for name in names {
            let before = self.own_site_record(&name);
            let mut record =
                SiteRecord { mirror: self.mirror_status_to_publish(&name, &before), ..before.clone() };
            let is_due = own.remove(&name).is_some_and(|site| {
                let waited = due_since.get(&name).map_or(Duration::ZERO, |since| now.since(*since));
                self.describe_own_site(&site, waited, &mut record)
            });
            if is_due {
                self.site_duties
                    .change_due_since
                    .insert(name.clone(), due_since.remove(&name).unwrap_or(now));
            } else if record.origin.is_some() || record.mirror.is_some() || record.status.is_some() {
                record.origin = self.catalogue.origin_in_effect(self.records.store(), &name);
            }
            self.publish_site_record(&name, before, record);
        }
    }

    fn own_site_record(&self, name: &WorkloadName) -> SiteRecord {
        let is_own = |(record, _): &(&Record, _)| record.id().author == self.ctx.me.into();
        site_records(self.records.store(), name)
            .find(is_own)
            .map(|(_, own)| (*own).clone())
            .unwrap_or_default()
    }

    fn publish_site_record(&mut self, name: &WorkloadName, before: SiteRecord, mut record: SiteRecord) {
        if record.mirror.is_some() {
            self.published_mirrors.insert(name.clone());
        } else if before.mirror.is_none() {
            self.published_mirrors.remove(name);
        }
        if record != before && !self.site_duties.published_at.contains_key(name) {
            (record.certificate, record.zone) =
                (self.own_node_info.certificate.to_vec(), self.zone().to_owned());
            self.site_duties.published_at.insert(name.clone(), self.ctx.now.mono);
            self.publish_record(RecordKind::SITE, name.as_str(), wire::encode(&record), Vec::new());
        }
    }

    /// Returns the live ground nodes of this zone that support sites.
    pub(super) fn live_site_nodes(&self) -> impl Iterator<Item = NodeId> {
        let supports_sites = |node: &NodeId| {
            self.nodes
                .get(node)
                .is_some_and(|info| info.labels.get(SITE_LABEL).is_some() && !info.is_scheduled())
        };
        self.membership.alive().filter(supports_sites)
    }

    /// Adds this node's part in its site's workload to `record`. Returns whether a change is due, which is made once
    /// it has been due for long enough.
    fn describe_own_site(&self, site: &SiteOf, waited: Duration, record: &mut SiteRecord) -> bool {
        let (name, store) = (site.name(), self.records.store());
        let Some(template) = self.catalogue.workloads().get(&site.template) else { return false };
        let first = rank::placers(name.as_str(), 0, self.live_site_nodes(), TARGET_COPY_COUNT);
        let (leads, is_active) =
            (first.first() == Some(&self.ctx.me), self.applies_here(&site.template, template));
        let own = self.catalogue.workloads().get(&name).filter(|own| own.uses.site.as_ref() == Some(site));
        let needs_voters =
            template.uses.needs_voters() || template.uses.per_site.iter().any(|of| of.lease_ms.is_some());
        if leads && is_active && own.is_none_or(|own| needs_voters && !own.has_data()) {
            let origin = self.new_origin(site, template, needs_voters);
            let is_due = origin.is_some();
            if is_due
                && waited >= CREATION_DELAY
                && record.origin.as_ref().map(|of| of.generation) < origin.as_ref().map(|of| of.generation)
            {
                (record.origin, record.status) =
                    (origin, Some(SiteStatus { is_active, version: None, generation: 0 }));
            }
            return is_due;
        }
        let Some(own) = own else { return false };
        let is_voter = self
            .leases
            .effective_voters_of(&name)
            .is_some_and(|voters| voters.lenders().contains(&self.ctx.me));
        if first.contains(&self.ctx.me) || is_voter {
            record.origin = self.catalogue.origin_in_effect(store, &name);
        }
        let published = site_status(store, site);
        let current =
            self.version_of_all_replicas(&name, own).map(|version| (Some(version), own.spec.generation));
        let last = published.as_ref().map(|status| (status.version.clone(), status.generation));
        let (version, generation) = current.or(last).unwrap_or_default();
        let deactivates =
            !is_active && published.as_ref().is_none_or(|status| status.is_active) && !template.spec.deleted;
        let status = SiteStatus { is_active: is_active || template.spec.deleted, version, generation };
        if leads && published.as_ref() != Some(&status) && (!deactivates || waited >= DEACTIVATION_DELAY) {
            // A record that already says this is older than another node's, and must be published again.
            record.certificate.clear();
            record.status = Some(status);
        } else if record.status.is_some() && published.is_some() {
            record.status = published;
        }
        leads && deactivates
    }

    /// Returns whether this zone has a node for a service, or for a service that uses a shared store.
    fn applies_here(&self, name: &WorkloadName, template: &DesiredWorkload) -> bool {
        let has_node = |desired: &DesiredWorkload| {
            let matches = |requires: Selector| self.nodes.values().any(|info| requires.matches(&info.labels));
            !desired.spec.deleted
                && requirements_in_zone(&desired.spec.requires, self.zone()).is_some_and(matches)
        };
        let Some(store) = SharedStoreName::from_owner_workload(name) else { return has_node(template) };
        let others =
            self.catalogue.site_workloads().iter().filter_map(|other| self.catalogue.workloads().get(other));
        let mut users =
            others.filter(|of| of.uses.per_site.is_some() && of.uses.shared_store_names().contains(&store));
        !template.deletes_stores_with_workload && users.any(has_node)
    }

    /// Returns the origin of a new workload of this site, unless the site's other nodes may be creating one too.
    fn new_origin(
        &self,
        site: &SiteOf,
        template: &DesiredWorkload,
        needs_voters: bool,
    ) -> Option<SiteOrigin> {
        let name = site.name();
        let members = self.nodes.iter().filter(|(_, info)| !info.is_scheduled() && info.left != Some(true));
        let (known, alive) =
            (members.clone().count(), members.filter(|(node, _)| self.membership.is_alive(**node)).count());
        let is_unknown_gateway = |(node, of): (NodeId, &std::sync::Arc<crate::summary::Summary>)| {
            of.zone == site.zone && of.office != Office::None && !self.nodes.contains_key(&node)
        };
        let head = self.catalogue.heads(&name).first().map(|head| &head.body);
        let is_taken = head.is_some_and(|head| {
            (head.voters().is_some() && !head.deletes_data())
                || (!head.spec.deleted && head.external_resources.site.is_none())
        });
        if is_taken
            || (needs_voters && (2 * alive <= known || self.zones.summaries().any(is_unknown_gateway)))
        {
            return None;
        }
        let lease_ms = template.uses.per_site.as_ref()?.lease_ms;
        let voters = match needs_voters {
            false => None,
            true => {
                let requires = requirements_in_zone(&template.spec.requires, &site.zone)?;
                let mut chosen = self.choose_voters_by_labels(&name, false, &requires);
                chosen.retain(|node| self.nodes.contains_key(node));
                let lease_ms = lease_ms.unwrap_or(LEASE.0.as_millis() as u64);
                let voters = match head.and_then(|deleted| deleted.voters()) {
                    Some(deleted) => Exclusive { lease_ms, ..deleted.with_forced_voters(chosen) },
                    None => Exclusive { voters: chosen, lease_ms, next: None },
                };
                Some(Some(voters).filter(|voters| voters.exceeded_limit(0).is_none())?)
            }
        };
        let (created_at, replaced) = (self.ctx.wall_time(), head.and_then(|head| head.stated_data_id()));
        Some(SiteOrigin {
            site: site.clone(),
            generation: head.map_or(1, |head| head.spec.generation.saturating_add(1)),
            created_at,
            data_id: voters.as_ref().map(|voters| new_data_id(created_at, replaced, voters)),
            voters,
            is_exclusive: lease_ms.is_some(),
            reachable_nodes: alive as u32,
        })
    }

    /// Returns the version of a workload's component, if all of its replicas run its current generation.
    fn version_of_all_replicas(&self, name: &WorkloadName, desired: &DesiredWorkload) -> Option<String> {
        let claims = self.catalogue.claims().get(name)?.iter().filter(|(holder, _)| self.counts(**holder));
        let mut running =
            claims.flat_map(|(_, claim)| &claim.ranges).filter(|of| of.phase == Phase::Running).peekable();
        let is_current =
            running.peek().is_some() && running.all(|of| of.generation == Some(desired.spec.generation));
        Some(desired.release.as_ref().ok().filter(|_| is_current)?.statement().version.clone())
    }

    /// Checks that a version changes only the data of a site's workload, and keeps a template's exclusivity.
    pub(super) fn validate_site_rules(
        &self,
        name: &WorkloadName,
        next: &WorkloadRecordBody,
    ) -> Result<(), SubmitError> {
        let known = self.catalogue.workloads().get(name);
        let lease_of = |uses: &Uses| uses.per_site.as_ref().map(|of| of.lease_ms);
        let leases = known.and_then(|known| lease_of(&known.uses)).zip(lease_of(&next.external_resources));
        if leases.is_some_and(|(before, after)| before != after) {
            return Err(SubmitError::SiteExclusivityChanged { name: name.clone() });
        }
        let site = known.and_then(|known| known.uses.site.as_ref());
        let Some((known, site)) = known.zip(site).filter(|_| !next.deletes_data()) else {
            return match &next.external_resources.site {
                Some(site) if !next.deletes_data() => {
                    Err(SubmitError::FollowsTemplate { name: name.clone(), template: site.template.clone() })
                }
                _ => Ok(()),
            };
        };
        let without_data = |spec: &WorkloadSpec| WorkloadSpec {
            generation: 0,
            exclusive: None,
            growth: None,
            origin: None,
            ..spec.clone()
        };
        let has_same_settings = |other: &WorkloadRecordBody| {
            without_data(&other.spec) == without_data(&next.spec)
                && other.external_resources == next.external_resources
                && other.routing == next.routing
                && other.websockets == next.websockets
        };
        let mut versions = self.catalogue.heads(name).iter().map(|head| &head.body).chain([&known.body]);
        let is_stop = next.spec.revoked_key_causing_stop().is_some()
            && next.external_resources.site.as_ref() == Some(site);
        match is_stop || versions.any(|other| has_same_settings(other)) {
            true => Ok(()),
            false => {
                Err(SubmitError::FollowsTemplate { name: name.clone(), template: site.template.clone() })
            }
        }
    }

    /// Makes the shared stores that exist in each site refer to those of this site.
    pub(crate) fn localise_shared_stores(&self, uses: &mut Uses) {
        uses.rename_shared_stores(|store| {
            let own = self
                .catalogue
                .is_template(store.owner_workload())
                .then(|| workload_at_site(store.owner_workload(), self.zone()));
            SharedStoreName::from_owner_workload(&own?)
        });
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the workloads that templates have in sites, including those that were deleted with their data kept.
    pub fn site_reports(&self) -> Vec<SiteReport> {
        let report = |name: &WorkloadName| {
            let desired = self.catalogue.workloads().get(name)?;
            let site = desired.uses.site.clone()?;
            let status = site_status(self.records.store(), &site);
            let is_current =
                status.as_ref().is_some_and(|status| status.generation == desired.spec.generation);
            Some(SiteReport { site, version: status.and_then(|status| status.version), is_current })
        };
        self.catalogue.site_workloads().iter().filter_map(report).collect()
    }

    /// Returns whether a workload stands for one in each site.
    pub fn is_template(&self, name: &WorkloadName) -> bool {
        self.catalogue.is_template(name)
    }

    /// Returns the templates that are deployed, and those of shared stores.
    pub fn templates(&self) -> Vec<WorkloadName> {
        self.catalogue
            .site_workloads()
            .iter()
            .filter(|name| self.catalogue.is_template(name))
            .cloned()
            .collect()
    }

    /// Returns the zones in reach that have a node with these labels.
    pub fn zones_matching(&self, requires: &Selector) -> BTreeSet<String> {
        let has_node = |(node, of): &(NodeId, &std::sync::Arc<crate::summary::Summary>)| {
            self.zones.is_recognized_leader(*node)
                && of.rooms.iter().any(|room| requires.matches(&room.labels))
        };
        let own =
            self.nodes.values().any(|info| requires.matches(&info.labels)).then(|| self.zone().to_owned());
        self.zones.summaries().filter(has_node).map(|(_, of)| of.zone.clone()).chain(own).collect()
    }

    /// Returns the workload that stands for each template in this site.
    pub fn own_site_workloads(&self) -> BTreeMap<WorkloadName, WorkloadName> {
        let is_running = |site: &SiteOf| site.zone == self.zone() && self.uses_of(&site.name()).is_some();
        let sites = self.site_reports().into_iter().map(|report| report.site).filter(is_running);
        sites.map(|site| (site.template.clone(), site.name())).collect()
    }
}
