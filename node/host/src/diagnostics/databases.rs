//! Findings about, and measurements of, the SQLite databases that this node uses or mirrors.

use orbweave_api::databases::DatabaseMetrics;
use orbweave_api::finding::Finding;
use orbweave_api::sql::FILE_EXCESS_BYTES_MAX;
use orbweave_core::Node;
use orbweave_data::{DatabaseProblem, DatabaseReport, Databases, MirrorCopy};
use orbweave_input::words::{age, bytes};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Wall, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a copy may lag behind its mirror without a finding, as it does while the mirror catches up.
const COPY_LAG_MAX: Duration = Duration::from_secs(60);

pub(super) fn findings(databases: &Databases, now: Wall) -> Vec<Finding> {
    let open = databases.database_reports().into_iter().filter_map(database_finding);
    open.chain(databases.mirror_copies().into_iter().filter_map(|copy| copy_finding(&copy, now))).collect()
}

pub fn metrics(databases: &Databases, node: &Node) -> Vec<DatabaseMetrics> {
    let specs: BTreeMap<_, _> = node.specifications().map(|(name, spec, _)| (name, spec)).collect();
    let namespace =
        |name: &WorkloadName| specs.get(name).map(|spec| spec.namespace()).unwrap_or_default().to_string();
    let open = databases.database_reports().into_iter().map(|of| DatabaseMetrics {
        namespace: namespace(&of.workload),
        workload: of.workload,
        name: of.name,
        used_bytes: of.used_bytes,
        limit_bytes: Some(of.limit_bytes),
        is_damaged: Some(of.problem == Some(DatabaseProblem::Damaged)),
        mirror_as_of_ms: None,
    });
    let copies = databases.mirror_copies().into_iter().filter(|of| of.has_mirror).map(|of| DatabaseMetrics {
        namespace: namespace(&of.workload),
        workload: of.workload,
        name: of.name,
        used_bytes: None,
        limit_bytes: None,
        is_damaged: None,
        mirror_as_of_ms: of.as_of.map(|as_of| as_of.0),
    });
    open.chain(copies).collect()
}

/// Names the copies that other nodes cannot rebuild from this node's mirrors.
pub fn irreplaceable_copies(databases: &Databases) -> impl Iterator<Item = String> {
    let is_stalled =
        |copy: &MirrorCopy| copy.behind_since.is_some_and(|since| since.elapsed() > COPY_LAG_MAX / 6);
    let copies = databases.mirror_copies().into_iter();
    copies
        .filter(move |copy| copy.as_of.is_some() && is_stalled(copy))
        .map(|copy| format!("the last whole version of {}", subject(&copy.workload, &copy.name)))
}

fn subject(workload: &WorkloadName, name: &str) -> String {
    format!("the database {name} of {}", SharedStoreName::format_workload_or_store_name(workload))
}

fn database_finding(report: DatabaseReport) -> Option<Finding> {
    let subject = subject(&report.workload, &report.name);
    let owner = SharedStoreName::format_workload_or_store_name(&report.workload);
    Some(match report.problem? {
        DatabaseProblem::Damaged => Finding::error(
            "database-damaged",
            format!("a part of {subject} is missing from its store, so some statements fail"),
            format!(
                "restore an export with `orbweave store import {owner}/sqlite:{} FILE --replace`",
                report.name
            ),
        ),
        DatabaseProblem::MigrationsWait(reason) => Finding::warning(
            "database-migrations",
            format!("a replica cannot start until it has checked the migrations of {subject}: {reason}"),
            format!("see `orbweave voters {owner}`"),
        ),
        DatabaseProblem::NearlyFull
            if report.file_bytes > Some(report.limit_bytes + FILE_EXCESS_BYTES_MAX) =>
        {
            let (file, limit) = (bytes(report.file_bytes?), bytes(report.limit_bytes));
            let mib = orbweave_sqlite::store_bytes_for(report.file_bytes?).div_ceil(1 << 20);
            Finding::warning(
                "database-full",
                format!("the file of {subject} has {file}, but its limit is {limit}, so it cannot grow"),
                format!("raise its size in `uses.sqlite` to at least `{{ mesh: {mib}Mi }}`, and deploy"),
            )
        }
        DatabaseProblem::NearlyFull => Finding::warning(
            "database-full",
            format!("{subject} uses {} of {}", bytes(report.used_bytes?), bytes(report.limit_bytes)),
            "delete rows, or raise its size in `uses.sqlite` and deploy".to_owned(),
        ),
    })
}

fn copy_finding(copy: &MirrorCopy, now: Wall) -> Option<Finding> {
    copy.behind_since.filter(|since| copy.has_mirror && since.elapsed() > COPY_LAG_MAX)?;
    let subject = subject(&copy.workload, &copy.name);
    let state = match copy.as_of {
        Some(as_of) => format!("queries see a version that is {} old", age(now.0.saturating_sub(as_of.0))),
        None => "queries may fail".to_owned(),
    };
    Some(match &copy.failure {
        Some(reason) => Finding::error(
            "database-mirror",
            format!("this node cannot update its copy of {subject}, and {state}: {reason}"),
            "check this node's disk; the copy continues by itself".to_owned(),
        ),
        None => Finding::warning(
            "database-mirror",
            format!("the mirror of {subject} lacks a part of its newest version, so {state}"),
            "wait for the mirror to catch up (`orbweave sites`)".to_owned(),
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::finding::Level;
    use orbweave_sqlite::Follower;
    use std::time::Instant;

    fn report(problem: Option<DatabaseProblem>) -> DatabaseReport {
        DatabaseReport {
            workload: "shop".parse().unwrap(),
            name: "default".to_owned(),
            used_bytes: Some(4 << 20),
            file_bytes: Some(4 << 20),
            limit_bytes: 4 << 20,
            problem,
        }
    }

    #[test]
    fn a_damaged_database_is_an_error_that_an_import_fixes() {
        assert!(database_finding(report(None)).is_none());
        let report = DatabaseReport { name: "orders".to_owned(), ..report(Some(DatabaseProblem::Damaged)) };
        let finding = database_finding(report).unwrap();
        assert_eq!((&*finding.code, finding.level), ("database-damaged", Level::Error));
        assert!(finding.fix.unwrap().contains("store import shop/sqlite:orders FILE --replace"));
    }

    #[test]
    fn a_copy_is_reported_once_it_has_trailed_its_mirror_for_a_minute() {
        let (directory, now) = (tempfile::tempdir().unwrap(), Wall(7_200_000));
        let copy = MirrorCopy {
            workload: "till".parse().unwrap(),
            data_id: Wall(1),
            name: "default".to_owned(),
            as_of: Some(Wall(3_600_000)),
            recovery_count: 0,
            behind_since: Some(Instant::now() - COPY_LAG_MAX - Duration::from_secs(1)),
            failure: None,
            has_mirror: true,
            follower: Follower::open(directory.path()).unwrap(),
        };
        for unreported in [
            MirrorCopy { behind_since: None, ..copy.clone() },
            MirrorCopy { behind_since: Some(Instant::now()), ..copy.clone() },
            MirrorCopy { has_mirror: false, ..copy.clone() },
        ] {
            assert!(copy_finding(&unreported, now).is_none());
        }
        for (copy, level, text) in [
            (copy.clone(), Level::Warning, &*format!("a version that is {} old", age(3_600_000))),
            (MirrorCopy { as_of: None, ..copy.clone() }, Level::Warning, "queries may fail"),
            (MirrorCopy { failure: Some("no space".to_owned()), ..copy }, Level::Error, "no space"),
        ] {
            let finding = copy_finding(&copy, now).unwrap();
            assert_eq!((&*finding.code, finding.level), ("database-mirror", level));
            assert!(finding.what.contains(text), "{finding:?}");
        }
    }

    #[test]
    fn only_a_larger_size_helps_a_file_above_its_limit() {
        let fix = |file_bytes| {
            let report =
                DatabaseReport { file_bytes: Some(file_bytes), ..report(Some(DatabaseProblem::NearlyFull)) };
            database_finding(report).unwrap().fix.unwrap()
        };
        assert!(fix(4 << 20).starts_with("delete rows"));
        assert_eq!(fix(12 << 20), "raise its size in `uses.sqlite` to at least `{ mesh: 25Mi }`, and deploy");
    }
}
