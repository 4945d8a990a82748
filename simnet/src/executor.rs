//! Models the time to fetch, compile and start a component, based on measurements of the production runtime.

use crate::dice::Dice;
use std::time::Duration;

/// Timing model of the executor.
///
/// Compile time is linear in size, fitted to two measurements: 18 KB in 24 ms and 17.8 MB in 6.2 s. Start
/// time is uniformly distributed between 1 and 5 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExecutorModel {
    /// Fixed part of the compile time.
    pub compile_base: Duration,
    /// Additional compile time per byte, in nanoseconds.
    pub compile_ns_per_byte: u64,
    /// Minimum and maximum time to start a compiled component.
    pub start: (Duration, Duration),
    /// A host's upload bandwidth for blobs, in bits per second. Concurrent transfers share it evenly.
    pub uplink_bits_per_s: u64,
    /// A host's download bandwidth for blobs, in bits per second.
    pub downlink_bits_per_s: u64,
}

impl Default for ExecutorModel {
    fn default() -> Self {
        Self {
            compile_base: Duration::from_micros(17_750),
            compile_ns_per_byte: 347,
            start: (Duration::from_millis(1), Duration::from_millis(5)),
            uplink_bits_per_s: 100_000_000,
            downlink_bits_per_s: 100_000_000,
        }
    }
}

impl ExecutorModel {
    /// Returns the time to compile a component of this size.
    pub fn compile(&self, bytes: u64) -> Duration {
        self.compile_base + Duration::from_nanos(bytes.saturating_mul(self.compile_ns_per_byte))
    }

    /// Returns a random duration for starting a compiled component.
    pub(crate) fn sample_start_time(&self, dice: &mut Dice) -> Duration {
        dice.duration(self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compile_time_matches_the_measurements() {
        let model = ExecutorModel::default();
        let ms = |bytes| model.compile(bytes).as_millis();
        assert_eq!(ms(18_000), 23);
        assert!((6_150..6_250).contains(&ms(17_800_000)), "{}", ms(17_800_000));
    }
}
