//! Flags of `up` and `join` that were added after the public [`NodeArgs`] struct was released.

use super::environment;
use super::front::ClientAccessArgs;
use super::line::with_extension_flags;
use super::network::NetworkArgs;
use super::node::{Forget, NodeArgs};
use super::plugin::PluginArg;
use super::telemetry::TelemetryArgs;
use clap::builder::{EnumValueParser, PossibleValue};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, FromArgMatches, ValueEnum};
use orbweave_input::manifest::quantity::{QuantityError, Span};
use std::ffi::OsString;
use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

const DELAY_FLAG_MIN: Duration = Duration::from_secs(1);
const DELAY_FLAG_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The flags of `up` and `join` that were added after [`NodeArgs`] was released. They are saved in node.yaml,
/// like [`NodeArgs`].
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct NodeFlags {
    #[command(flatten)]
    pub network: NetworkArgs,
    #[command(flatten)]
    pub front: ClientAccessArgs,
    #[command(flatten)]
    pub telemetry: TelemetryArgs,
    /// How long a voter can be down before another node replaces it and copies its data; use the same value on all
    /// nodes [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub replace_voters_after: Option<DelayArg>,
    /// How long to keep unused components and job data on disk [default: 1h]
    #[arg(long, value_name = "DURATION")]
    pub reclaim_after: Option<DelayArg>,
    /// Offer an interface that a native process serves over wRPC on this Unix socket; may be repeated
    #[arg(long = "plugin", value_name = "INTERFACE=SOCKET")]
    pub plugins: Vec<PluginArg>,
    /// After SIGTERM or `down`, fail the readiness check and keep serving for this long, so that load balancers can
    /// react; this flag is not saved [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = super::start::parse_shutdown_delay)]
    pub shutdown_delay: Option<Span>,
    /// The values of `--forget` that name one of these flags.
    #[arg(skip)]
    pub forgotten: Vec<ForgettableNodeFlag>,
}

impl NodeFlags {
    /// Converts the flags back to arguments for the background process.
    pub fn to_args(&self) -> Vec<String> {
        let mut args = [self.network.to_args(), self.front.to_args(), self.telemetry.to_args()].concat();
        args.extend(self.replace_voters_after.map(|delay| format!("--replace-voters-after={delay}")));
        args.extend(self.reclaim_after.map(|delay| format!("--reclaim-after={delay}")));
        args.extend(self.plugins.iter().map(|plugin| format!("--plugin={plugin}")));
        args.extend(self.shutdown_delay.map(|delay| format!("--shutdown-delay={delay}")));
        let forgotten = self.forgotten.iter().filter_map(ValueEnum::to_possible_value);
        args.extend(forgotten.map(|flag| format!("--forget={}", flag.get_name())));
        args
    }
}

/// A value of `--forget` that resets one of the flags in [`NodeFlags`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ForgettableNodeFlag {
    /// Advertised addresses
    Advertise,
    /// Re-enable relaying
    NoRelay,
    /// Relay rate limit
    RelayLimit,
    /// Additional TCP port
    FallbackPort,
    /// Port mapping
    PortMapping,
    /// Address of the HTTP ingress
    HttpAddress,
    /// Address of the HTTPS ingress
    HttpsAddress,
    /// Address for traffic between nodes
    MeshAddress,
    /// Address of the admin API
    AdminAddress,
    /// Metrics token
    MetricsTokenFile,
    /// Additional TLS certificates
    SniCert,
    /// Redirect to HTTPS
    RedirectToHttps,
    /// OTLP collector
    OtlpEndpoint,
    /// Share of traces to record
    TraceSample,
    /// Size of the telemetry buffer
    TelemetryBuffer,
    /// Access log
    AccessLog,
    /// Delay before a voter is replaced
    ReplaceVotersAfter,
    /// Delay before unused data is removed
    ReclaimAfter,
    /// Plugins
    Plugin,
}

/// A value of `--forget`, which names either a flag of the released [`NodeArgs`] or a flag that was added
/// later.
#[derive(Debug, Clone, Copy)]
enum ForgettableSetting {
    PublicApi(Forget),
    Extension(ForgettableNodeFlag),
}

impl ValueEnum for ForgettableSetting {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<ForgettableSetting>> = LazyLock::new(|| {
            let released = Forget::value_variants().iter().filter(|flag| **flag != Forget::All);
            let added =
                ForgettableNodeFlag::value_variants().iter().copied().map(ForgettableSetting::Extension);
            let all = ForgettableSetting::PublicApi(Forget::All);
            released.copied().map(ForgettableSetting::PublicApi).chain(added).chain([all]).collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::PublicApi(flag) => flag.to_possible_value(),
            Self::Extension(flag) => flag.to_possible_value(),
        }
    }
}

/// Adds the flags in [`NodeFlags`] to a subcommand that has [`NodeArgs`], and names the variable of each node
/// flag in the help.
pub(super) fn add_node_flags(command: clap::Command) -> clap::Command {
    let node_flags = node_flag_definition();
    let is_node_flag = |flag: &Arg| node_flags.get_arguments().any(|other| other.get_id() == flag.get_id());
    with_added_flags(command)
        .mut_args(|flag| if is_node_flag(&flag) { environment::with_variable_in_help(flag) } else { flag })
}

/// Adds the flags in [`NodeFlags`], and moves `--forget` to the end of the help.
fn with_added_flags(command: clap::Command) -> clap::Command {
    with_extension_flags::<NodeFlags>(command).mut_arg("forget", |forget| {
        forget.value_parser(EnumValueParser::<ForgettableSetting>::new()).display_order(900)
    })
}

/// Returns a command with all node flags and no others.
fn node_flag_definition() -> clap::Command {
    with_added_flags(NodeArgs::augment_args(clap::Command::new("orbweave")))
}

/// Parses the released arguments `A` and the added flags, and applies the environment variables of node
/// flags. `node` selects the [`NodeArgs`] inside `A`.
pub(super) fn parse_with_node_flags<A: FromArgMatches>(
    matches: &ArgMatches,
    node: impl FnOnce(&mut A) -> &mut NodeArgs,
) -> Result<(A, NodeFlags), clap::Error> {
    let definition = node_flag_definition();
    for (name, _) in std::env::vars_os() {
        if let Some(warning) = environment::misspelling_warning(&definition, &name.to_string_lossy()) {
            crate::output::warn(&warning);
        }
    }
    let (node_args, flags) = parse_node_flags(matches, |name| std::env::var_os(name))?;
    let mut matches = matches.clone();
    take_settings_to_forget(&mut matches)?;
    let mut args = A::from_arg_matches(&matches)?;
    *node(&mut args) = node_args;
    Ok((args, flags))
}

fn parse_node_flags(
    command_line: &ArgMatches,
    read_variable: impl Fn(&str) -> Option<OsString>,
) -> Result<(NodeArgs, NodeFlags), clap::Error> {
    let mut matches = environment::merge(&node_flag_definition(), command_line, read_variable)?;
    let forgotten = take_settings_to_forget(&mut matches)?;
    let (mut args, mut flags) =
        (NodeArgs::from_arg_matches(&matches)?, NodeFlags::from_arg_matches(&matches)?);
    for flag in forgotten {
        match flag {
            ForgettableSetting::PublicApi(flag) => args.forget.push(flag),
            ForgettableSetting::Extension(flag) => flags.forgotten.push(flag),
        }
    }
    Ok((args, flags))
}

/// Removes the values of `--forget`, which [`NodeArgs`] would expect to be of the released type.
fn take_settings_to_forget(matches: &mut ArgMatches) -> Result<Vec<ForgettableSetting>, clap::Error> {
    let values = matches.try_remove_many::<ForgettableSetting>("forget");
    let values = values.map_err(|error| clap::Error::raw(ErrorKind::InvalidValue, error))?;
    Ok(values.into_iter().flatten().collect())
}

/// The value of `--replace-voters-after` or `--reclaim-after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DelayArg(pub Span);

impl FromStr for DelayArg {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        text.parse::<Span>()?.bounded(DELAY_FLAG_MIN, DELAY_FLAG_MAX).map(Self)
    }
}

impl fmt::Display for DelayArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::line::build_command;
    use crate::node::settings::Settings;
    use orbweave_model::NodeId;

    fn parse(flags: &str, variables: &[(&str, &str)]) -> Result<(NodeArgs, NodeFlags), String> {
        let matches = build_command().get_matches_from(format!("orbweave up {flags}").split_whitespace());
        let read = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| value.into());
        parse_node_flags(matches.subcommand_matches("up").unwrap(), read).map_err(|error| error.to_string())
    }

    fn apply(saved: &Settings, flags: &str, variables: &[(&str, &str)]) -> Settings {
        let (args, flags) = parse(flags, variables).unwrap();
        saved.clone().with_overrides(&args, &flags)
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
                if matches!(long, "forget" | "shutdown-delay") {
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

                let (args, flags) = parse("", &[(&variable, value)]).unwrap();
                let words = args.to_args().into_iter().map(|word| word.into_string().unwrap());
                let child = words.chain(flags.to_args()).collect::<Vec<_>>().join(" ");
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
        assert_eq!(parse("--allow-folder a=/b,c", &[]).unwrap().0.allowed_folders.len(), 1);
    }

    #[test]
    fn only_a_misspelt_variable_causes_a_warning() {
        let definition = node_flag_definition();
        let warning = |name: &str| environment::misspelling_warning(&definition, name);
        assert!(warning("ORBWEAVE_SHUTDOWN_DELY").unwrap().ends_with("mean ORBWEAVE_SHUTDOWN_DELAY?"));
        for name in "SERVICE_HOST SERVICE_PORT PORT_8080_TCP RELEASED NIGHT VERSION ADMIN LOG".split(' ') {
            assert_eq!(warning(&format!("ORBWEAVE_{name}")), None);
        }
        let start = crate::args::start::command();
        for flag in start.get_arguments() {
            assert_eq!(warning(&environment::variable_name(flag)), None);
        }
    }

    #[test]
    fn an_error_names_the_variable() {
        for (variables, expected) in [
            (&[("ORBWEAVE_HTTP_ADDRESS", "80")][..], "ORBWEAVE_HTTP_ADDRESS is invalid: invalid value '80'"),
            (&[("ORBWEAVE_FORGET", "al")], "reclaim-after, plugin, all"),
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
