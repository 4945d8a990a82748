//! Connects [waves](crate::waves) to the records: advances the fleet's rollouts on hubs, and pins the revision that
//! this site runs meanwhile.

use super::Node;
use crate::catalogue::{DesiredWorkload, Pin};
use crate::entry::{DatabaseEntry, KeptRevision};
use crate::fleet_records::{Deviation, LABEL_SETS_MAX, SitePolicy, Stage, UplinkUsage, WaveProgress};
use crate::interface::{Event, EventKind};
use crate::io::Write;
use crate::summary::Office;
use crate::update_plan::UpdatePlan;
use crate::waves::coordinating::{self, Site};
use crate::waves::gate::{self, Choice, Facts};
use crate::waves::{SitePlace, Standing, current_wave};
use crate::workload::Revision;
use orbweave_model::uses::SITE_CONFIG_KEY;
use orbweave_model::{Hash, Mono, NodeId, PublicKey, WorkloadName, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, RollbackGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time for which a wave still waits for a site that is out of reach. A site needs less to find another hub.
const REACH_GRACE: Duration = Duration::from_secs(90);
/// The time for which each hub leaves a step to those that rank before it, and the highest rank that counts.
const STEP_DELAY_PER_RANK: Duration = Duration::from_secs(4);
const RANK_MAX: usize = 8;
const WINDOW_CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Config = BTreeMap<String, String>;

#[derive(Debug, Default)]
pub(super) struct WaveDuties {
    /// `None` until the entries have been restored.
    kept_by_workload: Option<BTreeMap<WorkloadName, KeptRevision>>,
    pause: Option<Stage>,
    next_window_check_at: Mono,
    step_due_since: BTreeMap<WorkloadName, Mono>,
}

/// The state of a rollout in waves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WavesReport {
    /// The index of the wave in progress. It is [`UpdatePlan::wave_count`] once all have passed.
    pub current_wave: u32,
    /// The zone whose failure has stopped the rollout.
    pub failed_zone: Option<String>,
    /// The wave of each known site, and whether it may run the new revision.
    pub wave_by_zone: BTreeMap<String, (u32, bool)>,
}

fn kept_entry(name: &WorkloadName, kept: Option<&KeptRevision>) -> Write {
    let key = format!("kept revision {name}").into_bytes();
    match kept {
        Some(kept) => Write::PutEntry {
            key,
            value: wire::encode(&DatabaseEntry::KeptRevision(name.clone(), Box::new(kept.clone()))),
        },
        None => Write::DropEntry { key },
    }
}

impl Node {
    pub(super) fn restore_kept_revisions(&mut self, entries: &[DatabaseEntry]) {
        let kept = entries.iter().filter_map(|entry| match entry {
            DatabaseEntry::KeptRevision(name, kept) => Some((name.clone(), (**kept).clone())),
            _ => None,
        });
        self.wave_duties.kept_by_workload = Some(kept.collect());
        self.update_all_pins();
    }

    pub(super) fn kept_revision_writes(&self) -> Vec<Write> {
        self.wave_duties
            .kept_by_workload
            .iter()
            .flatten()
            .map(|(name, kept)| kept_entry(name, Some(kept)))
            .collect()
    }

    fn newest_record<T: Send + Sync + 'static, E>(
        &self,
        kind: RecordKind,
        key: &str,
        decode: fn(&[u8]) -> Result<T, E>,
    ) -> Option<Arc<T>> {
        self.newest(kind, key)?.read(decode).ok()
    }

    fn newest<'a>(&'a self, kind: RecordKind, key: &'a str) -> Option<&'a Record> {
        self.records.store().rivals(kind, key).max_by_key(|record| (record.hlc(), record.digest()))
    }

    fn wave_progress(&self, name: &WorkloadName, revision_mark: u64) -> WaveProgress {
        let records = self.records.store().rivals(RecordKind::WAVES, name.as_str());
        let all = records
            .filter_map(|record| record.read(WaveProgress::decode).ok())
            .filter(|of| of.revision_mark == revision_mark);
        all.max_by_key(|progress| progress.rank())
            .map_or(WaveProgress { revision_mark, ..WaveProgress::default() }, |of| (*of).clone())
    }

    /// Returns a workload with its plan, if its newest revision goes through waves.
    fn planned(&self, name: &WorkloadName) -> Option<(&DesiredWorkload, &UpdatePlan)> {
        let desired = self
            .catalogue
            .workloads()
            .get(name)
            .filter(|of| of.rollout().is_some() && of.runs_in_each_zone())?;
        Some((desired, desired.body.update_plan.as_deref()?))
    }

    fn own_standing(&self, name: &WorkloadName) -> Standing {
        let is_alone = !self.zones.is_multi_zone() && self.known_zones.iter().next().is_none();
        // A satellite is no site, and gets no record of the waves.
        let Some((desired, plan)) = self.planned(name).filter(|_| !is_alone && !self.is_on_scheduled_links())
        else {
            return Standing::Admitted;
        };
        let sets = self.own_label_sets();
        let place = SitePlace::new(
            (name, &desired.spec.requires, plan),
            self.zone(),
            sets.iter().copied().take(LABEL_SETS_MAX),
        );
        place.standing(plan, &self.wave_progress(name, desired.revision_mark()))
    }

    /// Handles a change of the record about the waves or the deviation of a workload, by the name in its manifest.
    pub(super) fn update_pin_of_manifest(&mut self, name: &WorkloadName) {
        self.update_pin(name);
        self.update_pin(&orbweave_model::uses::workload_at_site(name, self.zone()));
    }

    pub(super) fn resolve_deviation(&mut self, key: &str) {
        let Some((name, zone)) = Deviation::parse_key(key) else { return };
        let revision = self
            .newest_record(RecordKind::DEVIATION, key, Deviation::decode)
            .and_then(|of| of.revision.clone());
        let release = revision.and_then(|of| Release::read(&of.release, &*self.ctx.signature_verifier).ok());
        self.catalogue.set_deviating_component(&name, zone, release.map(|of| (of.blake3, of.size)));
        self.update_pin_of_manifest(&name);
        self.prefetch_as_carrier(&name);
    }

    pub(super) fn update_all_pins(&mut self) {
        let now = self.ctx.wall_time();
        self.wave_duties.pause =
            self.site_policy(self.zone()).and_then(|policy| match (&policy.hold, &policy.window) {
                (Some(_), _) => Some(Stage::Held),
                (None, window) => window
                    .as_ref()
                    .filter(|of| of.start(now).is_none_or(|start| start > now))
                    .map(|_| Stage::OutsideWindow),
            });
        let kept = self.wave_duties.kept_by_workload.iter().flat_map(BTreeMap::keys);
        for name in self.catalogue.workloads().keys().chain(kept).cloned().collect::<BTreeSet<_>>() {
            self.update_pin(&name);
        }
    }

    /// Decides which revision of a workload this site runs, and records it for a later hold.
    pub(super) fn update_pin(&mut self, name: &WorkloadName) {
        let Some(all_kept) = &self.wave_duties.kept_by_workload else { return };
        let runs_here = |desired: &&DesiredWorkload| {
            !desired.spec.deleted
                && desired.revoked_key.is_none()
                && desired.uses.per_site.is_none()
                && desired.uses.site.as_ref().is_none_or(|site| site.zone == self.zone())
                && self
                    .nodes
                    .values()
                    .map(|info| &**info)
                    .chain([&self.own_node_info])
                    .any(|info| desired.spec.requires.matches(&info.labels))
        };
        let (pin, kept) = self
            .catalogue
            .workloads()
            .get(name)
            .filter(runs_here)
            .map_or((None, None), |desired| self.choose_pin(name, desired, all_kept.get(name)));
        if all_kept.get(name) != kept.as_ref() {
            self.ctx.queue_uncounted_write(kept_entry(name, kept.as_ref()));
            let all_kept = self.wave_duties.kept_by_workload.get_or_insert_default();
            match kept {
                Some(kept) => all_kept.insert(name.clone(), kept),
                None => all_kept.remove(name),
            };
        }
        let pin = self.add_fallback(name, pin);
        if self
            .catalogue
            .workloads()
            .get(name)
            .is_some_and(|desired| !Pin::is_same(desired.pin.as_ref(), pin.as_ref()))
        {
            self.with_catalogue(|catalogue, ctx, _| catalogue.set_pin(ctx, name, pin));
        }
    }

    fn choose_pin(
        &self,
        name: &WorkloadName,
        desired: &DesiredWorkload,
        kept: Option<&KeptRevision>,
    ) -> (Option<Arc<Pin>>, Option<KeptRevision>) {
        let manifest_name = desired.uses.site.as_ref().map_or(name, |site| &site.template);
        let deviation = self.deviation(manifest_name, self.zone());
        let plan = self.planned(manifest_name).map(|(_, plan)| plan);
        if deviation.is_none() && plan.is_none() && self.site_policy(self.zone()).is_none() {
            return (None, None);
        }
        let (mark, previous) =
            (desired.revision_mark(), desired.rollout().and_then(|rollout| rollout.previous.as_ref()));
        let facts = Facts {
            has_deviation: deviation.is_some(),
            standing: self.own_standing(manifest_name),
            pause: self.wave_duties.pause,
            has_kept_revision: kept.is_some(),
            was_behind: (self.fleet.status(self.zone()).and_then(|status| status.workload(manifest_name)))
                .is_some_and(|of| {
                    of.revision_mark != mark
                        || matches!(of.stage, Stage::Waiting | Stage::Held | Stage::OutsideWindow)
                }),
            has_started: kept.is_some_and(|kept| kept.started_mark == Some(mark)),
            has_failed_here: self.replica_agent.has_rollout_failed(name, mark),
        };
        let at_site = |config: Option<&Config>| {
            config.map_or(desired.uses.config.clone(), |config| self.config_at_site(desired, config))
        };
        let choice = gate::choose(facts);
        let (stage, revision, config) = match (choice, &deviation, kept, previous) {
            (Choice::Deviation, Some(of), ..) => {
                (Some(Stage::Deviating), of.revision.clone(), at_site(of.config.as_ref()))
            }
            (Choice::Kept(stage), _, Some(kept), _) => {
                (Some(stage), Some(kept.revision.clone()), kept.config.clone())
            }
            (Choice::Previous(stage), _, _, Some(previous)) => (
                Some(stage),
                Some(previous.clone()),
                at_site(plan.and_then(|plan| plan.previous_config.as_ref())),
            ),
            _ => (None, None, desired.uses.config.clone()),
        };
        let revision = revision.unwrap_or_else(|| desired.spec.revision());
        let started_mark =
            (stage.is_none() || (facts.has_started && facts.standing != Standing::Stopped)).then_some(mark);
        let kept = match choice {
            Choice::Deviation => kept.cloned(),
            _ => Some(KeptRevision { started_mark, revision: revision.clone(), config: config.clone() }),
        };
        // Other zones fetch the component from the one in which it was deployed.
        let is_origin = desired.spec.origin.is_some_and(|node| self.nodes.contains_key(&node));
        let downloads_newest =
            is_origin || (matches!(choice, Choice::Kept(_)) && facts.standing == Standing::Admitted);
        let pin = stage.map(|stage| {
            let key = Deviation::key(manifest_name, self.zone());
            let fix = self.newest(RecordKind::DEVIATION, &key).filter(|_| stage == Stage::Deviating);
            let author = fix.map_or_else(|| self.manifest_author(desired), |fix| fix.id().author);
            self.new_pin(desired, (stage, downloads_newest), (revision, author), config)
        });
        (pin, kept)
    }

    pub(super) fn new_pin(
        &self,
        desired: &DesiredWorkload,
        (stage, downloads_newest): (Stage, bool),
        (revision, author): (Revision, PublicKey),
        config: Config,
    ) -> Arc<Pin> {
        let is_trusted = |release: &Release| {
            let statement = release.statement();
            statement
                .part_publishers()
                .map(|(_, key)| key)
                .chain([statement.publisher])
                .all(|key| !self.authority.is_revoked(&key))
        };
        let known = desired
            .pins()
            .filter(|pin| pin.revision.release == revision.release)
            .find_map(|pin| pin.release.clone().ok().filter(is_trusted));
        // An operator has signed that this release may run, so a lower sequence number is no rollback.
        let verify = || {
            let (now, check) = (self.ctx.wall_time(), &*self.ctx.signature_verifier);
            Release::verify_for_resume(&revision.release, &self.authority, &RollbackGuard::new(), now, check)
                .map_err(|why| why.to_string())
        };
        Arc::new(Pin {
            stage,
            downloads_newest,
            release: known.map_or_else(verify, Ok),
            revision_hash: revision.run_key(),
            revision,
            author,
            config,
            before_deviation: None,
        })
    }

    /// Adds the values for this site to the configuration in a manifest.
    fn config_at_site(&self, desired: &DesiredWorkload, config: &Config) -> Config {
        let template =
            desired.uses.site.as_ref().and_then(|site| self.catalogue.workloads().get(&site.template));
        let own =
            template.and_then(|template| template.uses.per_site.as_ref()?.config_by_zone.get(self.zone()));
        let zone = desired.uses.config.get_key_value(SITE_CONFIG_KEY).filter(|_| template.is_some());
        config
            .iter()
            .chain(own.into_iter().flatten())
            .chain(zone)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    pub(super) fn tick_waves(&mut self) {
        let now = self.ctx.now.mono;
        if self.wave_duties.next_window_check_at <= now
            && self.site_policy(self.zone()).is_some_and(|of| of.window.is_some())
        {
            self.wave_duties.next_window_check_at = now + WINDOW_CHECK_INTERVAL;
            self.update_all_pins();
        }
        let mut due_since = std::mem::take(&mut self.wave_duties.step_due_since);
        if self.zones.own_zone_leader() != Some(self.ctx.me)
            || self.zones.is_own_zone_leaf()
            || !self.has_caught_up()
            || !self.ctx.disk.is_writable()
        {
            return;
        }
        let planned = self.catalogue.workloads().iter().filter(|(_, of)| of.body.update_plan.is_some());
        for name in planned.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let Some((next, delay)) = self.next_step(&name) else { continue };
            let since = due_since.remove(&name).unwrap_or(now);
            if since + delay > now {
                self.wave_duties.step_due_since.insert(name, since);
                continue;
            }
            if let Some(zone) = &next.failed_zone {
                let event = Event::new(EventKind::RolledBack, format!("{name} is rolled back in all sites"));
                self.ctx.emit_event(event.of(&name).because(format!("the new revision failed in {zone}")));
            }
            self.publish_record(RecordKind::WAVES, name.as_str(), wire::encode(&next), Vec::new());
        }
    }

    /// Returns the progress that this hub should publish, and the time for which it leaves that to other hubs.
    fn next_step(&self, name: &WorkloadName) -> Option<(WaveProgress, Duration)> {
        let (desired, plan) = self.planned(name)?;
        let before = self.wave_progress(name, desired.revision_mark());
        if before.failed_zone.is_some() || current_wave(plan, &before) == plan.wave_count() {
            // A second hub repeats the result, so that it outlives the revocation of the first.
            let records = self.records.store().rivals(RecordKind::WAVES, name.as_str());
            let is_same = |record: &&Record| {
                record
                    .read(WaveProgress::decode)
                    .is_ok_and(|of| (of.revision_mark, of.step) == (before.revision_mark, before.step))
            };
            let authors: Vec<NodeId> =
                records.filter(is_same).map(|record| record.id().author.into()).collect();
            let is_needed = authors.len() == 1 && authors != [self.ctx.me];
            let delay = STEP_DELAY_PER_RANK * (1 + u32::from(self.ctx.me.as_bytes()[0]) % RANK_MAX as u32);
            return is_needed.then(|| (self.as_own(before), delay));
        }
        let leaders = || {
            self.zones
                .summaries()
                .filter(|(node, of)| of.office == Office::Leader && self.zones.is_recognized_leader(*node))
        };
        let in_reach: BTreeSet<&str> =
            leaders().map(|(_, of)| of.zone.as_str()).chain([self.zone()]).collect();
        let origin = desired.spec.origin.and_then(|node| {
            self.nodes.contains_key(&node).then(|| self.zone()).or(self.fleet.zone_of_node(node))
        });
        // A few sites that are cut off together must not take the rollout into their own hands.
        let is_connected = self.zones.leaves_in_reach().next().is_some()
            || origin.is_some_and(|zone| in_reach.contains(zone))
            || 2 * in_reach.len() > self.known_zones.iter().count() + 1;
        let mut sites = self.sites_of(name, (desired, plan), &in_reach);
        let mut next = coordinating::advance(plan, &before, &mut sites);
        let is_paused = desired.rollout()?.paused && next.failed_zone.is_none();
        if !is_connected || is_paused || sites.is_empty() || (next == before && before.step > 0) {
            return None;
        }
        next.step = next.step.saturating_add(1);
        let key = |zone: &str| (Some(zone) != origin, Hash::of(format!("{name}@{zone}").as_bytes()));
        let own = key(self.zone());
        let rank = leaders()
            .filter(|(node, of)| !self.zones.is_leaf_gateway(*node) && key(&of.zone) < own)
            .take(RANK_MAX)
            .count();
        Some((self.as_own(next), STEP_DELAY_PER_RANK * rank as u32))
    }

    fn as_own(&self, progress: WaveProgress) -> WaveProgress {
        WaveProgress {
            certificate: self.own_node_info.certificate.to_vec(),
            zone: self.zone().to_owned(),
            ..progress
        }
    }

    fn sites_of(
        &self,
        name: &WorkloadName,
        (desired, plan): (&DesiredWorkload, &UpdatePlan),
        in_reach: &BTreeSet<&str>,
    ) -> Vec<Site<'_>> {
        let (mark, now) = (desired.revision_mark(), self.ctx.wall_time());
        let sites = self.fleet.statuses().filter_map(|(zone, written_at, status)| {
            let report = Some(status.workload(name)?).filter(|of| of.revision_mark == mark);
            let seen_at =
                if in_reach.contains(zone) { now } else { self.known_zones.reached_at(zone).max(written_at) };
            // A site without a node in service, or without budget for the download, counts as offline.
            let is_unable = report.is_some_and(|of| of.wanted == 0)
                || (status.uplink.as_ref().is_some_and(UplinkUsage::is_exhausted)
                    && report.is_none_or(|of| of.download_percent != Some(100)));
            Some(Site {
                zone,
                place: SitePlace::new((name, &desired.spec.requires, plan), zone, status.label_sets.iter()),
                is_in_reach: seen_at + REACH_GRACE > now && !is_unable,
                seen_at,
                stage: report.map(|of| of.stage),
                healthy_since: report.and_then(|of| of.healthy_since),
            })
        });
        sites.collect()
    }

    /// Returns whether a leaf must get a record of waves now. One that would go on waiting needs none.
    pub(super) fn do_waves_concern(&self, record: &Record, zone: &str) -> bool {
        let needs = || {
            let (name, status) = (record.id().key.parse().ok()?, self.fleet.status(zone)?);
            let ((desired, plan), report) = (self.planned(&name)?, status.workload(&name)?);
            let progress = record.read(WaveProgress::decode).ok()?;
            let place = SitePlace::new((&name, &desired.spec.requires, plan), zone, status.label_sets.iter());
            let has_started = report.revision_mark == progress.revision_mark
                && matches!(report.stage, Stage::Updating | Stage::Canary | Stage::Updated);
            Some(match place.standing(plan, &progress) {
                Standing::Admitted => !has_started || current_wave(plan, &progress) == plan.wave_count(),
                Standing::Waiting => false,
                Standing::Stopped => true,
            })
        };
        needs().unwrap_or(true)
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the hold and the window of a zone, if it has either.
    pub fn site_policy(&self, zone: &str) -> Option<Arc<SitePolicy>> {
        self.newest_record(RecordKind::SITE_POLICY, zone, SitePolicy::decode)
            .filter(|policy| **policy != SitePolicy::default())
    }

    /// Returns the revision that a zone runs instead of the fleet's. `name` is the name in the manifest.
    pub fn deviation(&self, name: &WorkloadName, zone: &str) -> Option<Arc<Deviation>> {
        self.records.store().of_kind(RecordKind::DEVIATION).next()?;
        self.newest_record(RecordKind::DEVIATION, &Deviation::key(name, zone), Deviation::decode)
            .filter(|of| of.revision.is_some())
    }

    /// Returns the state of a workload's waves, if its newest revision goes through any. A leaf knows only itself.
    pub fn waves_report(&self, name: &WorkloadName) -> Option<WavesReport> {
        let (desired, plan) = self.planned(name)?;
        let progress = self.wave_progress(name, desired.revision_mark());
        let describe = |site: Site<'_>| {
            (
                site.zone.to_owned(),
                (
                    site.place.wave(plan, &progress),
                    site.place.standing(plan, &progress) == Standing::Admitted,
                ),
            )
        };
        Some(WavesReport {
            current_wave: current_wave(plan, &progress),
            wave_by_zone: self
                .sites_of(name, (desired, plan), &BTreeSet::new())
                .into_iter()
                .map(describe)
                .collect(),
            failed_zone: progress.failed_zone.clone(),
        })
    }

    /// Returns the share of requests for a workload's canary, in percent, and its slots in this zone.
    pub fn canary_slots(&self, name: &WorkloadName) -> Option<(u8, BTreeSet<u32>)> {
        let desired = self
            .catalogue
            .workloads()
            .get(name)
            .filter(|desired| desired.is_in_canary() && desired.pin.is_none())?;
        let previous = desired.rollout()?.previous.as_ref()?.generation;
        let ranges = self
            .catalogue
            .claims()
            .get(name)?
            .iter()
            .filter(|(holder, _)| self.counts(**holder))
            .flat_map(|(_, claim)| &claim.ranges);
        let updated = ranges.filter(|range| range.generation.is_some_and(|generation| generation > previous));
        Some((
            desired.body.canary?.percent,
            updated.flat_map(|range| range.slots.start..range.slots.end).collect(),
        ))
    }
}
