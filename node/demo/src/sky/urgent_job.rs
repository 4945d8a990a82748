//! The demo's urgent job. It is submitted on the ground for any satellite, and the station of its first plan
//! then loses power. All plans and the result are read from the first node.

use super::board::StatusBoard;
use super::files;
use super::members::{MEMBERS, SATELLITE_TIER};
use super::script::Story;
use crate::assets::SATELLITE_IMAGE;
use crate::error::DemoError;
use crate::timeline::now_ms;
use orbweave_api::Client;
use orbweave_api::contacts::ContactsView;
use orbweave_api::job::{JobState, JobView};
use orbweave_model::{NodeId, Wall};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const JOB_NAME: &str = "urgent";
const PHASE: &str = "urgent-job";
/// Size of the job's input. Its upload takes two seconds, so the station fails before the job can finish.
const INPUT_BYTES: usize = 1 << 20;
/// The job's deadline, in real time: about one orbit.
const DEADLINE: Duration = Duration::from_secs(90);
/// The station stays down until the result has arrived, but at most this long.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Interval between requests for the job's plan, and for its state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The course of the urgent job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct UrgentJobReport {
    /// The plan before the station failed.
    pub first_plan: Option<Plan>,
    /// The last plan through another station.
    pub new_plan: Option<Plan>,
    /// The result, if it arrived by the deadline.
    pub result: Option<JobResult>,
}

/// The mesh's prediction for the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// The satellite that runs the job.
    pub satellite: &'static str,
    /// The station that receives the result.
    pub station: &'static str,
    /// Predicted real time from the submission to the result.
    pub result_after_ms: u64,
}

/// The result of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct JobResult {
    /// The node that signed the receipt.
    pub satellite: &'static str,
    /// Real time from the submission to the result.
    pub took_ms: u64,
    /// Whether the output is the checksum of the input.
    pub is_correct: bool,
}

impl UrgentJobReport {
    /// Returns a message if the step has failed.
    pub fn failure(&self) -> Option<String> {
        let failure = match (self.first_plan, self.new_plan, self.result) {
            (None, ..) => "was not assigned to a satellite".to_owned(),
            (Some(first), None, _) => format!("was not planned again after {} failed", first.station),
            (.., None) => format!("had no result within {DEADLINE:?}"),
            (.., Some(result)) if result.is_correct => return None,
            (.., Some(result)) => format!("returned a wrong checksum from {}", result.satellite),
        };
        Some(format!("the urgent job {failure}"))
    }

    /// Formats the report as a line of the demo's summary.
    pub fn format_summary(&self) -> String {
        let (Some(first), Some(new), Some(result), None) =
            (self.first_plan, self.new_plan, self.result, self.failure())
        else {
            return "Urgent job: failed.".to_owned();
        };
        format!(
            "Urgent job: planned for {} through {}, then for {} through {}; result after {} ms (real).",
            first.satellite, first.station, new.satellite, new.station, result.took_ms
        )
    }
}

impl Story<'_> {
    /// Submits the job, kills the station of its first plan, and waits for the result.
    pub async fn run_urgent_job(&mut self) -> Result<UrgentJobReport, DemoError> {
        let mut report = UrgentJobReport::default();
        let Some(client) = self.fleet.nodes.first().map(|node| node.client.clone()) else {
            return Ok(report);
        };
        let (board, input) = (self.board, SATELLITE_IMAGE.get(..INPUT_BYTES).unwrap_or(SATELLITE_IMAGE));
        board.announce_phase(
            PHASE,
            "An urgent job needs a satellite",
            "The job uploads 1 MiB and needs its checksum from orbit. Any satellite may run it.",
        );
        let (job, deadline) =
            (JobWatcher { client, board, submitted_ms: now_ms() }, Instant::now() + DEADLINE);
        // The upload can start before the command has exited.
        let planned = async { Ok(timeout_at(deadline, job.wait_for_plan(|_| true)).await) };
        let ((), planned) = tokio::try_join!(self.submit_urgent_job(input), planned)?;
        let Ok(first) = planned else { return Ok(report) };
        report.first_plan = Some(first);
        let Some(station) = MEMBERS.iter().position(|member| member.name == first.station) else {
            return Ok(report);
        };
        board.log_line(&format!("{} can answer first: {}", first.satellite, job.describe(first)));
        self.kill_node(station).await?;
        board.announce_phase(
            PHASE,
            format!("{} fails, and the job needs it", first.station),
            format!("The job was planned for {}: {}.", first.satellite, job.describe(first)),
        );

        let outage_ends = deadline.min(Instant::now() + OUTAGE_MAX);
        let mut ended = timeout_at(outage_ends, job.follow(first, &mut report.new_plan)).await;
        if ended.is_err() {
            self.restart_node(station).await?;
            ended = timeout_at(deadline, job.follow(first, &mut report.new_plan)).await;
        }
        let took_ms = now_ms().saturating_sub(job.submitted_ms);
        if !board.is_up(station) {
            self.restart_node(station).await?;
        }
        let worker = ended.ok().and_then(|view| Some(view.ends.first()?.receipt.as_ref()?.worker));
        let Some(satellite) = worker.and_then(|worker| job.name_of(worker)) else { return Ok(report) };
        let output = self.fleet.run_command(0, &["job", "logs", JOB_NAME]).await?;
        let checksum: String = Sha256::digest(input).iter().map(|byte| format!("{byte:02x}")).collect();
        let is_correct = output.contains(&checksum);
        report.result = Some(JobResult { satellite, took_ms, is_correct });
        let verdict = if is_correct { "correct" } else { "wrong" };
        board.announce_phase(
            PHASE,
            format!("{satellite} returned the {verdict} checksum at {}", job.format_simulated_time(took_ms)),
            format!("The satellite signed its result, and {} is back.", first.station),
        );
        Ok(report)
    }

    async fn submit_urgent_job(&self, input: &[u8]) -> Result<(), DemoError> {
        let root = self.fleet.root_dir();
        let component = root.join(files::JOB_COMPONENT).display().to_string();
        let input = format!("--input={}", files::write_atomically(root, "upload.bin", input)?.display());
        let requires = format!("--requires=tier={SATELLITE_TIER}");
        let deadline = format!("--deadline={}s", DEADLINE.as_secs());
        let args = [
            "job",
            "run",
            &component,
            "--name",
            JOB_NAME,
            &input,
            &requires,
            &deadline,
            "--cpu=100m",
            "--expect-time=2s",
            "--detach",
        ];
        self.fleet.run_command(0, &args).await.map(drop)
    }
}

/// Reads the job's plan and state from a ground node.
struct JobWatcher<'a> {
    client: Client,
    board: &'a StatusBoard,
    submitted_ms: u64,
}

impl JobWatcher<'_> {
    /// Waits until the job has ended, and meanwhile keeps `new_plan` up to date.
    async fn follow(&self, first: Plan, new_plan: &mut Option<Plan>) -> JobView {
        // A request for the job's state can wait for a dead coordinator, so the plan is polled separately.
        tokio::select! {
            view = self.wait_for_end() => view,
            never = self.announce_new_plans(first, new_plan) => match never {},
        }
    }

    async fn wait_for_end(&self) -> JobView {
        loop {
            match self.client.get::<JobView>(&format!("/v1/jobs/{JOB_NAME}")).await {
                Ok(view) if !matches!(view.state, JobState::Running | JobState::Indeterminate) => {
                    return view;
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn announce_new_plans(&self, first: Plan, new_plan: &mut Option<Plan>) -> Infallible {
        loop {
            let known = new_plan.map(|plan| (plan.satellite, plan.station));
            let is_new =
                |plan: &Plan| plan.station != first.station && Some((plan.satellite, plan.station)) != known;
            let plan = self.wait_for_plan(is_new).await;
            let before = new_plan.replace(plan).unwrap_or(first);
            let change = if plan.satellite == before.satellite { "needs another pass" } else { "takes over" };
            self.board.announce_phase(
                PHASE,
                format!("{} {change}: {}", plan.satellite, self.describe(plan)),
                format!("The first plan was for {}: {}.", first.satellite, self.describe(first)),
            );
        }
    }

    async fn wait_for_plan(&self, is_wanted: impl Fn(&Plan) -> bool) -> Plan {
        loop {
            match self.current_plan().await {
                Some(plan) if is_wanted(&plan) => return plan,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn current_plan(&self) -> Option<Plan> {
        let contacts: ContactsView = self.client.get("/v1/contacts").await.ok()?;
        let prediction = contacts.work.iter().find(|batch| batch.job.as_str() == JOB_NAME)?.prediction;
        Some(Plan {
            satellite: self.name_of(prediction.worker)?,
            station: self.name_of(prediction.through?)?,
            result_after_ms: prediction.result_ms?.saturating_sub(self.submitted_ms),
        })
    }

    fn name_of(&self, node: NodeId) -> Option<&'static str> {
        MEMBERS.iter().zip(&self.board.node_ids).find(|(_, id)| **id == node).map(|(member, _)| member.name)
    }

    fn describe(&self, plan: Plan) -> String {
        format!("result at {} through {}", self.format_simulated_time(plan.result_after_ms), plan.station)
    }

    /// Formats the simulated time of day at `after_ms` of real time after the submission.
    fn format_simulated_time(&self, after_ms: u64) -> String {
        let date =
            self.board.orbit_simulation.simulated_date(Wall(self.submitted_ms.saturating_add(after_ms)));
        let minutes = date.0 / 60_000;
        format!("{:02}:{:02} UTC", minutes / 60 % 24, minutes % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUCCESS: UrgentJobReport = UrgentJobReport {
        first_plan: Some(Plan { satellite: "one", station: "svalbard", result_after_ms: 4_000 }),
        new_plan: Some(Plan { satellite: "two", station: "troll", result_after_ms: 12_000 }),
        result: Some(JobResult { satellite: "two", took_ms: 12_300, is_correct: true }),
    };

    #[test]
    fn the_step_needs_both_plans_and_a_correct_result() {
        assert_eq!(SUCCESS.failure(), None);
        assert!(SUCCESS.format_summary().contains("one through svalbard, then for two through troll"));
        let wrong = SUCCESS.result.map(|result| JobResult { is_correct: false, ..result });
        for (report, expected) in [
            (UrgentJobReport::default(), "not assigned"),
            (UrgentJobReport { new_plan: None, ..SUCCESS }, "not planned again after svalbard failed"),
            (UrgentJobReport { result: None, ..SUCCESS }, "no result within 90s"),
            (UrgentJobReport { result: wrong, ..SUCCESS }, "wrong checksum from two"),
        ] {
            assert!(report.failure().is_some_and(|text| text.contains(expected)), "{report:?}");
            assert_eq!(report.format_summary(), "Urgent job: failed.");
        }
    }
}
