//! Checks of contact plans, and of the jobs that run across contacts.

use super::format_names;
use orbweave_api::finding::Finding;
use orbweave_model::{Wall, WorkloadName};
use std::collections::BTreeSet;

/// A batch whose result is not predicted to reach the ground by its deadline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LateBatch {
    pub job: WorkloadName,
    pub deadline: Wall,
    /// The predicted time of the result, or `None` if the known passes cannot complete the batch.
    pub result_at: Option<Wall>,
}

/// Reports that the contacts file or its catalogue has changed, and the new version cannot be used.
pub fn unusable_file_finding(reason: &str) -> Finding {
    Finding::warning(
        "contacts-file",
        format!("the previous contact plan remains in effect: {reason}"),
        "correct the contact file or its catalogue; the node reloads them automatically",
    )
}

/// Lists the nodes that have not confirmed an operator's plan, each with the time at which it was signed.
pub fn undelivered_plans_finding(plans: &[(String, Wall)]) -> Option<Finding> {
    plans.first()?;
    let plans: Vec<String> = plans.iter().map(|(name, at)| format!("{name} (set at {at} UTC)")).collect();
    let what = format!("a new contact plan waits for the next contact of {}", format_names(&plans));
    Some(Finding::ok("contacts-undelivered", what))
}

/// Reports nodes on scheduled links, and stations, that run a release without jobs across contacts.
pub fn outdated_nodes_finding(workers: &[String], stations: &[String]) -> Option<Finding> {
    let parts = [(workers, "run"), (stations, "relay")].into_iter().filter(|(names, _)| !names.is_empty());
    let parts: Vec<String> = parts
        .map(|(names, verb)| format!("{} cannot {verb} jobs across contacts", format_names(names)))
        .collect();
    parts.first()?;
    Some(Finding::warning(
        "contacts-version",
        format!("because of an older version, {}", parts.join(", and ")),
        "install this version on those nodes, then on each: orbweave down && orbweave up -d",
    ))
}

/// Reports satellites whose orbital elements are outdated. Each comes with the warning about its elements.
pub fn outdated_elements_finding(satellites: &[(String, String)]) -> Option<Finding> {
    let (first, warning) = satellites.first()?;
    let names: Vec<String> = satellites.iter().map(|(name, _)| name.clone()).collect();
    Some(Finding::warning(
        "contacts-elements",
        format!("the predicted passes of {} are unreliable; for {first}, {warning}", format_names(&names)),
        format!("send current elements: orbweave contacts set {first} FILE"),
    ))
}

/// Reports late batches, with the details of the one whose deadline is first.
pub fn late_batches_finding(batches: &[LateBatch]) -> Option<Finding> {
    let LateBatch { job, deadline, result_at } = batches.iter().min_by_key(|batch| batch.deadline)?;
    let jobs: BTreeSet<String> = batches.iter().map(|batch| batch.job.to_string()).collect();
    let jobs = format_names(&Vec::from_iter(jobs));
    let subject = match batches.len() {
        1 => format!("1 batch of {jobs} is predicted to miss its deadline"),
        count => format!("{count} batches of {jobs} are predicted to miss their deadline"),
    };
    let prediction = match result_at {
        Some(at) => format!("a result is expected at {at} UTC"),
        None => "no known pass can deliver a result".to_owned(),
    };
    Some(Finding::warning(
        "contacts-late",
        format!("{subject}: {job} is due at {deadline} UTC, but {prediction}"),
        format!(
            "restore or add a station, or run the job again with a later --deadline; see `orbweave job get \
             {job}` and `orbweave contacts`"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undelivered_plan_is_not_a_problem() {
        assert_eq!(undelivered_plans_finding(&[]), None);
        let found = undelivered_plans_finding(&[("sat-1".to_owned(), Wall(0))]).unwrap();
        assert!(!found.is_wrong() && found.what.ends_with("sat-1 (set at 1970-01-01 00:00:00 UTC)"));
    }

    #[test]
    fn outdated_nodes_are_named_with_their_role() {
        assert_eq!(outdated_nodes_finding(&[], &[]), None);
        assert_eq!(
            outdated_nodes_finding(&["sat-1".to_owned()], &["oslo".to_owned()]).unwrap().what,
            "because of an older version, sat-1 cannot run jobs across contacts, and oslo cannot relay jobs \
             across contacts"
        );
    }

    #[test]
    fn late_batch_with_the_first_deadline_is_described() {
        let late =
            |job: &str, deadline, result_at| LateBatch { job: job.parse().unwrap(), deadline, result_at };
        let batches = [late("tiles", Wall(2_000), None), late("fire", Wall(1_000), Some(Wall(9_000)))];
        assert_eq!(late_batches_finding(&[]), None);
        assert!(
            late_batches_finding(&batches[..1]).unwrap().what.ends_with("no known pass can deliver a result")
        );
        assert_eq!(
            late_batches_finding(&batches).unwrap().what,
            "2 batches of fire and tiles are predicted to miss their deadline: fire is due at 1970-01-01 \
             00:00:01 UTC, but a result is expected at 1970-01-01 00:00:09 UTC"
        );
    }
}
