//! A lower bound on a job's time to result, which shares no code with the nodes' planner.
//!
//! The oracle knows which passes will fail. It gives every job the whole fleet: jobs never wait for each
//! other's radio time or processor. Handshakes, messages, disks and transfers on the ground take no time.

use super::workload::Job;
use super::{DOWNLINK_BYTES_PER_S, UPLINK_BYTES_PER_S};
use crate::link::Contacts;
use orbweave_model::Mono;
use std::time::Duration;

/// Returns a job's time to result on a satellite that is in contact with some station during `contacts`.
pub(super) fn time_to_result(job: &Job, contacts: &Contacts) -> Option<Duration> {
    let upload_bytes = job.shape.component_bytes + job.shape.input_bytes;
    let starts = send(contacts, job.submitted_at, upload_bytes, UPLINK_BYTES_PER_S)?;
    let arrives =
        send(contacts, starts + job.shape.running_time, job.shape.output_bytes, DOWNLINK_BYTES_PER_S)?;
    Some(arrives.since(job.submitted_at))
}

/// Returns when the last of `bytes` arrives, if sending starts at `ready` and uses every contact.
fn send(contacts: &Contacts, ready: Mono, bytes: u64, bytes_per_s: u64) -> Option<Mono> {
    let mut needed = Duration::from_micros(bytes * 1_000_000 / bytes_per_s);
    for &(begins, ends) in contacts.windows().iter().filter(|(_, ends)| *ends > ready) {
        let begins = begins.max(ready);
        if ends.since(begins) >= needed {
            return Some(begins + needed);
        }
        needed -= ends.since(begins);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_continues_in_the_next_contact() {
        let at = |s| Mono(0) + Duration::from_secs(s);
        let contacts = Contacts::new(vec![(at(10), at(20)), (at(15), at(30)), (at(100), at(110))]);
        let arrivals =
            [(0, 5), (25, 5), (25, 8), (25, 16)].map(|(ready, bytes)| send(&contacts, at(ready), bytes, 1));
        assert_eq!(arrivals, [Some(at(15)), Some(at(30)), Some(at(103)), None]);
    }
}
