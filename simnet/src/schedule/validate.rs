//! Validates the values in a scenario against limits that prevent overflows during the run. Each error names
//! the field and the problem.

use super::adversaries;
use super::{Action, Hosts, Kills, Net, Place, Sky, TIME_MAX_S, Window};
use orbweave_core::messages::{BODY_BYTES_MAX, Topic};
use orbweave_model::{Label, NodeId, Selector, Wall, WorkloadName, limit};

/// Result of a validation. The error holds the field's name and a message.
type ValidationResult = Result<(), (&'static str, String)>;

/// Maximum number of hosts in a schedule. Also limits sites, islands and zones.
pub(super) const HOSTS_MAX: u32 = 65_535;
/// Maximum clock drift of a host in either direction, in parts per million.
pub(super) const DRIFT_PPM_MAX: u32 = 100_000;
/// Maximum clock skew in milliseconds: 60 years, roughly the time since 1970.
const SKEW_MAX_MS: u64 = 60 * TIME_MAX_S * 1_000;
/// Maximum age of a certificate, in hours.
const CERTIFICATE_AGE_MAX_HOURS: u32 = 10 * 365 * 24;
/// Maximum link delay and maximum disk transaction latency, in milliseconds.
pub(super) const DELAY_MAX_MS: u64 = 3_600_000;
/// Maximum number of kills in a run.
const KILLS_MAX: u32 = 100_000;
/// Maximum number of messages that one event publishes.
const MESSAGES_PER_EVENT_MAX: u32 = 10_000;
const MILLION: u32 = 1_000_000;

impl Hosts {
    pub(super) fn validate(&self, has_sky: bool) -> ValidationResult {
        // The last name is the longest.
        if let Some(name) = self.names().last() {
            name.parse::<WorkloadName>().map_err(|e| ("hosts.name", e.to_string()))?;
        }
        if self.zone.len() > limit::NAME_BYTES_MAX {
            return Err((
                "hosts.zone",
                format!(
                    "the zone name has {} bytes, which exceeds the maximum of {}",
                    self.zone.len(),
                    limit::NAME_BYTES_MAX
                ),
            ));
        }
        if self.labels.len() > limit::LABELS_MAX {
            return Err((
                "hosts.labels",
                format!("{} labels exceeds the maximum of {}", self.labels.len(), limit::LABELS_MAX),
            ));
        }
        if !self.zone.is_empty() && self.zones > 0 {
            return Err(("hosts.zones", "set either zone or zones, not both".into()));
        }
        if self.place != Place::Land && !has_sky {
            return Err(("hosts.place", "stations and satellites require a [sky] table".into()));
        }
        let sums = [
            ("hosts.site", u64::from(self.site) + u64::from(self.spread)),
            ("hosts.island", u64::from(self.island) + u64::from(self.islands)),
            ("hosts.zones", u64::from(self.zones)),
            ("hosts.number", u64::from(self.number)),
        ];
        if let Some((field, sum)) = sums.into_iter().find(|(_, sum)| *sum > u64::from(HOSTS_MAX)) {
            return Err((
                field,
                format!(
                    "the value, including any offset, is {sum}, which exceeds the maximum of {HOSTS_MAX}"
                ),
            ));
        }
        if self.drift_ppm.unsigned_abs() > DRIFT_PPM_MAX {
            let why = format!("{} ppm exceeds the maximum of {DRIFT_PPM_MAX}", self.drift_ppm);
            return Err(("hosts.drift-ppm", why));
        }
        if self.skew_ms.unsigned_abs() > SKEW_MAX_MS {
            return Err((
                "hosts.skew-ms",
                format!("{} ms exceeds the maximum of {SKEW_MAX_MS}", self.skew_ms),
            ));
        }
        if let Some(hours) = self.certified_hours_ago.filter(|hours| *hours > CERTIFICATE_AGE_MAX_HOURS) {
            return Err((
                "hosts.certified-hours-ago",
                format!("{hours} exceeds the maximum of {CERTIFICATE_AGE_MAX_HOURS}"),
            ));
        }
        for (key, value) in &self.labels {
            let label = format!("{key}={value}").parse::<Label>();
            label.map_err(|e| ("hosts.labels", e.to_string()))?;
        }
        Ok(())
    }
}

impl Net {
    pub(super) fn validate(&self) -> ValidationResult {
        if let Some(ppm) = self.loss_ppm.filter(|ppm| *ppm > MILLION) {
            return Err(("links.loss-ppm", format!("{ppm} exceeds the maximum of 1000000")));
        }
        if self.between_ms > DELAY_MAX_MS {
            return Err((
                "links.between-ms",
                format!("{} ms exceeds the maximum of {DELAY_MAX_MS}", self.between_ms),
            ));
        }
        match self.round_trip_limits_ms {
            Some((min, max)) if min > max => {
                Err(("links.round-trip-limits-ms", format!("the range from {min} to {max} is empty")))
            }
            _ => Ok(()),
        }
    }
}

impl Sky {
    pub(super) fn validate(&self) -> ValidationResult {
        if self.min_elevation_deg > 90 {
            return Err((
                "sky.min-elevation-deg",
                format!("{} degrees exceeds the maximum of 90", self.min_elevation_deg),
            ));
        }
        let Some(shell) = &self.shell else { return Ok(()) };
        let satellites = u64::from(shell.planes) * u64::from(shell.satellites_per_plane);
        if satellites == 0 || satellites > u64::from(HOSTS_MAX) {
            return Err((
                "sky.shell",
                format!("the shell has {satellites} satellites; expected 1 to {HOSTS_MAX}"),
            ));
        }
        let first = shell.walker(Wall(0)).satellite(0, 0);
        first.map(drop).map_err(|e| ("sky.shell", e.to_string()))
    }
}

impl Kills {
    pub(super) fn validate(&self) -> ValidationResult {
        if self.count > KILLS_MAX {
            return Err(("kills.count", format!("{} exceeds the maximum of {KILLS_MAX}", self.count)));
        }
        if self.end_ms() > TIME_MAX_S * 1_000 {
            return Err((
                "kills.every-ms",
                format!("the last killed host would restart after the time limit of {TIME_MAX_S} s"),
            ));
        }
        Ok(())
    }
}

impl Window {
    pub(super) fn validate(&self) -> ValidationResult {
        if self.from_ms >= self.to_ms || self.to_ms > TIME_MAX_S * 1_000 {
            let why = format!(
                "the window from {} to {} ms is empty or ends after the time limit of {TIME_MAX_S} s",
                self.from_ms, self.to_ms
            );
            return Err(("measured.to-ms", why));
        }
        Ok(())
    }
}

impl Action {
    pub(super) fn validate(&self) -> Result<(), String> {
        let check_name = |name: &str| name.parse::<WorkloadName>().map(drop).map_err(|e| e.to_string());
        match self {
            Self::Deploy(deploy) => {
                check_name(&deploy.workload)?;
                deploy.requires.parse::<Selector>().map_err(|e| e.to_string())?;
                if deploy.replicas > limit::REPLICAS_MAX {
                    return Err(format!(
                        "{} replicas exceeds the maximum of {}",
                        deploy.replicas,
                        limit::REPLICAS_MAX
                    ));
                }
                if deploy.bytes == 0 || deploy.bytes > limit::COMPONENT_BYTES_MAX {
                    let max = limit::COMPONENT_BYTES_MAX;
                    return Err(format!("component size is {} bytes; expected 1 to {max}", deploy.bytes));
                }
                if deploy.rollout.is_some_and(|rollout| rollout.at_a_time == 0) {
                    return Err("a rollout's at-a-time must be at least 1".into());
                }
                if let Some((what, max)) = deploy.policy.beyond() {
                    return Err(format!("the placement policy has more than {max} {what}"));
                }
                if deploy.release == 0 {
                    return Err("a release's sequence number must be at least 1".into());
                }
                Ok(())
            }
            Self::Admit { adversary, .. } => {
                let all = adversaries::STRANGERS.iter().chain(&adversaries::LIARS);
                if all.clone().any(|name| name == adversary) {
                    return Ok(());
                }
                let known: Vec<&str> = all.copied().collect();
                Err(format!("unknown adversary {adversary:?}; expected one of {}", known.join(", ")))
            }
            Self::RunJob { job, tasks, lot: batch_size, stewards: coordinators, .. } => {
                check_name(job)?;
                let coordinators = (0..coordinators.len()).map(|i| NodeId([i as u8; 32])).collect();
                crate::world::World::new(0).job(*tasks, *batch_size, coordinators).flaw().map_or(Ok(()), Err)
            }
            Self::Publish(line) => {
                check_name(&line.workload)?;
                line.topic.parse::<Topic>().map_err(|e| e.to_string())?;
                if line.bytes as usize > BODY_BYTES_MAX || line.times > MESSAGES_PER_EVENT_MAX {
                    return Err(format!(
                        "an event can publish at most {MESSAGES_PER_EVENT_MAX} messages of at most {BODY_BYTES_MAX} \
                         bytes each"
                    ));
                }
                Ok(())
            }
            Self::Delete { workload, .. } | Self::FailInstances { workload: Some(workload), .. } => {
                check_name(workload)
            }
            Self::SlowDisk { ms, .. } if *ms > DELAY_MAX_MS => {
                Err(format!("{ms} ms per transaction exceeds the maximum of {DELAY_MAX_MS}"))
            }
            Self::JumpClock { ms, .. } if ms.unsigned_abs() > SKEW_MAX_MS => {
                Err(format!("{ms} ms exceeds the maximum of {SKEW_MAX_MS}"))
            }
            Self::Weather(weather) => weather.check().map_err(|(field, why)| format!("{field}: {why}")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::schedule::Schedule;

    const WHOLE: &str = "name = \"x\"\n[[hosts]]\nname = \"node\"\ncount = 3\n";

    #[test]
    fn out_of_range_values_are_reported_with_their_field() {
        let long = WHOLE.replace("\"node\"", &format!("\"{}\"", "n".repeat(62)));
        assert!(Schedule::parse(&long).is_err_and(|e| e.to_string().contains("hosts.name")));
        for (more, field) in [
            ("site = 4_000_000_000\nspread = 4_000_000_000", "hosts.site"),
            ("island = 4_000_000_000\nislands = 4_000_000_000", "hosts.island"),
            ("zone = \"a\"\nzones = 3", "hosts.zones"),
            ("place = \"orbit\"", "hosts.place"),
            (
                "[[event]]\nat-ms = 1\ndo = { deploy = { workload = \"app\", node = \"node-0\", replicas = 1, rollout = { at-a-time = 0, settle-ms = 1 } } }",
                "event.do",
            ),
            ("[[expect]]\nat-ms = 5\nthat = { converged-within = { ms = 1 } }", "expect.that"),
            ("skew-ms = -9_000_000_000_000_000_000", "hosts.skew-ms"),
            ("certified-hours-ago = 4_000_000_000", "hosts.certified-hours-ago"),
            ("[links]\nbetween-ms = 9_000_000_000_000_000_000", "links.between-ms"),
            ("[links]\nround-trip-limits-ms = [9, 3]", "links.round-trip-limits-ms"),
            (
                "[sky]\nshell = { planes = 0, satellites-per-plane = 9, phasing = 0, inclination-deg = 53, altitude-km = 550 }",
                "sky.shell",
            ),
            (
                "[sky]\nshell = { planes = 3, satellites-per-plane = 3, phasing = 5, inclination-deg = 53, altitude-km = 550 }",
                "sky.shell",
            ),
            ("[kills]\ncount = 4_000_000_000\nfrom-ms = 0\nevery-ms = 1\nback-after-ms = 1", "kills.count"),
            (
                "[kills]\ncount = 9\nfrom-ms = 0\nevery-ms = 9_000_000_000_000_000_000\nback-after-ms = 1",
                "kills.every-ms",
            ),
            ("[measured]\nfrom-ms = 9\nto-ms = 9", "measured.to-ms"),
            ("[random]\nlasts-ms = [1, 9_000_000_000_000_000_000]", "random: lasts-ms"),
            ("[random]\nsites = [5, 2]", "random: sites"),
            (
                "[[event]]\nat-ms = 1\ndo = { slow-disk = { node = \"node-0\", ms = 9_000_000_000 } }",
                "event.do",
            ),
            ("[[event]]\nat-ms = 1\ndo = { weather = { loss-ppm = 1_000_001 } }", "event.do"),
            (
                "[[expect]]\nthat = { placed = { workload = \"app\", replicas = 3 } }",
                "expect.that: no event deploys",
            ),
            (
                "[[expect]]\nthat = { seen = { node = \"node-7\", state = \"alive\" } }",
                "expect.that: there is no host",
            ),
            ("[[expect]]\nthat = { land-bytes = 9 }", "expect.that"),
        ] {
            let error = Schedule::parse(&format!("{WHOLE}{more}\n")).expect_err(more).to_string();
            assert!(error.contains(field), "{more}: {error}");
        }
        Schedule::parse(WHOLE).expect("the base scenario is valid");
    }
}
