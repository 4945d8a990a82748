//! Parses the command line, and suggests the right command for input that it does not recognise.

use super::line::{self, CommandLine};
use clap::builder::{OsStr as Name, Resettable, StyledStr};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::{OsStr, OsString};

/// Command names that users know from other platforms, each paired with the equivalent `orbweave` commands.
const COMMAND_SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["apply", "create", "install", "upgrade"], &["deploy"]),
    (&["run"], &["job run", "deploy"]),
    (&["rm", "remove", "destroy", "undeploy", "uninstall"], &["delete"]),
    (&["ls", "list"], &["get", "ps"]),
    (&["show"], &["describe"]),
    (&["exec", "invoke"], &["call"]),
    (&["agent", "server", "serve"], &["start", "up"]),
    (&["stop", "leave"], &["down"]),
    (&["store backup", "store dump"], &["store export"]),
    (&["store load"], &["store import"]),
    (&["diff"], &["plan"]),
    (&["rollback", "undo", "revert"], &["rollout undo"]),
    (&["info"], &["status"]),
    (&["token", "ticket new"], &["ticket create"]),
    (&["ticket get", "ticket show"], &["ticket ls"]),
    (&["ticket delete", "ticket revoke"], &["ticket rm"]),
    (&["version"], &["--version"]),
    (&["job status", "job inspect", "job show", "job describe"], &["job get"]),
    (&["job rm", "job delete", "job stop", "job kill"], &["job cancel"]),
    (&["job create", "job submit", "job start"], &["job run"]),
    (&["login"], &["accept"]),
    (&["whoami", "users", "grants"], &["access ls"]),
    (&["quota get", "quota show"], &["quota ls"]),
    (&["quota delete", "quota remove"], &["quota rm"]),
    (&["quota create"], &["quota set"]),
    (&["secret create", "secret add", "secret put", "secret rotate"], &["secret set"]),
    (&["secret get", "secret show"], &["secret ls"]),
    (&["secret delete", "secret remove", "secret unset"], &["secret rm"]),
];

/// Names of resource kinds, and the command that lists each kind.
const LIST_COMMAND_BY_RESOURCE_KIND: &[(&[&str], &str)] = &[
    (&["workload", "workloads", "service", "services", "svc", "deployment", "deployments", "all"], "get"),
    (&["pod", "pods", "po", "replica", "replicas", "instance", "instances", "allocs"], "ps"),
    (&["node", "nodes", "no", "member", "members"], "nodes"),
    (&["zone", "zones"], "zones"),
    (&["site", "sites"], "sites"),
    (&["pass", "passes"], "contacts"),
    (&["job", "jobs"], "job ls"),
    (&["quota", "quotas"], "quota ls"),
    (&["namespace", "namespaces", "ns"], "namespace ls"),
    (&["secret", "secrets"], "secret ls"),
    (&["tickets"], "ticket ls"),
    (&["stores", "volume", "volumes", "pv", "pvc"], "store ls"),
    (&["event", "events", "ev"], "events"),
];

/// Returns the command that lists the resource kind `word`, as in `get nodes`.
pub fn list_command_for_resource_kind(word: &str) -> Option<&'static str> {
    LIST_COMMAND_BY_RESOURCE_KIND.iter().find(|(words, _)| words.contains(&word)).map(|(_, command)| *command)
}

/// Parses the arguments and the environment. An empty environment variable counts as unset.
pub fn parse_args(argv: &[OsString]) -> Result<CommandLine, clap::Error> {
    let is_set = |name: &OsStr| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    // An unset variable stays in the definition, so that the help names it.
    let is_usable = |name: &OsStr| std::env::var_os(name).is_none_or(|value| !value.is_empty());
    parse_with_env(argv, is_usable).map_err(|error| {
        if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
            return error;
        }
        // Parse again without the environment, whose values would appear in the usage as if they were flags.
        let plain = parse_with_env(argv, |_| false).err();
        let blames_same_argument =
            |plain: &clap::Error| plain.get(ContextKind::InvalidArg) == error.get(ContextKind::InvalidArg);
        let variable = env_var_that_caused_error(&error).filter(|name| is_set(OsStr::new(name)));
        match (plain, variable) {
            (Some(plain), _) if blames_same_argument(&plain) => add_command_suggestion(plain),
            (_, Some(name)) => {
                with_tip(error, &format!("this value comes from the environment variable {name}"))
            }
            _ => error,
        }
    })
}

/// Removes the environment variables that `keep` rejects from a command and its subcommands.
fn retain_env_vars(command: clap::Command, keep: &impl Fn(&OsStr) -> bool) -> clap::Command {
    command
        .mut_args(|arg| if arg.get_env().is_none_or(keep) { arg } else { arg.env(Resettable::<Name>::Reset) })
        .mut_subcommands(|subcommand| retain_env_vars(subcommand, keep))
}

fn parse_with_env(
    argv: &[OsString],
    use_env_var: impl Fn(&OsStr) -> bool,
) -> Result<CommandLine, clap::Error> {
    let mut command = retain_env_vars(line::build_command(), &use_env_var);
    let matches = command.try_get_matches_from_mut(argv)?;
    CommandLine::from_matches(&matches).map_err(|error| error.format(&mut command))
}

/// Returns a tip if `deploy` or `plan` was given a file or an image without a flag.
fn suggest_manifest_flag(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return None };
    let within = parent_command_names_from_usage(error);
    let command = within.split(' ').next().filter(|command| matches!(*command, "deploy" | "plan"))?;
    if error.kind() != ErrorKind::UnknownArgument || word.starts_with('-') {
        return None;
    }
    Some(if word.ends_with(".yaml") || word.ends_with(".yml") {
        format!("specify the manifest with -f: `orbweave {command} -f {word}`")
    } else {
        format!(
            "write `orbweave {command} -f MANIFEST`, and name the component in the manifest's \
             `spec.component`"
        )
    })
}

/// Adds a tip with the equivalent command if the user typed another platform's command.
fn add_command_suggestion(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = suggest_manifest_flag(&error) {
        return with_tip(error, &tip);
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let phrase = format!("{}{word}", parent_command_names_from_usage(&error));
    let synonym = COMMAND_SYNONYMS.iter().find(|(words, _)| words.contains(&phrase.as_str()));
    let equivalent = synonym.map(|(_, equivalent)| equivalent.join("` or `orbweave "));
    let Some(equivalent) = equivalent.or_else(|| list_command_for_resource_kind(&phrase).map(str::to_owned))
    else {
        return error;
    };
    error.remove(ContextKind::SuggestedSubcommand);
    with_tip(error, &format!("did you mean `orbweave {equivalent}`?"))
}

fn with_tip(mut error: clap::Error, tip: &str) -> clap::Error {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip.to_owned())]));
    error
}

/// Returns the name of the environment variable for the flag that caused the error.
fn env_var_that_caused_error(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return None };
    let flag = flag.split(' ').next()?.strip_prefix("--")?;
    let command = line::build_command();
    let arguments =
        command.get_arguments().chain(command.get_subcommands().flat_map(clap::Command::get_arguments));
    let variable = arguments.filter(|arg| arg.get_long() == Some(flag)).find_map(clap::Arg::get_env)?;
    Some(variable.to_string_lossy().into_owned())
}

/// Returns the parent subcommands from the error's usage line, each followed by a space.
fn parent_command_names_from_usage(error: &clap::Error) -> String {
    let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) else { return String::new() };
    let usage = usage.to_string();
    let words = usage.split_whitespace().skip(2).take_while(|word| !word.starts_with(['[', '<']));
    words.map(|word| format!("{word} ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        parse_args(&words).unwrap_err().to_string()
    }

    #[test]
    fn commands_of_other_platforms_suggest_their_equivalent() {
        for (line, equivalent) in [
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
            let message = parse_error(line);
            assert!(message.contains(equivalent), "{line}: {message}");
        }
    }

    #[test]
    fn every_suggested_command_exists_and_no_synonym_is_a_command() {
        let root = line::build_command();
        let find = |phrase: &str| {
            let mut words = phrase.split(' ');
            words.try_fold(&root, |command, word| command.find_subcommand(word)).is_some()
        };
        let suggested = COMMAND_SYNONYMS
            .iter()
            .flat_map(|(_, equivalent)| equivalent.iter().filter(|equivalent| !equivalent.starts_with('-')));
        for command in suggested.chain(LIST_COMMAND_BY_RESOURCE_KIND.iter().map(|(_, command)| command)) {
            assert!(find(command), "{command}");
        }
        for word in COMMAND_SYNONYMS.iter().flat_map(|(words, _)| words.iter()) {
            assert!(!find(word), "{word}");
        }
    }

    #[test]
    fn a_missing_command_prints_help() {
        let message = parse_error("orbweave");
        assert!(
            message.contains("Usage: orbweave [OPTIONS] <COMMAND>") && message.contains("deploy"),
            "{message}"
        );
        assert!(parse_error("orbweave start --help").contains("ORBWEAVE_FOUNDER"));
        assert!(parse_error("orbweave describe").contains("Usage: orbweave describe <NAME>"));
    }
}
