//! Flags of `up` and `join` that were added after the public [`NodeArgs`] struct was released.

use super::line::with_extension_flags;
use super::network::NetworkArgs;
use super::node::{Forget, NodeArgs};
use clap::builder::{EnumValueParser, PossibleValue};
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, FromArgMatches, ValueEnum};
use orbweave_input::manifest::quantity::{QuantityError, Span};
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
    /// How long a voter can be down before another node replaces it and copies its data; use the same value on all
    /// nodes [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub replace_voters_after: Option<Delay>,
    /// How long to keep unused components and job data on disk [default: 1h]
    #[arg(long, value_name = "DURATION")]
    pub reclaim_after: Option<Delay>,
    /// The values of `--forget` that name one of these flags.
    #[arg(skip)]
    pub forgotten: Vec<ForgettableNodeFlag>,
}

impl NodeFlags {
    /// Converts the flags back to arguments for the background process.
    pub fn to_args(&self) -> Vec<String> {
        let mut args = self.network.to_args();
        args.extend(self.replace_voters_after.map(|delay| format!("--replace-voters-after={delay}")));
        args.extend(self.reclaim_after.map(|delay| format!("--reclaim-after={delay}")));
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
    /// Delay before a voter is replaced
    ReplaceVotersAfter,
    /// Delay before unused data is removed
    ReclaimAfter,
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

/// Adds the flags in [`NodeFlags`] to the `up` or `join` subcommand, and moves `--forget` to the end of its
/// help.
pub(super) fn add_node_flags(command: clap::Command) -> clap::Command {
    with_extension_flags::<NodeFlags>(command).mut_arg("forget", |forget| {
        forget.value_parser(EnumValueParser::<ForgettableSetting>::new()).display_order(900)
    })
}

/// Parses the released arguments `A` and the added flags. `node` selects the [`NodeArgs`] inside `A`.
pub(super) fn parse_with_node_flags<A: FromArgMatches>(
    matches: &ArgMatches,
    node: impl FnOnce(&mut A) -> &mut NodeArgs,
) -> Result<(A, NodeFlags), clap::Error> {
    let mut matches = matches.clone();
    // Removed first, because `A` expects values of the released type.
    let forget = matches.try_remove_many::<ForgettableSetting>("forget");
    let forget = forget.map_err(|error| clap::Error::raw(ErrorKind::InvalidValue, error))?;
    let (mut args, mut flags) = (A::from_arg_matches(&matches)?, NodeFlags::from_arg_matches(&matches)?);
    let node = node(&mut args);
    for flag in forget.into_iter().flatten() {
        match flag {
            ForgettableSetting::PublicApi(flag) => node.forget.push(flag),
            ForgettableSetting::Extension(flag) => flags.forgotten.push(flag),
        }
    }
    Ok((args, flags))
}

/// The value of `--replace-voters-after` or `--reclaim-after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delay(pub Span);

impl FromStr for Delay {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        text.parse::<Span>()?.bounded(DELAY_FLAG_MIN, DELAY_FLAG_MAX).map(Self)
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
