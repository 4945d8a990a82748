//! Verifies that the checkers detect known defects. Each defect is injected, and seeds are run until the
//! responsible checker reports the expected violation.
//!
//! Each search starts at its own seed and enables only that checker, so that no defect is detected by
//! accident.
//!
//! Most defects are detected with the first seed. One that needs more than a few dozen seeds indicates a weak
//! checker.

use crate::check::{self, Violation};
use crate::cluster::Cluster;
use crate::cluster::data::CHECKER_NAME as DATA_CHECKER_NAME;
use crate::hooks::{Checker, Observed};
use crate::run::{Run, RunOptions};
use crate::schedule::{Scenario, Schedule};
use crate::sites::{self, Outcome};
use orbweave_model::plant::{self, DataDefect, Plant};
use serde::Serialize;

/// Number of independent searches for each injected defect, each of which starts at a different seed.
pub const STARTS: u32 = 10;
/// Maximum number of seeds to run in one search for an injected defect. The starting seeds of consecutive
/// searches are also this far apart.
pub const SEEDS_MAX: u32 = 1_000;
/// Name of the check that compares two runs of the same seed.
const TRACE_CHECKER_NAME: &str = "trace";

/// Name of the checker that reports unmet expectations of a scenario.
const EXPECTATION_CHECKER_NAME: &str = "expectation";

/// Returns the dedicated scenario that exposes a defect, or `None` if randomly generated runs suffice.
const fn scenario_for_defect(defect: Plant) -> Option<&'static str> {
    match defect {
        Plant::LeaseFromTheAnswer => Some(include_str!("../scenarios/exclusive-late-answers.toml")),
        Plant::VoterForgets => Some(include_str!("../scenarios/exclusive-restarts.toml")),
        Plant::FenceUnchecked | Plant::FollowsUnsealed => {
            Some(include_str!("../scenarios/exclusive-storm.toml"))
        }
        Plant::TakeoverReadsOne | Plant::ReceiptFromOne => Some(include_str!("../scenarios/jobs-storm.toml")),
        Plant::StopAfterIgnored => Some(include_str!("../scenarios/contract-small-side.toml")),
        Plant::SurrogateStays => Some(include_str!("../scenarios/contract-holder-dead.toml")),
        Plant::CustodyEndsEarly => Some(include_str!("../scenarios/messages-storm.toml")),
        Plant::ReadFromOne | Plant::PromiseBroken => Some(include_str!("../scenarios/stores-storm.toml")),
        _ => None,
    }
}

/// The violation that an injected defect is expected to cause: the reporting checker and a part of its
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sign {
    /// Name of the checker that detects the defect.
    pub checker: &'static str,
    /// A substring of the checker's message.
    pub words: &'static str,
}

/// Returns the violation that a defect is expected to cause.
pub const fn sign_of(defect: Plant) -> Sign {
    let (checker, words) = match defect {
        Plant::SmallerReadingWins => ("records", "replaces the newer"),
        Plant::AnotherAuthorSupersedes => ("records", "but not in its memory"),
        Plant::DeletionForgotten => ("records", "but not in its memory"),
        Plant::TimerUnguarded => ("offers", "which it knows to be held"),
        Plant::PromiseBeforePersistence => ("promises-kept", "not durable"),
        Plant::SelfDoubtOff => ("deaths", "without entering self-doubt"),
        Plant::AdmissionSkipped => ("placement", "do not"),
        Plant::LoserDrainsFirst | Plant::BothRivalsDrain | Plant::DrainDropsTheLast => {
            ("work-kept", "for no reason")
        }
        Plant::OneVerdictSuffices => ("deaths", "only one watcher"),
        Plant::LastRangeDropped => ("reconciled", "lacks"),
        Plant::HoldBackOff => ("records", "too early"),
        Plant::SignatureUnchecked => ("records", "without a valid signature"),
        Plant::HashOrder => (TRACE_CHECKER_NAME, ""),
        Plant::GateIgnored => ("rollouts", "before its turn"),
        Plant::RollbackUndone => ("rollouts", "was rolled back"),
        Plant::SplitZoneCountedOnce => ("allotments", "holds for another"),
        Plant::AllotmentsAddedTwice => ("work-kept", "for no reason"),
        Plant::QuotaAtPlacerOnly => ("placement", "not in the specification"),
        Plant::LeaseFromTheAnswer | Plant::VoterForgets | Plant::FollowsUnsealed => {
            ("one-at-a-time", "and so does")
        }
        Plant::TakeoverReadsOne | Plant::ReceiptFromOne => ("jobs", "and now"),
        Plant::FenceUnchecked => ("keepers", "which is older than"),
        Plant::StopAfterIgnored => (EXPECTATION_CHECKER_NAME, "instances of"),
        Plant::SurrogateStays => (EXPECTATION_CHECKER_NAME, "covered"),
        Plant::CustodyEndsEarly => ("messages", "never received"),
        Plant::ReadFromOne | Plant::PromiseBroken => ("stores", "not linearizable"),
    };
    Sign { checker, words }
}

/// A known defect that can be injected into the nodes to test the simulator's checkers.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// A defect that ordinary random runs or a dedicated scenario expose.
    General(Plant),
    /// A defect in the handling of stored data. Random runs with a `[data]` table expose it.
    StoredData(DataDefect),
}

impl Defect {
    /// Returns all defects.
    pub fn all() -> impl Iterator<Item = Self> {
        Plant::ALL.into_iter().map(Self::General).chain(
            DataDefect::ALL
                .iter()
                .chain(DataDefect::OF_SITES)
                .chain(DataDefect::OF_MESSAGES)
                .chain(DataDefect::OF_DATABASES)
                .copied()
                .map(Self::StoredData),
        )
    }

    /// Returns the defect's name, as shown in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::General(plant) => plant.name(),
            Self::StoredData(defect) => defect.name(),
        }
    }

    const fn expected_violation(self) -> Sign {
        let (checker, words) = match self {
            Self::General(defect) => return sign_of(defect),
            Self::StoredData(DataDefect::SkipsObjectCopy) => ("handover", "lacks the bytes"),
            Self::StoredData(DataDefect::SkipsWritesAfterInitialCopy) => ("handover", "lacks the key"),
            Self::StoredData(DataDefect::LaterSpecificationWins) => ("handover", "neither read nor exported"),
            Self::StoredData(DataDefect::ValuesUnverified) => (DATA_CHECKER_NAME, "a read returned Some"),
            Self::StoredData(DataDefect::WipedVoterCountsAsCopy) => ("liveness", "cannot reach its data"),
            Self::StoredData(DataDefect::ExclusiveWorkNeedsNoQuorum) => ("one-at-a-time", "and so does"),
            Self::StoredData(
                DataDefect::MirrorFollowsOlderCopy
                | DataDefect::MirrorAppliesBeforeDisk
                | DataDefect::MirrorValuesUnconfirmed,
            ) => ("mirror-order", ""),
            Self::StoredData(DataDefect::MirrorSkipsDigest) => ("mirror-age", ""),
            Self::StoredData(DataDefect::MirrorServedWithoutQuorum) => ("mirror-truth", ""),
            Self::StoredData(DataDefect::MirrorAcceptsWrites) => ("read-only", ""),
            Self::StoredData(DataDefect::SiteDataLeavesHome) => ("home", ""),
            Self::StoredData(DataDefect::ServesDuringRestore) => ("sales", ""),
            Self::StoredData(DataDefect::ExpiryBreaksSite) => ("autonomy", ""),
            // A lost reading shows as soon as a later one arrives.
            Self::StoredData(DataDefect::MessageOnOneDisk | DataDefect::OrderEndsAtFailover) => ("order", ""),
            Self::StoredData(DataDefect::QueueNotTakenOver) => ("loss", ""),
            Self::StoredData(DataDefect::OfflineSiteSkipped) => ("every-site", ""),
            Self::StoredData(DataDefect::LostSwapCountsAsFailed) => ("repeated-transaction", ""),
            Self::StoredData(DataDefect::ReadSkipsHead) => ("stale-read", ""),
            Self::StoredData(DataDefect::UnconfirmedPagesRevealed) => ("dirty-read", ""),
            Self::StoredData(DataDefect::SweepIgnoresEpoch) => ("missing-blob", ""),
            Self::StoredData(DataDefect::CompactionDropsNewerLog) => ("partial-transaction", ""),
            Self::StoredData(_) => (DATA_CHECKER_NAME, "a read returned None"),
        };
        Sign { checker, words }
    }

    /// Injects this defect into all later runs on this thread.
    pub fn inject(self) {
        match self {
            Self::General(defect) => plant::sow(Some(defect)),
            Self::StoredData(defect) => DataDefect::inject(Some(defect)),
        }
    }

    /// Injects this defect and runs seeds until a checker detects it, like [`search`].
    pub fn search_until_detected(
        self,
        start: u32,
        seeds_max: u32,
        options: &RunOptions,
    ) -> Option<(u32, String)> {
        let defect = match self {
            Self::General(plant) => return search(plant, start, seeds_max, options),
            Self::StoredData(defect) => defect,
        };
        let generate = if DataDefect::OF_DATABASES.contains(&defect) {
            Scenario::generate_with_database
        } else {
            Scenario::generate_with_stored_data
        };
        let run = |seed| Run::from_scenario(generate(seed, &options.faults), seed);
        DataDefect::inject(Some(defect));
        let sign = self.expected_violation();
        let in_sites =
            |outcome: Outcome| Some(outcome.failure.filter(|of| of.checker == sign.checker)?.to_string());
        let found = run_seeds_until_detected(start, seeds_max, |seed| match defect {
            _ if DataDefect::OF_SITES.contains(&defect) => in_sites(sites::run(seed)),
            _ if DataDefect::OF_MESSAGES.contains(&defect) => in_sites(sites::messages::run(seed)),
            _ => find_violation(run(seed), sign),
        });
        DataDefect::inject(None);
        found
    }

    /// Summarizes the searches for this defect, like [`PlantReport::of`].
    pub fn summarize_searches(self, mut searches: Vec<Option<u32>>) -> PlantReport {
        // Unsuccessful searches sort last.
        searches.sort_by_key(|seeds| seeds.unwrap_or(u32::MAX));
        PlantReport {
            name: self.name(),
            caught: !searches.is_empty() && searches.iter().all(Option::is_some),
            checker: self.expected_violation().checker,
            median_seeds: searches.get(searches.len() / 2).copied().flatten().unwrap_or(SEEDS_MAX),
        }
    }
}

/// The results of the searches for an injected defect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlantReport {
    /// Name of the defect.
    pub name: &'static str,
    /// Whether every search detected the defect.
    pub caught: bool,
    /// Name of the checker that is expected to detect the defect.
    pub checker: &'static str,
    /// Median number of seeds that a search needed.
    pub median_seeds: u32,
}

impl PlantReport {
    /// Summarizes the searches for a defect. Each entry is the number of seeds that a search needed, or
    /// `None` if it failed.
    pub fn of(defect: Plant, searches: Vec<Option<u32>>) -> Self {
        Defect::General(defect).summarize_searches(searches)
    }
}

/// Injects a defect in this thread and runs seeds until it is detected. Returns the number of seeds run and
/// the checker's message. The defect is removed afterwards.
pub fn search(defect: Plant, start: u32, seeds_max: u32, options: &RunOptions) -> Option<(u32, String)> {
    let shows = |seed| {
        if defect == Plant::HashOrder {
            detect_nondeterminism(seed, options)
        } else {
            detect_defect_with_seed(defect, seed, options)
        }
    };
    plant::sow(Some(defect));
    let found = run_seeds_until_detected(start, seeds_max, shows);
    plant::sow(None);
    found
}

/// Runs consecutive seeds until `detect` returns a message. `start` is the index of the search, which
/// determines the first seed. Returns the number of seeds run, and the message.
fn run_seeds_until_detected(
    start: u32,
    seeds_max: u32,
    detect: impl Fn(u64) -> Option<String>,
) -> Option<(u32, String)> {
    let from = u64::from(start) * u64::from(SEEDS_MAX);
    (0..seeds_max).find_map(|k| Some((k + 1, detect(from + u64::from(k))?)))
}

/// Runs one seed with an injected defect. Returns the checker's message if the expected violation occurs.
fn detect_defect_with_seed(defect: Plant, seed: u64, options: &RunOptions) -> Option<String> {
    let run = match scenario_for_defect(defect) {
        Some(text) => Run::of(Schedule::parse(text).ok()?, seed),
        None => Run::new(seed, options),
    };
    find_violation(run, sign_of(defect))
}

/// Executes a run and returns the violation that matches `sign`, if any.
fn find_violation(run: Run, sign: Sign) -> Option<String> {
    let checker = check::invariants_and_liveness().into_iter().find(|checker| checker.name() == sign.checker);
    let watch =
        |checker| Box::new(FilteredChecker { checker, required_substring: sign.words }) as Box<dyn Checker>;
    let run = run.with_checkers(checker.into_iter().map(watch).collect());
    // Another expectation of the scenario may fail first, so do not stop at the first violation.
    let report = if sign.checker == EXPECTATION_CHECKER_NAME { run } else { run.until_broken() }.execute();
    let is_match =
        |violation: &&Violation| violation.checker == sign.checker && violation.words.contains(sign.words);
    report.violations.iter().find(is_match).map(ToString::to_string)
}

/// Detects nondeterminism by running a seed twice and comparing the traces.
fn detect_nondeterminism(seed: u64, options: &RunOptions) -> Option<String> {
    let trace = || Run::new(seed, options).with_checkers(Vec::new()).execute().trace;
    let (one, other) = (trace(), trace());
    (one != other).then(|| format!("seed {seed} produced trace {one} in one run and {other} in the next"))
}

/// A wrapper that reports only those violations of a checker that contain a given substring.
struct FilteredChecker {
    checker: Box<dyn Checker>,
    required_substring: &'static str,
}

impl FilteredChecker {
    fn filter_outcome(&self, outcome: Result<(), String>) -> Result<(), String> {
        outcome
            .or_else(|message| if message.contains(self.required_substring) { Err(message) } else { Ok(()) })
    }
}

impl Checker for FilteredChecker {
    fn name(&self) -> &'static str {
        self.checker.name()
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let outcome = self.checker.observe(cluster, host, event);
        self.filter_outcome(outcome)
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        let outcome = self.checker.at_end(cluster);
        self.filter_outcome(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_counts_its_seeds_and_stops_at_its_limit() {
        let tenth = |seed: u64| (seed % 10 == 9).then(String::new);
        assert_eq!(run_seeds_until_detected(0, SEEDS_MAX, tenth), Some((10, String::new())));
        assert_eq!(run_seeds_until_detected(3, SEEDS_MAX, tenth), Some((10, String::new())));
        assert_eq!(run_seeds_until_detected(0, 9, tenth), None);
    }

    #[test]
    fn an_unsuccessful_search_is_reported() {
        let report = |searches: &[Option<u32>]| PlantReport::of(Plant::HoldBackOff, searches.to_vec());
        assert!(report(&[Some(1), Some(9), Some(4)]).caught);
        assert_eq!(report(&[Some(1), Some(9), Some(4)]).median_seeds, 4);
        assert!(!report(&[Some(1), None, Some(4)]).caught);
        assert_eq!(report(&[None, Some(2), None]).median_seeds, SEEDS_MAX);
        assert!(!report(&[]).caught);
    }

    #[test]
    fn each_defect_names_an_existing_checker() {
        let known: Vec<&str> =
            check::invariants_and_liveness().iter().map(|checker| checker.name()).collect();
        let has_own_checkers = |defect: &Defect| {
            DataDefect::OF_SITES
                .iter()
                .chain(DataDefect::OF_MESSAGES)
                .chain(DataDefect::OF_DATABASES)
                .any(|of| *defect == Defect::StoredData(*of))
        };
        for defect in Defect::all().filter(|defect| !has_own_checkers(defect)) {
            let Sign { checker, .. } = defect.expected_violation();
            let is_known = [TRACE_CHECKER_NAME, EXPECTATION_CHECKER_NAME, DATA_CHECKER_NAME]
                .contains(&checker)
                || known.contains(&checker);
            assert!(is_known, "{}: {checker}", defect.name());
        }
    }

    /// Covers two defects that are quick to detect. `simnet plants` covers all of them.
    #[test]
    fn a_defect_is_detected_only_while_injected() {
        let faults = crate::FaultOptions { faults_s: 60, ..crate::FaultOptions::default() };
        let options = RunOptions { nodes: 6, faults };
        for defect in [Plant::SmallerReadingWins, Plant::HashOrder] {
            assert!(search(defect, 0, 5, &options).is_some(), "{}", defect.name());
        }
        assert_eq!(
            detect_defect_with_seed(Plant::SmallerReadingWins, 0, &options),
            None,
            "the defect has been removed"
        );
        assert_eq!(detect_nondeterminism(0, &options), None, "the defect has been removed");
    }
}
