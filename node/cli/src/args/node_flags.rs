//! Combines the node flags on the command line with their environment variables.

use super::environment;
use super::node::NodeArgs;
use clap::{Arg, ArgMatches, Args, FromArgMatches};
use std::ffi::OsString;

/// Names the variable of each node flag in a subcommand's help.
pub(super) fn name_variables_in_help(command: clap::Command) -> clap::Command {
    let node_flags = node_flag_definition();
    let is_node_flag = |flag: &Arg| node_flags.get_arguments().any(|other| other.get_id() == flag.get_id());
    command.mut_args(|flag| if is_node_flag(&flag) { environment::with_variable_in_help(flag) } else { flag })
}

/// Returns a command with all node flags and no others.
fn node_flag_definition() -> clap::Command {
    NodeArgs::augment_args(clap::Command::new("orbweave"))
}

/// Parses the node flags of a subcommand, and takes those that it lacks from the environment.
pub(super) fn parse_with_variables(matches: &ArgMatches) -> Result<NodeArgs, clap::Error> {
    let definition = node_flag_definition();
    for (name, _) in std::env::vars_os() {
        if let Some(warning) = environment::misspelling_warning(&definition, &name.to_string_lossy()) {
            crate::output::warn(&warning);
        }
    }
    parse_node_flags(matches, |name| std::env::var_os(name))
}

fn parse_node_flags(
    command_line: &ArgMatches,
    read_variable: impl Fn(&str) -> Option<OsString>,
) -> Result<NodeArgs, clap::Error> {
    NodeArgs::from_arg_matches(&environment::merge(&node_flag_definition(), command_line, read_variable)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::line::build_command;
    use crate::args::settings::Settings;
    use orbweave_model::NodeId;

    fn parse(flags: &str, variables: &[(&str, &str)]) -> Result<NodeArgs, String> {
        let matches = build_command().get_matches_from(format!("orbweave up {flags}").split_whitespace());
        let read = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| value.into());
        parse_node_flags(matches.subcommand_matches("up").unwrap(), read).map_err(|error| error.to_string())
    }

    fn apply(saved: &Settings, flags: &str, variables: &[(&str, &str)]) -> Settings {
        saved.clone().with_overrides(&parse(flags, variables).unwrap())
    }

    #[test]
    fn every_node_flag_has_a_variable_reaches_the_background_process_and_can_be_forgotten() {
        let peer = format!("{}@10.0.0.1:8081", NodeId([7; 32]));
        let samples = [
            "2",
            "10.0.0.1",
            "10.0.0.1:80",
            "90s",
            "1Gi",
            "20W",
            "a=/b",
            "a=b",
            "a:b",
            "a:b/c=/d",
            &peer,
            "http://a:1",
            "1%",
        ];
        let root = build_command();
        let not_node_flags = ["detach", "detached", "fresh-store", "name", "new-key", "ticket-file"];
        for command in ["up", "join"].map(|name| root.find_subcommand(name).unwrap()) {
            for flag in command.get_arguments() {
                let Some(long) = flag.get_long().filter(|long| !not_node_flags.contains(long)) else {
                    continue;
                };
                let variable = environment::variable_name(flag);
                assert!(
                    flag.get_help().unwrap().to_string().ends_with(&format!("[env: {variable}]")),
                    "{long}"
                );
                if matches!(long, "forget" | "shutdown-delay" | "trust-clock") {
                    continue;
                }
                let is_valid = |value: &&str| parse("", &[(&variable, value)]).is_ok();
                let (value, word) = match flag.get_action().takes_values() {
                    true => {
                        samples.into_iter().find(is_valid).map(|v| (v, format!("--{long}={v}"))).expect(long)
                    }
                    false => ("true", format!("--{long}")),
                };
                let none = Settings::default();
                let set = apply(&none, "", &[(&variable, value)]);
                assert!(set != none && set == apply(&none, &word, &[]), "{long}");
                assert_eq!(apply(&set, "", &[(&variable, "")]), set, "{long}");
                assert_eq!(apply(&set, "", &[("ORBWEAVE_FORGET", long)]), none, "{long}");
                assert_eq!(apply(&set, &format!("--forget={long}"), &[(&variable, value)]), none, "{long}");
                assert_eq!(apply(&set, "--forget=all", &[(&variable, value)]), set, "{long}");

                let args = parse("", &[(&variable, value)]).unwrap();
                let words = args.to_args().into_iter().map(|word| word.into_string().unwrap());
                let child = words.collect::<Vec<_>>().join(" ");
                assert_eq!(apply(&none, &child, &[]), set, "{long}");
                assert_eq!(apply(&none, &child, &[(&variable, value)]), set, "{long}");
            }
        }
    }

    #[test]
    fn a_flag_overrides_a_variable_which_overrides_a_saved_setting() {
        let none = Settings::default();
        let saved = apply(&none, "--port 1 --no-mdns --label a=1 --cpu 1", &[]);
        let variables = [
            ("ORBWEAVE_PORT", "2"),
            ("ORBWEAVE_NO_MDNS", "false"),
            ("ORBWEAVE_LABEL", "b=2, c=3,"),
            ("ORBWEAVE_RELAY_LIMIT", "1Mi"),
        ];
        for (flags, expected) in [
            ("", "--port 2 --label b=2 --label c=3 --relay-limit 1Mi --cpu 1"),
            (
                "--port 3 --no-mdns --label d=4 --no-relay",
                "--port 3 --no-mdns --label d=4 --no-relay --cpu 1",
            ),
            ("--forget all", "--port 2 --label b=2 --label c=3 --relay-limit 1Mi"),
        ] {
            assert_eq!(apply(&saved, flags, &variables), apply(&none, expected, &[]), "{flags}");
        }
        assert_eq!(apply(&saved, "", &[("ORBWEAVE_PORT", "tcp://10.0.0.1:80")]), saved);
        assert_eq!(parse("--allow-folder a=/b,c", &[]).unwrap().allowed_folders.len(), 1);
    }

    #[test]
    fn only_a_misspelt_variable_causes_a_warning() {
        let definition = node_flag_definition();
        let warning = |name: &str| environment::misspelling_warning(&definition, name);
        assert!(warning("ORBWEAVE_SHUTDOWN_DELY").unwrap().ends_with("mean ORBWEAVE_SHUTDOWN_DELAY?"));
        for name in "SERVICE_HOST SERVICE_PORT PORT_8080_TCP RELEASED NIGHT VERSION ADMIN LOG".split(' ') {
            assert_eq!(warning(&format!("ORBWEAVE_{name}")), None);
        }
        let start = build_command();
        for flag in start.find_subcommand("start").unwrap().get_arguments() {
            assert_eq!(warning(&environment::variable_name(flag)), None);
        }
    }

    #[test]
    fn an_error_names_the_variable() {
        for (variables, expected) in [
            (&[("ORBWEAVE_HTTP_ADDRESS", "80")][..], "ORBWEAVE_HTTP_ADDRESS is invalid: invalid value '80'"),
            (&[("ORBWEAVE_FORGET", "al")], "rejoin-timeout, plugin, all"),
            (&[("ORBWEAVE_NO_MDNS", "maybe")], "ORBWEAVE_NO_MDNS is invalid: expected true or false"),
            (&[("ORBWEAVE_NO_RELAY", "1"), ("ORBWEAVE_RELAY_LIMIT", "1Mi")], "the variable for --no-relay"),
        ] {
            let error = parse("", variables).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(
            parse("--port 1", &[("ORBWEAVE_PORT", "many")]).is_ok(),
            "an overridden variable is not read"
        );
    }
}
