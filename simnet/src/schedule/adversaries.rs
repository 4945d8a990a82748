//! The names of adversaries in schedules and scenario files.

/// Names of the adversaries that attack without a certificate, in the order of
/// [`NOISES`](crate::adversary::NOISES).
pub const STRANGERS: [&str; 4] = ["mutated", "replayed", "forged", "oversized"];
/// Names of the adversaries that act as malicious members with a valid certificate, in the order of
/// [`LIES`](crate::adversary::LIES).
pub const LIARS: [&str; 14] = [
    "claims-everything",
    "inflates-epochs",
    "dates-ahead",
    "admits-everything",
    "only-answers-probes",
    "withholds",
    "replays",
    "accuses",
    "falsifies-frames",
    "forges",
    "offers-anything",
    "floods",
    "meddles-in-jobs",
    "meddles-in-messages",
];
/// Number of adversaries, counted from the start of `LIARS`, that random fault schedules choose from. The
/// last entry is excluded because it attacks messaging; it is added only to runs that publish messages.
pub const LIARS_DRAWN: usize = LIARS.len() - 1;
