//! Resource amounts, used for node capacities and instance requirements.

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Amounts of CPU, memory, instances, accelerators and power: a node's capacity, or a workload's requirement
/// or usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// CPU, in thousandths of a core.
    #[n(0)]
    pub cpu_milli: u32,
    /// Memory, in bytes.
    #[n(1)]
    pub memory_bytes: u64,
    /// Number of instances (slots) of any kind.
    #[n(2)]
    pub instances: u32,
    /// Accelerator capacity, in thousandths of a device. Labels specify the kind of accelerator.
    #[cbor(n(3), with = "absent_if_zero", has_nil)]
    #[serde(default, skip_serializing_if = "is_zero")]
    pub accelerator_milli: u32,
    /// Average power, in milliwatts. In a node's capacity, `None` means unlimited (mains power). In a
    /// requirement or usage, `None` means zero.
    #[n(4)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub power_milliwatt: Option<u32>,
}

fn is_zero(n: &u32) -> bool {
    *n == 0
}

/// CBOR codec for a numeric field that does not exist in the first protocol version. Zero is omitted, and a
/// missing field decodes as zero.
mod absent_if_zero {
    use minicbor::encode::Write;
    use minicbor::{Decoder, Encoder};

    pub fn encode<C, W: Write>(
        n: &u32,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.u32(*n)?.ok()
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<u32, minicbor::decode::Error> {
        d.u32()
    }

    pub fn is_nil(n: &u32) -> bool {
        super::is_zero(n)
    }

    pub fn nil() -> Option<u32> {
        Some(0)
    }
}

impl Resources {
    /// Returns whether these resources are enough for `need`.
    pub fn fits(&self, need: &Resources) -> bool {
        self.cpu_milli >= need.cpu_milli
            && self.memory_bytes >= need.memory_bytes
            && self.instances >= need.instances
            && self.accelerator_milli >= need.accelerator_milli
            && self.power_milliwatt.unwrap_or(u32::MAX) >= need.power_milliwatt.unwrap_or(0)
    }

    /// Subtracts `used`, saturating at zero.
    pub fn minus(&self, used: &Resources) -> Resources {
        let drawn = used.power_milliwatt.unwrap_or(0);
        Resources {
            cpu_milli: self.cpu_milli.saturating_sub(used.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_sub(used.memory_bytes),
            instances: self.instances.saturating_sub(used.instances),
            accelerator_milli: self.accelerator_milli.saturating_sub(used.accelerator_milli),
            power_milliwatt: self.power_milliwatt.map(|free| free.saturating_sub(drawn)),
        }
    }

    /// Adds `used` back to these free resources, and returns the result. Unlimited power stays unlimited.
    pub fn regained(&self, used: &Resources) -> Resources {
        let drawn = used.power_milliwatt.unwrap_or(0);
        let power_milliwatt = self.power_milliwatt.map(|free| free.saturating_add(drawn));
        Resources { power_milliwatt, ..self.plus(used) }
    }

    /// Returns the component-wise maximum of two requirements.
    pub fn or_more(&self, other: &Resources) -> Resources {
        Resources {
            cpu_milli: self.cpu_milli.max(other.cpu_milli),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            instances: self.instances.max(other.instances),
            accelerator_milli: self.accelerator_milli.max(other.accelerator_milli),
            power_milliwatt: self.power_milliwatt.max(other.power_milliwatt),
        }
    }

    /// Multiplies a requirement by `count`, saturating on overflow.
    pub fn times(&self, count: u32) -> Resources {
        Resources {
            cpu_milli: self.cpu_milli.saturating_mul(count),
            memory_bytes: self.memory_bytes.saturating_mul(count.into()),
            instances: self.instances.saturating_mul(count),
            accelerator_milli: self.accelerator_milli.saturating_mul(count),
            power_milliwatt: self.power_milliwatt.map(|each| each.saturating_mul(count)),
        }
    }

    /// Adds two requirements, saturating on overflow.
    #[inline]
    pub fn plus(&self, more: &Resources) -> Resources {
        let power = self.power_milliwatt.unwrap_or(0).saturating_add(more.power_milliwatt.unwrap_or(0));
        Resources {
            cpu_milli: self.cpu_milli.saturating_add(more.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_add(more.memory_bytes),
            instances: self.instances.saturating_add(more.instances),
            accelerator_milli: self.accelerator_milli.saturating_add(more.accelerator_milli),
            power_milliwatt: self.power_milliwatt.or(more.power_milliwatt).map(|_| power),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watts(watts: u32) -> Resources {
        Resources { power_milliwatt: Some(watts * 1_000), ..Resources::default() }
    }

    #[test]
    fn power_is_limited_only_on_nodes_with_a_budget() {
        let mains = Resources::default();
        assert!(mains.fits(&watts(1_000)) && watts(0).fits(&mains));
        assert!(watts(5).fits(&watts(5)) && !watts(5).fits(&watts(6)));
        assert_eq!((watts(5).minus(&watts(2)), watts(5).minus(&watts(6))), (watts(3), watts(0)));
        assert_eq!((watts(3).regained(&watts(2)), watts(3).regained(&mains)), (watts(5), watts(3)));
        assert_eq!((mains.minus(&watts(2)), mains.regained(&watts(2))), (mains, mains));
    }

    #[test]
    fn unspecified_power_counts_as_zero_in_requirements() {
        let none = Resources::default();
        assert_eq!((watts(1).plus(&watts(2)), watts(1).plus(&none)), (watts(3), watts(1)));
        assert_eq!((none.plus(&watts(1)), none.plus(&none)), (watts(1), none));
        assert_eq!((watts(2).times(3), none.times(3)), (watts(6), none));
        assert_eq!((watts(2).or_more(&watts(3)), none.or_more(&watts(1))), (watts(3), watts(1)));
    }
}
