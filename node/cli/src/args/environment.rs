//! The environment variables of node flags: `ORBWEAVE_SOME_FLAG` stands for `--some-flag`, unless that flag is
//! on the command line.
//!
//! clap's own support does not fit. It would split values on the command line at commas too, report a conflict
//! between a flag and a variable instead of preferring the flag, and ignore a switch that is set to false.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use orbweave_input::nearest;
use std::ffi::{OsStr, OsString};

const VARIABLE_PREFIX: &str = "ORBWEAVE_";
/// The variables that a node's commands read besides those of node flags, without the prefix.
const OTHER_VARIABLES: [&str; 14] = [
    "ADDRESS",
    "ADMIN",
    "CONTEXT",
    "CREDENTIALS",
    "NAMESPACE",
    "VIA",
    "DIR",
    "FOUND",
    "FOUNDER",
    "LOG",
    "NAME",
    "TICKET",
    "TICKET_FILE",
    "TOKEN",
];

/// Returns the name of a flag's variable.
pub(super) fn variable_name(flag: &Arg) -> String {
    format!("{VARIABLE_PREFIX}{}", flag.get_long().unwrap_or_default().to_uppercase().replace('-', "_"))
}

/// Adds the name of a flag's variable to its help.
pub(super) fn with_variable_in_help(flag: Arg) -> Arg {
    let help = format!("{} [env: {}]", flag.get_help().cloned().unwrap_or_default(), variable_name(&flag));
    flag.help(help)
}

/// Returns a warning if the variable `name` is unknown, but is close to a known one.
pub(super) fn misspelling_warning(definition: &Command, name: &str) -> Option<String> {
    let given = name.strip_prefix(VARIABLE_PREFIX)?;
    let of_flags: Vec<String> = definition.get_arguments().map(variable_name).collect();
    let known = of_flags.iter().filter_map(|name| name.strip_prefix(VARIABLE_PREFIX)).chain(OTHER_VARIABLES);
    let meant = nearest(given, known).filter(|meant| *meant != given)?;
    Some(format!(
        "the environment variable {name} is unknown and has no effect; did you mean {VARIABLE_PREFIX}{meant}?"
    ))
}

/// Parses the flags of `definition`. Each is taken from `command_line` if it was given there, and otherwise
/// from its variable, which `read_variable` returns. An empty variable counts as unset, and so does one
/// that `--forget` names on the command line.
pub(super) fn merge(
    definition: &Command,
    command_line: &ArgMatches,
    read_variable: impl Fn(&str) -> Option<OsString>,
) -> Result<ArgMatches, clap::Error> {
    let mut parser = definition.clone().no_binary_name(true).disable_help_flag(true);
    parser.build();
    let is_given =
        |flag: &&Arg| command_line.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
    let (given, others): (Vec<&Arg>, Vec<&Arg>) = parser.get_arguments().partition(is_given);
    let mut words = Vec::new();
    for flag in &given {
        let values = command_line.get_raw(flag.get_id().as_str()).into_iter().flatten();
        words.extend(values.map(|value| format_flag(flag, value)));
    }
    let excludes = |a: &Arg, b: &Arg| parser.get_arg_conflicts_with(a).contains(&b);
    let forgotten: Vec<&OsStr> = command_line.get_raw("forget").into_iter().flatten().collect();
    let is_forgotten = |flag: &Arg| {
        let long = flag.get_long().unwrap_or_default();
        // The key is forgotten together with its certificate.
        forgotten.iter().any(|name| *name == long || (*name == "tls-cert" && long == "tls-key"))
    };
    for flag in others.into_iter().filter(|flag| !is_forgotten(flag)) {
        let name = variable_name(flag);
        let Some(value) = read_variable(&name).filter(|value| !value.is_empty()) else { continue };
        if given.iter().any(|other| excludes(flag, other) || excludes(other, flag)) {
            continue;
        }
        let invalid = |why: &str| {
            clap::Error::raw(
                ErrorKind::InvalidValue,
                format!("the environment variable {name} is invalid: {why}"),
            )
        };
        let added = variable_to_words(flag, &value).map_err(invalid)?;
        words.extend(added);
        parser
            .clone()
            .try_get_matches_from(&words)
            .map_err(|error| invalid(&describe_parse_error(&error)))?;
    }
    parser.try_get_matches_from(words)
}

fn variable_to_words(flag: &Arg, value: &OsStr) -> Result<Vec<OsString>, &'static str> {
    let long = flag.get_long().unwrap_or_default();
    let text = value.to_str().ok_or("it is not UTF-8")?;
    Ok(match flag.get_action() {
        ArgAction::SetTrue => match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => vec![format_flag(flag, value)],
            "false" | "0" | "no" | "off" => vec![format!("--forget={long}").into()],
            _ => return Err("expected true or false"),
        },
        ArgAction::Append => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            items.map(|item| format_flag(flag, item.as_ref())).collect()
        }
        // Kubernetes sets ORBWEAVE_PORT to such a URL in every pod next to a Service that is called orbweave.
        _ if long == "port" && text.contains("://") => Vec::new(),
        _ => vec![format_flag(flag, value)],
    })
}

/// Returns `--flag=value`, or `--flag` for a switch.
fn format_flag(flag: &Arg, value: &OsStr) -> OsString {
    let mut word = OsString::from(format!("--{}", flag.get_long().unwrap_or_default()));
    if flag.get_action().takes_values() {
        word.push("=");
        word.push(value);
    }
    word
}

/// Returns the cause of a parse error, without the usage.
fn describe_parse_error(error: &clap::Error) -> String {
    if let (ErrorKind::ArgumentConflict, Some(ContextValue::String(other))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    {
        return format!("it cannot be combined with the variable for {other}");
    }
    let text = error.to_string();
    let cause = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
    match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(values)) if !values.is_empty() => {
            format!("{cause}; expected one of: {}", values.join(", "))
        }
        _ => cause.to_owned(),
    }
}
