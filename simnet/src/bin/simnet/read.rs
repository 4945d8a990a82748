//! Reads and parses input files and command-line arguments.

use orbweave_simnet::FaultOptions;
use orbweave_simnet::schedule::Scenario;
use std::fs;
use std::ops::Range;
use std::path::Path;

/// Maximum number of concurrent runs.
const CONCURRENT_RUNS_MAX: usize = 256;

pub fn parse_seed_range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected FROM..TO, such as 0..1000")?;
    let number = |part: &str| {
        part.trim().parse::<u64>().map_err(|e| format!("{part:?}: {e}; expected FROM..TO, such as 0..1000"))
    };
    let range = number(from)?..number(to)?;
    if range.is_empty() { Err("the range of seeds is empty".into()) } else { Ok(range) }
}

/// Parses the number of concurrent runs.
pub fn parse_concurrent_run_count(text: &str) -> Result<usize, String> {
    let jobs = text.parse::<usize>().map_err(|e| e.to_string())?;
    if (1..=CONCURRENT_RUNS_MAX).contains(&jobs) {
        Ok(jobs)
    } else {
        Err(format!("must be between 1 and {CONCURRENT_RUNS_MAX}"))
    }
}

pub fn read_fault_options(path: &Path) -> Result<FaultOptions, String> {
    let options: FaultOptions =
        toml::from_str(&read_text(path)?).map_err(|e| format!("{}: {e}", path.display()))?;
    options.check().map_err(|e| format!("{}: {e}", path.display()))?;
    Ok(options)
}

/// Reads a scenario file, and the round-trip time matrix that it references.
pub fn read_scenario(path: &Path) -> Result<Scenario, String> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let Scenario { mut schedule, paths, data } =
        Scenario::parse(&read_text(path)?).map_err(|e| format!("{}: {e}", path.display()))?;
    if let Some(matrix) = schedule.links.matrix.clone() {
        let file = dir.join(matrix);
        let measured = read_text(&file)?;
        schedule.links.read_matrix(&measured).map_err(|e| format!("{}: {e}", file.display()))?;
    }
    Ok(Scenario { schedule: schedule.load(|name| read_text(&dir.join(name)))?, paths, data })
}

pub fn read_text(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|e| format!("cannot read {}: {e}", path.display()))
}
