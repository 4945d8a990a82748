//! The names of adversaries in schedules and scenario files.

/// Those without a certificate, in the order of [`NOISES`](crate::adversary::NOISES).
pub const STRANGERS: [&str; 4] = ["mutated", "replayed", "forged", "oversized"];
/// Members with a valid certificate that lie, in the order of [`LIES`](crate::adversary::LIES).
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
/// Number of leading `LIARS` entries that random fault schedules choose from. The last entry is chosen only
/// together with the messages that it attacks.
pub const LIARS_DRAWN: usize = LIARS.len() - 1;
