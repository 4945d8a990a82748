//! Recurring actions in a scenario file.

use super::Timed;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum number of repetitions.
const REPETITIONS_MAX: u32 = 100_000;

/// A recurring action. In its strings, `{n}` is replaced by the repetition number, and `{n*3}` by three times
/// that number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Repeat {
    /// Time of the first repetition, in milliseconds since the start of the run.
    pub from_ms: u64,
    /// Interval between repetitions, in milliseconds.
    pub every_ms: u64,
    /// Number of repetitions.
    pub times: u32,
    /// Value of `{n}` in the first repetition. It increases by one each time.
    #[serde(default)]
    pub first: u32,
    /// The action to repeat.
    #[serde(rename = "do")]
    pub action: Template,
}

/// The TOML text of an action, before its `{n}` placeholders are substituted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(String);

/// A wrapper that puts an action or template in a table, because a TOML document must be a table at the top
/// level.
#[derive(Serialize, Deserialize)]
struct ActionTable<T> {
    #[serde(rename = "do")]
    action: T,
}

impl<'de> Deserialize<'de> for Template {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let action = toml::Value::deserialize(deserializer)?;
        toml::to_string(&ActionTable { action }).map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for Template {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ActionTable::<toml::Value> { action } = toml::from_str(&self.0).map_err(S::Error::custom)?;
        action.serialize(serializer)
    }
}

impl Repeat {
    /// Expands the repetitions into events.
    pub(super) fn expand_to_events(&self) -> Result<Vec<Timed>, String> {
        if self.times > REPETITIONS_MAX {
            return Err(format!(
                "the action is repeated {} times; at most {REPETITIONS_MAX} repetitions are allowed",
                self.times
            ));
        }
        let event = |k: u32| {
            let text = substitute_repetition_number(&self.action.0, self.first.saturating_add(k))?;
            let ActionTable { action } = toml::from_str(&text).map_err(|e| e.message().to_owned())?;
            let at_ms = self.from_ms.saturating_add(self.every_ms.saturating_mul(u64::from(k)));
            Ok(Timed { at_ms, action, part_of: None })
        };
        (0..self.times).map(event).collect()
    }
}

/// Substitutes `n` for each `{n}` or `{n*FACTOR}` placeholder in `text`.
fn substitute_repetition_number(text: &str, n: u32) -> Result<String, String> {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{n") {
        let (factor, after) = after.split_once('}').ok_or("the placeholder {n has no closing brace")?;
        let factor = match factor.strip_prefix('*') {
            Some(factor) => factor.parse::<u32>().map_err(|e| format!("{{n*{factor}}}: {e}"))?,
            None if factor.is_empty() => 1,
            None => {
                return Err(format!(
                    "the placeholder {{n{factor}}} is neither {{n}} nor a multiple such as {{n*3}}"
                ));
            }
        };
        output.push_str(before);
        output.push_str(&n.saturating_mul(factor).to_string());
        rest = after;
    }
    output.push_str(rest);
    Ok(output)
}

#[cfg(test)]
mod tests {
    use crate::schedule::{Action, Schedule};

    const THREE_REPEATS: &str = "name = \"x\"\n[[hosts]]\nname = \"node\"\ncount = 9\n\n[[repeat]]\nfrom-ms = 500\nevery-ms = 20\ntimes = 3\nfirst = 2\ndo = { deploy = { workload = \"app-{n}\", node = \"node-{n*2}\", replicas = 1 } }\n";

    #[test]
    fn repeated_action_expands_to_numbered_events() {
        let schedule = Schedule::parse(THREE_REPEATS).expect("a scenario");
        let describe = |action: &Action| match action {
            Action::Deploy(deploy) => format!("{} {}", deploy.workload, deploy.node),
            other => format!("{other:?}"),
        };
        let all: Vec<_> =
            schedule.events.iter().map(|event| (event.at_ms, describe(&event.action))).collect();
        let expected = [(500, "app-2 node-4"), (520, "app-3 node-6"), (540, "app-4 node-8")];
        assert_eq!(all, expected.map(|(at, describe)| (at, describe.to_owned())));
        assert_eq!(Schedule::parse(&schedule.to_toml()), Ok(schedule));
    }

    #[test]
    fn errors_in_a_repeated_action_report_line_and_field() {
        let error = |from: &str, to: &str| {
            Schedule::parse(&THREE_REPEATS.replace(from, to))
                .expect_err("the scenario is invalid")
                .to_string()
        };
        let unknown_host = error("times = 3", "times = 4");
        assert!(
            unknown_host.contains("line 6: repeat.do") && unknown_host.contains("node-10"),
            "{unknown_host}"
        );
        assert!(error("{n*2}", "{n+2}").contains("{n+2} is neither"));
        assert!(error("{n*2}", "{n*z}").contains("line 6: repeat.do"));
        assert!(error("times = 3", "times = 100_001").contains("at most 100000"));
    }
}
