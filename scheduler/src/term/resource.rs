//! Placement term for free CPU, memory and replica capacity.

use super::{Term, filter_term};
use crate::candidate::{CandidateContext, Choice};
use crate::verdict::Verdict;

pub(super) const RESOURCE_TERM: Term = filter_term(
    "resource",
    "the node must have enough free CPU and memory, and capacity for another replica",
    |choice, candidate| {
        let (want, free) = (&choice.need.resources, &candidate.free);
        want.cpu_milli <= free.cpu_milli
            && want.memory_bytes <= free.memory_bytes
            && want.instances <= free.instances
    },
    resource_rejection_reason,
);

fn resource_rejection_reason(choice: &Choice, candidate: &CandidateContext) -> Verdict {
    let (want, free) = (&choice.need.resources, &candidate.free);
    if want.cpu_milli > free.cpu_milli {
        Verdict::Cpu(want.cpu_milli, free.cpu_milli)
    } else if want.memory_bytes > free.memory_bytes {
        Verdict::Memory(want.memory_bytes, free.memory_bytes)
    } else {
        Verdict::Instances
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use orbweave_model::Resources;

    #[test]
    fn each_shortage_has_its_own_verdict() {
        let none = labels(&[]);
        let evaluate = |resources| {
            let sample = Sample { resources: Some(resources), ..Sample::default() };
            sample.judge(&[candidate(1, &none)]).remove(0)
        };
        assert_eq!(evaluate(FREE), Verdict::Fits, "an exact fit is accepted");
        assert_eq!(evaluate(Resources { cpu_milli: 2_000, ..SMALL }), Verdict::Cpu(2_000, 1_000));
        let (want, free) = (1 << 30, 512 << 20);
        assert_eq!(evaluate(Resources { memory_bytes: want, ..SMALL }), Verdict::Memory(want, free));
        assert_eq!(evaluate(Resources { instances: 11, ..SMALL }), Verdict::Instances);
    }
}
