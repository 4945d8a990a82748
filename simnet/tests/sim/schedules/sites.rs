//! Tests of schedules that run in each site.

use super::{DAY, Mesh, REMOVAL, job_at};
use crate::{assert_no_violations, secs};
use orbweave_core::schedules::{ChangeError, Problem, ScheduleChange};
use orbweave_model::Label;
use orbweave_model::uses::{EXTENSIONS_LABEL, SITE_LABEL};
use orbweave_simnet::{BEGIN, Cluster, Faults, HostOptions};

const PER_SITE: ScheduleChange = ScheduleChange { is_removal: false, is_forced: false, is_per_site: true };
const ZONES: [&str; 6] = ["cloud", "ship", "factory", "factory", "factory", "late"];
const SHIP: usize = 1;
const LATE: usize = 5;

fn fleet(seed: u64) -> Mesh {
    let options = |zone: &str| {
        let labels = [
            (EXTENSIONS_LABEL, "1"),
            (SITE_LABEL, zone),
            ("tier", if zone == "cloud" { zone } else { "site" }),
        ];
        let label = |(key, value): (&str, &str)| Label { key: key.to_owned(), value: value.to_owned() };
        let labels = labels.into_iter().map(label).collect();
        HostOptions { zone: zone.to_owned(), labels, ..HostOptions::default() }
    };
    let mut mesh = Mesh::with(Cluster::with(ZONES.map(options).into(), seed, Faults::default()));
    mesh.plan.job.requires = "tier=site".parse().unwrap();
    mesh
}

#[track_caller]
fn assert_ran(mesh: &Mesh, zone: &str, minutes: impl IntoIterator<Item = u64>) {
    assert_no_violations(&mesh.cluster);
    let runs = mesh.runs.borrow();
    let ran: Vec<String> = runs.keys().filter_map(|key| Some(key.strip_suffix(zone)?.to_owned())).collect();
    assert_eq!(ran, minutes.into_iter().map(job_at).collect::<Vec<_>>(), "{zone}");
}

#[test]
fn each_site_runs_one_job_per_tick_through_outages_and_changes() {
    for seed in 0..3 {
        let mut mesh = fleet(seed);
        mesh.cluster.partition(&[LATE]);
        mesh.run_to(1, 10);
        mesh.change(0, PER_SITE).unwrap();
        assert_eq!(mesh.change(0, ScheduleChange::default()), Err(ChangeError::PerSiteChanged));
        mesh.run_to(3, 5);
        mesh.cluster.heal();
        mesh.run_to(4, 10);
        mesh.cluster.partition(&[SHIP]);
        mesh.cluster.restart(SHIP, secs(5));
        mesh.cluster.restart(2, secs(100));
        mesh.run_to(6, 20);
        mesh.plan.cron = "*/2 * * * *".into();
        mesh.change(0, PER_SITE).unwrap();
        mesh.run_to(10, 5);
        mesh.cluster.heal();
        mesh.run_to(14, 20);
        mesh.change(0, REMOVAL).unwrap();
        mesh.run_to(18, 30);
        assert_ran(&mesh, "cloud", []);
        assert_ran(&mesh, "factory", [2, 3, 4, 5, 6, 8, 10, 12, 14]);
        assert_ran(&mesh, "ship", (2..=10).chain([12, 14]));
        assert_ran(&mesh, "late", [4, 5, 6, 8, 10, 12, 14]);
    }
}

#[test]
fn a_site_keeps_its_version_until_it_has_the_next_component() {
    let mut mesh = fleet(1);
    mesh.run_to(1, 10);
    mesh.change(0, PER_SITE).unwrap();
    mesh.run_to(2, 20);
    mesh.plan.job.release = mesh.cluster.world.release("program", 2, BEGIN - DAY, BEGIN + DAY).into();
    (mesh.plan.cron, mesh.uploads) = ("*/2 * * * *".into(), false);
    mesh.change(0, PER_SITE).unwrap();
    mesh.run_to(3, 10);
    mesh.cluster.restart(SHIP, secs(5));
    mesh.run_to(5, 10);
    assert_eq!(mesh.report(SHIP).problems, [Problem::NotStartedInSite]);
    mesh.uploads = true;
    mesh.change(0, PER_SITE).unwrap();
    mesh.run_to(8, 30);
    for zone in ["ship", "factory"] {
        assert_ran(&mesh, zone, [2, 3, 4, 5, 6, 8]);
    }
    assert_eq!(mesh.report(SHIP).problems, []);
}
