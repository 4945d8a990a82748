//! Tests that the committed scenarios pass, and that errors in scenario files are located.

use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{Report, Run, Schedule};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Scenarios that take minutes. Run them manually, for example with
/// `simnet run simnet/scenarios/lan-300-failover.toml`.
const SLOW_SCENARIOS: &[&str] = &[
    "c2m-610.toml",
    "c2m.toml",
    "lan-300-failover.toml",
    "lan-300-join.toml",
    "lan-300-leave.toml",
    "partition-14-days.toml",
    "partition-24-hours.toml",
    "partition-30-minutes.toml",
    "shapes-5000.toml",
    "starlink-shell.toml",
    "steady-100.toml",
    "steady-1000.toml",
    "steady-10000.toml",
    "wan-300-failover.toml",
    "wan-300-quiet.toml",
    "zone-half-lost.toml",
    // `tests/sim/zones.rs` covers these two with fewer nodes.
    "zone-gateways-lost.toml",
    "zone-lost.toml",
];

fn scenarios_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

fn scenario_files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the scenario directory is readable");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|path| path.extension().is_some_and(|e| e == "toml"));
    files.sort();
    assert!(!files.is_empty());
    files
}

fn read(path: &Path) -> Scenario {
    let text = std::fs::read_to_string(path).expect("a scenario");
    let Scenario { mut schedule, paths, data } =
        Scenario::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    if let Some(matrix) = schedule.links.matrix.clone() {
        let measured = path.parent().expect("the scenario has a parent directory").join(matrix);
        let measured = std::fs::read_to_string(measured).expect("measured round trips");
        schedule.links.read_matrix(&measured).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let sites =
            schedule.hosts.iter().flat_map(|group| (0..group.count.unwrap_or(1)).map(|k| group.site_of(k)));
        let last = sites.max().unwrap_or(0) as usize;
        assert!(schedule.links.round_trip_us.len() >= (last + 1).pow(2), "{}: too few sites", path.display());
    }
    let dir = path.parent().expect("the scenario has a parent directory");
    let load = |name: &str| std::fs::read_to_string(dir.join(name)).map_err(|e| format!("{name}: {e}"));
    let schedule = schedule.load(load).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    Scenario { schedule, paths, data }
}

fn run(path: &Path, seed: u64) -> Report {
    let scenario = read(path);
    let seed = scenario.schedule.seed.unwrap_or(seed);
    Run::from_scenario(scenario, seed).execute()
}

/// Runs scenarios in parallel, one per CPU, and asserts that each passes.
fn assert_all_pass(paths: &[PathBuf]) {
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(path) = paths.get(next.fetch_add(1, Ordering::Relaxed)) {
            let report = run(path, 0);
            assert_eq!(report.failure(), None, "{}: {report:#?}\n{}", path.display(), report.story);
        }
    };
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        (0..workers).for_each(|_| drop(scope.spawn(work)));
    });
}

/// `.ci/night` also runs these scenarios with another seed.
#[test]
fn every_committed_scenario_passes() {
    let is_long =
        |path: &PathBuf| path.file_name().is_some_and(|name| SLOW_SCENARIOS.iter().any(|long| name == *long));
    let (long, short): (Vec<PathBuf>, Vec<PathBuf>) =
        scenario_files(&scenarios_dir()).into_iter().partition(is_long);
    long.iter().for_each(|path| drop(read(path)));
    assert_all_pass(&short);
}

#[test]
fn regression_scenarios_pass() {
    assert_all_pass(&scenario_files(&scenarios_dir().join("regressions")));
}

#[test]
fn scenario_errors_report_line_and_field() {
    let error = |text: &str| Schedule::parse(text).expect_err("the scenario is invalid").to_string();
    let unknown = error("name = \"x\"\n\n[[hosts]]\nname = \"node\"\ncuont = 5\n");
    assert!(unknown.contains("line 5") && unknown.contains("cuont"), "{unknown}");
    let wrong = error("name = \"x\"\n[[hosts]]\nname = \"node\"\ncount = \"five\"\n");
    assert!(wrong.contains("line 4") && wrong.contains("count"), "{wrong}");
    let unknown_host = error(
        "name = \"x\"\n[[hosts]]\nname = \"a\"\n[[event]]\nat-ms = 1\ndo = { crash = [\"a\"] }\n\n[[event]]\nat-ms = 2\ndo = { crash = [\"b\"] }\n",
    );
    assert!(
        unknown_host.contains("line 8")
            && unknown_host.contains("event.do")
            && unknown_host.contains("\"b\""),
        "{unknown_host}"
    );
    let action =
        error("name = \"x\"\n[[hosts]]\nname = \"a\"\n[[event]]\nat-ms = 1\ndo = { crush = [\"a\"] }\n");
    assert!(action.contains("line 6") && action.contains("crush"), "{action}");
    let duplicate = error("name = \"x\"\n[[hosts]]\nname = \"a\"\n[[hosts]]\nname = \"a\"\n");
    assert!(duplicate.contains("line 4") && duplicate.contains("hosts.name"), "{duplicate}");
}

#[test]
fn an_expectation_that_does_not_hold_is_a_violation() {
    let text = "name = \"x\"\n[[hosts]]\nname = \"node\"\ncount = 3\n[[event]]\nat-ms = 9_000\ndo = { deploy = { workload = \"app\", node = \"node-0\", replicas = 2 } }\n[[expect]]\nthat = { placed = { workload = \"app\", replicas = 3 } }\n";
    let report = Run::of(Schedule::parse(text).expect("a scenario"), 1).execute();
    assert_eq!(report.failure(), Some("expectation"), "{report:#?}");
}

/// Runs two nodes that are partitioned for two minutes, while 50 of 200 records change on each side. With so
/// many changes, comparing ranges costs half as much as sending the records.
fn run_partition_scenario(round_trips: u32) -> Report {
    let change = |from_ms: u32, first: u32, node: &str| {
        format!(
            "[[repeat]]\nfrom-ms = {from_ms}\nevery-ms = 1_000\ntimes = 50\nfirst = {first}\ndo = {{ deploy = {{ workload = \"app-{{n}}\", node = \"{node}\", replicas = 0, variable = 1 }} }}\n"
        )
    };
    let text = format!(
        "name = \"x\"\nfaults-s = 200\n[[hosts]]\nname = \"node\"\ncount = 2\n[[repeat]]\nfrom-ms = 5_000\nevery-ms = 10\ntimes = 200\ndo = {{ deploy = {{ workload = \"app-{{n}}\", node = \"node-0\", replicas = 0 }} }}\n[[event]]\nat-ms = 20_000\ndo = {{ split = [\"node-1\"] }}\n{}{}[[event]]\nat-ms = 140_000\ndo = {{ join = [\"node-1\"] }}\n[[expect]]\nthat = {{ reunited = {{ ms = 60_000, round-trips = {round_trips}, overhead-percent = 100 }} }}\n",
        change(21_000, 0, "node-0"),
        change(21_500, 100, "node-1"),
    );
    Run::of(Schedule::parse(&text).expect("a scenario"), 1).execute()
}

#[test]
fn reconvergence_cost_is_measured_and_checked() {
    let report = run_partition_scenario(4);
    assert_eq!(report.failure(), None, "{report:#?}");
    let [reunion] = &report.reunions[..] else { panic!("{:?}", report.reunions) };
    assert!((100..=104).contains(&reunion.differing), "{reunion:?}");
    assert!(
        reunion.session_bytes * 10 > reunion.differing_bytes * 9 && reunion.round_trips >= 2.0,
        "{reunion:?}"
    );
}

#[test]
fn reconciliation_with_too_many_round_trips_is_a_violation() {
    assert_eq!(run_partition_scenario(1).failure(), Some("expectation"));
}

#[test]
fn expectation_is_checked_before_an_event_at_the_same_time() {
    let text = "name = \"x\"\n[[hosts]]\nname = \"node\"\ncount = 3\n[[event]]\nat-ms = 9_000\ndo = { crash = [\"node-2\"] }\n[[expect]]\nat-ms = 9_000\nthat = \"members-agree\"\n[[expect]]\nat-ms = 9_001\nthat = \"members-agree\"\n";
    let report = Run::of(Schedule::parse(text).expect("a scenario"), 1).execute();
    let at: Vec<u64> = report.violations.iter().map(|violation| violation.at_ms).collect();
    assert_eq!(at, [9_001], "{report:#?}");
}

const TWO_ISLANDS: &str = r#"
name = "two-islands"
measured = { from-ms = 20_000, to-ms = 30_000 }
[[hosts]]
name = "node"
count = 6
islands = 2
[[hosts]]
name = "new"
count = 1
islands = 2
spare = true
[[repeat]]
from-ms = 8_000
every-ms = 500
times = 2
do = { deploy = { workload = "app-{n}", node = "node-{n}", replicas = 2 } }
[[event]]
at-ms = 15_000
do = { replace = { node = "node-4", by = "new-0" } }
[[expect]]
at-ms = 30_000
that = "members-agree"
[[expect]]
that = { placed = { workload = "app-0", replicas = 2 } }
[[expect]]
that = { placed = { workload = "app-1", replicas = 2 } }
"#;

#[test]
fn islands_converge_independently() {
    let run = |text: &str| {
        let now_s = std::cell::Cell::new(0.0);
        let clock = move || {
            now_s.set(now_s.get() + 2.0);
            now_s.get()
        };
        Run::of(Schedule::parse(text).expect("a scenario"), 1).timed_by(std::rc::Rc::new(clock)).execute()
    };
    let report = run(TWO_ISLANDS);
    assert_eq!(report.failure(), None, "{report:#?}\n{}", report.story);
    // The clock is read at the start, at both ends of the window, and at the end.
    let window = report.measured.expect("a window");
    assert_eq!((window.virtual_s, window.wall_s, window.speed, report.wall_s), (10.0, 2.0, 5.0, 6.0));
    assert!(window.events > 0 && window.events < report.events && window.bytes_per_node_s.land > 0);
    // On a single island, the same hosts communicate with one another.
    let together = run(&TWO_ISLANDS.replace("islands = 2\n", ""));
    assert_eq!(together.failure(), None, "{together:#?}\n{}", together.story);
    assert!(together.bytes_per_node_s.land > report.bytes_per_node_s.land);
    assert_eq!(run(TWO_ISLANDS).trace, report.trace);
}

#[test]
fn disabling_checkers_does_not_change_the_trace() {
    let watched = Run::of(Schedule::parse(TWO_ISLANDS).expect("a scenario"), 2).execute();
    let text = TWO_ISLANDS.replace("measured =", "watched = false\nmeasured =");
    let unwatched = Run::of(Schedule::parse(&text).expect("a scenario"), 2).execute();
    assert_eq!((watched.failure(), unwatched.failure()), (None, None));
    assert_eq!(watched.trace, unwatched.trace);
}
