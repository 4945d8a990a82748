//! `rollout status` for a workload in many sites.

use super::outlook::{Goal, Outlook, State};
use super::{FleetRollout, wait};
use crate::args::RolloutArgs;
use crate::client::fleet::warn_if_partial;
use crate::client::workloads::fetch_rollout;
use crate::output::{self, Format, TextColour, cell, format_table, sanitise_for_terminal};
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::fleet::{Fleet, SiteHealth, SiteRevision, SiteStage, WaveState, WaveView};
use orbweave_api::types::RolloutView;
use orbweave_failure::Failure;
use orbweave_input::words::age;
use serde::Serialize;
use tokio::time::Instant;

/// The number of sites that are listed without `--all`.
const ROWS_MAX: usize = 20;

#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    rollout: Option<RolloutView>,
    outlook: &'a Outlook,
    fleet: &'a Fleet,
}

pub(in crate::workload) async fn show(
    client: &Client,
    mut rollout: FleetRollout,
    args: &RolloutArgs,
) -> Result<(), Failure> {
    let started = Instant::now();
    loop {
        let waited_ms = if args.wait { started.elapsed().as_millis() as u64 } else { u64::MAX };
        let goal = Goal { needs_settling: true, waited_ms };
        let outlook = rollout.outlook(goal);
        if args.wait && matches!(outlook.state, State::Progressing | State::Paused) {
            if started.elapsed() >= args.timeout.0 {
                return Err(wait::timeout_error(&rollout.summary(&outlook, goal), outlook, args.timeout.0));
            }
            rollout.poll(client).await?;
            continue;
        }
        warn_if_partial(&rollout.fleet);
        match args.output.format {
            Format::Json => {
                let in_zone = fetch_rollout(client, &args.name).await?;
                output::print_json(&Report { rollout: in_zone, outlook: &outlook, fleet: &rollout.fleet })?;
            }
            Format::Text => output::print(&rollout.format(&outlook, goal, args.all))?,
        }
        if outlook.state == State::Complete {
            rollout.describe_rest(goal).iter().for_each(|line| output::note(line));
        }
        let has_failed = args.wait && outlook.state == State::RolledBack;
        return if has_failed { Err(Failure::only_code(1)) } else { Ok(()) };
    }
}

impl FleetRollout {
    fn format(&self, outlook: &Outlook, goal: Goal, lists_all: bool) -> String {
        let mut text = self.summary(outlook, goal) + "\n";
        text.extend(outlook.fix.iter().map(|fix| format!("  {fix}\n")));
        if let Some(plan) = &self.workload.plan {
            let header = [
                "WAVE",
                "SELECTS",
                "STATE",
                "SITES",
                "UPDATED",
                "UPDATING",
                "FAILED",
                "LEFT OUT",
                "OUT OF REACH",
            ];
            text += &format!("\n{}", format_table(&header, plan.waves.iter().map(format_wave).collect()));
        }
        let mut sites: Vec<&SiteRevision> = self.workload.sites.iter().collect();
        let count = sites.len();
        if !lists_all && count > ROWS_MAX {
            sites.retain(|of| urgency(of).is_some());
            sites.sort_by_key(|of| urgency(of));
        }
        let unlisted = if lists_all { 0 } else { sites.len().saturating_sub(ROWS_MAX) };
        sites.truncate(sites.len() - unlisted);
        if !sites.is_empty() {
            let header = ["SITE", "WAVE", "RUNS", "STAGE", "DOWNLOAD", "HEALTH", "LAST CONTACT"];
            text += &format!(
                "\n{}",
                format_table(&header, sites.iter().map(|of| self.format_site(of)).collect())
            );
        }
        if sites.len() < count {
            let others = count - sites.len();
            text += &format!(
                "\n{others} sites are not listed, of which {unlisted} need attention; --all lists them\n"
            );
        }
        text
    }

    fn format_site(&self, of: &SiteRevision) -> Vec<Cell> {
        let plain = |text: Option<String>| cell(sanitise_for_terminal(text.as_deref().unwrap_or("-")), None);
        let wave =
            self.workload.plan.as_ref().zip(of.wave).and_then(|(plan, index)| plan.waves.get(index as usize));
        let runs = of
            .version
            .as_ref()
            .zip(of.generation)
            .map(|(version, generation)| format!("{version} (generation {generation})"));
        let hold = self.site(of).and_then(|site| site.hold.as_deref()).filter(|reason| !reason.is_empty());
        let stage = match (of.stage, hold) {
            (Some(SiteStage::Held), Some(reason)) => {
                format!("held: {}", reason.chars().take(40).collect::<String>())
            }
            (Some(SiteStage::Deviating), _)
                if of.pending_deviation().is_some() || of.health == SiteHealth::Down =>
            {
                "deviating, but the fix does not run".to_owned()
            }
            (Some(stage), _) => stage.as_str().to_owned(),
            (None, _) => "no report".to_owned(),
        };
        let stage_colour = match of.stage {
            Some(SiteStage::Updated) => Some(TextColour::Green),
            Some(SiteStage::Failed) => Some(TextColour::Red),
            _ => None,
        };
        let is_unhealthy = matches!(of.health, SiteHealth::Degraded | SiteHealth::Down);
        let contact = match self.site(of).and_then(|site| site.last_contact_ms) {
            _ if of.in_reach => "now".to_owned(),
            Some(at) => format!("{} ago", age(self.fleet.at_ms.saturating_sub(at))),
            None => "unknown".to_owned(),
        };
        vec![
            plain(Some(of.site.clone())),
            plain(wave.map(|wave| wave.name.clone())),
            plain(runs),
            cell(sanitise_for_terminal(&stage), stage_colour),
            plain(of.download_percent.map(|percent| format!("{percent}%"))),
            cell(
                format!("{} {}/{}", of.health.as_str(), of.running, of.wanted),
                is_unhealthy.then_some(TextColour::Red),
            ),
            cell(contact, (!of.in_reach).then_some(TextColour::Yellow)),
        ]
    }
}

fn format_wave(wave: &WaveView) -> Vec<Cell> {
    let (state, colour) = match wave.state {
        WaveState::Pending if wave.needs_approval => ("pending, needs approval", None),
        WaveState::Pending | WaveState::Unknown => ("pending", None),
        WaveState::AwaitingApproval => ("needs approval", Some(TextColour::Yellow)),
        WaveState::InProgress => ("in progress", Some(TextColour::Yellow)),
        WaveState::Passed => ("passed", Some(TextColour::Green)),
        WaveState::Stopped => ("stopped", Some(TextColour::Red)),
    };
    let sum = |stages: &[SiteStage]| {
        stages.iter().map(|stage| wave.counts.in_stage(*stage)).fold(0, u32::saturating_add)
    };
    let counts = [
        wave.counts.sites,
        sum(&[SiteStage::Updated]),
        sum(&[SiteStage::Updating, SiteStage::Canary]),
        sum(&[SiteStage::Failed]),
        sum(&[SiteStage::Held, SiteStage::OutsideWindow, SiteStage::Deviating]),
        wave.counts.sites.saturating_sub(wave.counts.in_reach),
    ];
    let texts = [&wave.name, &wave.selects].map(|text| cell(sanitise_for_terminal(text), None));
    texts
        .into_iter()
        .chain([cell(state, colour)])
        .chain(counts.map(|count| cell(count.to_string(), None)))
        .collect()
}

/// Ranks the sites that need attention, the most urgent first.
fn urgency(of: &SiteRevision) -> Option<u8> {
    match of.stage {
        Some(SiteStage::Failed) => Some(0),
        _ if of.in_reach && of.health != SiteHealth::Healthy => Some(1),
        Some(SiteStage::Updated) => None,
        Some(SiteStage::Updating | SiteStage::Canary) | None if of.in_reach && of.admitted => Some(2),
        Some(SiteStage::Deviating | SiteStage::Held) => Some(3),
        Some(SiteStage::OutsideWindow) => Some(4),
        _ => (!of.in_reach && of.admitted).then_some(5),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::fleet::{FleetSite, FleetWorkload, SiteCounts};

    #[test]
    fn of_a_thousand_sites_only_the_most_urgent_are_listed() {
        let revision = |number: u32| SiteRevision {
            site: format!("site{number:04}"),
            in_reach: !number.is_multiple_of(5),
            admitted: true,
            stage: (!number.is_multiple_of(5)).then_some(if number == 999 {
                SiteStage::Failed
            } else {
                SiteStage::Updated
            }),
            generation: Some(2),
            wanted: 1,
            health: SiteHealth::Healthy,
            ..SiteRevision::default()
        };
        let sites: Vec<SiteRevision> = (0..1_000).map(revision).collect();
        let site = |of: &SiteRevision| FleetSite { name: of.site.clone(), ..FleetSite::default() };
        let fleet = Fleet { sites: sites.iter().map(site).collect(), ..Fleet::default() };
        let workload = FleetWorkload {
            name: "till".parse().unwrap(),
            per_site: true,
            generation: 2,
            version: "2".to_owned(),
            revision_mark: String::new(),
            previous_generation: Some(1),
            paused: false,
            canary_percent: None,
            plan: None,
            current_wave: None,
            failed_zone: None,
            counts: SiteCounts::default(),
            sites,
        };
        let (rollout, goal) = (
            FleetRollout { fleet, workload, is_own_site_done: false },
            Goal { needs_settling: true, waited_ms: 0 },
        );
        let text = rollout.format(&rollout.outlook(goal), goal, false);
        let rows: Vec<&str> = text.lines().filter(|line| line.starts_with("site")).collect();
        assert!(rows.len() == ROWS_MAX && rows[0].starts_with("site0999"), "{text}");
        assert!(
            text.contains("799 of 1000 sites are done") && text.contains("of which 181 need attention"),
            "{text}"
        );
        assert!(rollout.format(&rollout.outlook(goal), goal, true).lines().count() > 1_000);
    }
}
