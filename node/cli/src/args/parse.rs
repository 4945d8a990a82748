//! Reads the command line, and says of what it does not understand what is to be written instead.

use super::line::{self, Line};
use clap::builder::{OsStr as Name, Resettable, StyledStr};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::{OsStr, OsString};

/// Words of other platforms, and what does the same here.
const DEEDS: &[(&[&str], &[&str])] = &[
    (&["apply", "create", "install", "upgrade"], &["deploy"]),
    (&["run"], &["job run", "deploy"]),
    (&["rm", "remove", "destroy", "undeploy", "uninstall"], &["delete"]),
    (&["ls", "list"], &["get", "ps"]),
    (&["inspect", "show"], &["describe"]),
    (&["exec", "invoke"], &["call"]),
    (&["start", "agent", "server"], &["up"]),
    (&["stop", "leave"], &["down"]),
    (&["backup", "store backup", "store dump"], &["store export"]),
    (&["restore", "store restore", "store load"], &["store import"]),
    (&["diff"], &["plan"]),
    (&["rollback", "undo", "revert"], &["rollout undo"]),
    (&["info"], &["status"]),
    (&["top"], &["nodes"]),
    (&["token", "ticket new"], &["ticket create"]),
    (&["version"], &["--version"]),
    (&["job status", "job inspect", "job show", "job describe"], &["job get"]),
    (&["job rm", "job delete", "job stop", "job kill"], &["job cancel"]),
    (&["job create", "job submit", "job start"], &["job run"]),
    (&["rollout history"], &["rollout status"]),
    (&["quota get", "quota show"], &["quota ls"]),
    (&["quota delete", "quota remove"], &["quota rm"]),
    (&["quota create"], &["quota set"]),
    (&["secret create", "secret add", "secret put", "secret rotate"], &["secret set"]),
    (&["secret get", "secret show"], &["secret ls"]),
    (&["secret delete", "secret remove", "secret unset"], &["secret rm"]),
];

/// What somebody may want to see a list of, and the command that has it.
const LISTS: &[(&[&str], &str)] = &[
    (&["workload", "workloads", "service", "services", "svc", "deployment", "deployments", "all"], "get"),
    (&["pod", "pods", "po", "replica", "replicas", "instance", "instances", "allocs"], "ps"),
    (&["node", "nodes", "no", "member", "members"], "nodes"),
    (&["zone", "zones"], "zones"),
    (&["job", "jobs"], "job ls"),
    (&["quota", "quotas", "namespace", "namespaces", "ns"], "quota ls"),
    (&["secret", "secrets"], "secret ls"),
    (&["stores", "volume", "volumes", "pv", "pvc"], "store ls"),
    (&["event", "events", "ev"], "events"),
];

/// The command that lists what this word means, as in `get nodes`.
pub fn list_of(word: &str) -> Option<&'static str> {
    LISTS.iter().find(|(words, _)| words.contains(&word)).map(|(_, command)| *command)
}

/// Reads these words and the environment, of which an empty variable stands for none.
pub fn read(words: &[OsString]) -> Result<Line, clap::Error> {
    let is_set = |name: &OsStr| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    read_with(words, is_set).map_err(|error| {
        if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
            return error;
        }
        // What the environment says would pass for a flag that was given, and stand in the usage.
        match read_with(words, |_| false) {
            Err(plain) => explain(plain),
            Ok(_) => match variable(&error) {
                Some(name) => with_tip(error, &format!("it is the value of {name}")),
                None => error,
            },
        }
    })
}

fn read_with(words: &[OsString], is_read: impl Fn(&OsStr) -> bool) -> Result<Line, clap::Error> {
    let mut command = line::command().mut_args(|arg| {
        let stays = arg.get_env().is_none_or(&is_read);
        if stays { arg } else { arg.env(Resettable::<Name>::Reset) }
    });
    let matches = command.try_get_matches_from_mut(words)?;
    Line::from_matches(&matches).map_err(|error| error.format(&mut command))
}

/// What to write where `deploy` or `plan` was given a file or an image without a flag.
fn manifest_tip(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return None };
    let within = within(error);
    let command = within.split(' ').next().filter(|command| matches!(*command, "deploy" | "plan"))?;
    if error.kind() != ErrorKind::UnknownArgument || word.starts_with('-') {
        return None;
    }
    Some(if word.ends_with(".yaml") || word.ends_with(".yml") {
        format!("a manifest is named with -f: `orbweave {command} -f {word}`")
    } else {
        format!("write `orbweave {command} -f MANIFEST`, and name the component in its `spec.component`")
    })
}

/// Names the command that was meant, where another platform calls it so.
fn explain(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = manifest_tip(&error) {
        return with_tip(error, &tip);
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let phrase = format!("{}{word}", within(&error));
    let deed = DEEDS.iter().find(|(words, _)| words.contains(&phrase.as_str()));
    let meant = deed.map(|(_, meant)| meant.join("` or `orbweave "));
    let Some(meant) = meant.or_else(|| list_of(&phrase).map(str::to_owned)) else { return error };
    error.remove(ContextKind::SuggestedSubcommand);
    with_tip(error, &format!("here it is `orbweave {meant}`"))
}

fn with_tip(mut error: clap::Error, tip: &str) -> clap::Error {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip.to_owned())]));
    error
}

/// The variable of the environment that stands for the flag with which something is wrong.
fn variable(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return None };
    let flag = flag.split(' ').next()?.strip_prefix("--")?;
    let command = line::command();
    let arg = command.get_arguments().find(|arg| arg.get_long() == Some(flag))?;
    Some(arg.get_env()?.to_string_lossy().into_owned())
}

/// The command below which another one is missing, with a space behind it: it stands in the usage.
fn within(error: &clap::Error) -> String {
    let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) else { return String::new() };
    let usage = usage.to_string();
    let words = usage.split_whitespace().skip(2).take_while(|word| !word.starts_with(['[', '<']));
    words.map(|word| format!("{word} ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        read(&words).unwrap_err().to_string()
    }

    #[test]
    fn the_words_of_others_lead_to_the_command_that_does_the_same() {
        for (line, meant) in [
            ("orbweave apply", "`orbweave deploy`"),
            ("orbweave run", "`orbweave job run` or `orbweave deploy`"),
            ("orbweave pods", "`orbweave ps`"),
            ("orbweave job status", "`orbweave job get`"),
            ("orbweave job list", "'ls'"),
            ("orbweave deplyo", "'deploy'"),
            ("orbweave deploy app.yaml", "`orbweave deploy -f app.yaml`"),
            ("orbweave deploy hello.wasm", "`spec.component`"),
            ("orbweave plan registry.example/app:1", "`orbweave plan -f MANIFEST`"),
        ] {
            let said = refused(line);
            assert!(said.contains(meant), "{line}: {said}");
        }
    }

    #[test]
    fn every_command_that_is_named_is_there_and_no_other_word_is_one() {
        let root = line::command();
        let find = |phrase: &str| {
            let mut words = phrase.split(' ');
            words.try_fold(&root, |command, word| command.find_subcommand(word)).is_some()
        };
        let deeds = DEEDS.iter().flat_map(|(_, meant)| meant.iter().filter(|meant| !meant.starts_with('-')));
        for command in deeds.chain(LISTS.iter().map(|(_, command)| command)) {
            assert!(find(command), "{command}");
        }
        for word in DEEDS.iter().flat_map(|(words, _)| words.iter()) {
            assert!(!find(word), "{word}");
        }
    }

    #[test]
    fn without_a_command_there_is_help() {
        let said = refused("orbweave");
        assert!(said.contains("Usage: orbweave [OPTIONS] <COMMAND>") && said.contains("deploy"), "{said}");
        assert!(refused("orbweave describe").contains("Usage: orbweave describe <NAME>"));
    }
}
