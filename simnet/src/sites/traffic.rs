//! Measures the traffic with which a mirror catches up.

use super::fleet::{CLOUD, Fleet, MIRROR, SHIP, STORE};
use crate::Faults;
use crate::link::Class;
use orbweave_core::register::{KEYS_AT_ONCE_MAX, StoreOperation, StoreOutcome};
use std::time::Duration;

const VALUE_BYTES: usize = 100;
const SHIP_HOST: usize = 3;
/// Time over which the traffic is counted, from the moment at which the link is back.
const WINDOW: Duration = Duration::from_secs(120);

/// The bytes on a ship's link, in both directions and with packet headers, after an outage.
#[derive(Debug, Clone, Copy)]
pub struct CatchUp {
    /// Whether the cloud's nodes restarted during the outage, and so forgot their logs of changes.
    pub is_after_restart: bool,
    /// The size of the changed keys and values.
    pub changed_bytes: u64,
    /// The traffic after an outage with the changes.
    pub bytes: u64,
    /// The traffic after the same outage without changes.
    pub baseline_bytes: u64,
}

fn entry(key: usize, round: u8) -> (String, Option<Vec<u8>>) {
    (format!("key-{key:08}"), Some(vec![round; VALUE_BYTES]))
}

/// Fills a store on three voters, mirrors it on a ship, and changes keys that are spread evenly over it.
pub fn measure(key_count: usize, change_count: usize) -> Result<[CatchUp; 2], String> {
    let mut fleet = Fleet::new(&[CLOUD, CLOUD, CLOUD, SHIP], 4, 1, Faults::default());
    fleet.cluster.run(Duration::from_secs(40));
    fleet.deploy(1);
    fleet.cluster.run(Duration::from_secs(20));
    write(&mut fleet, (0..key_count).map(|key| entry(key, 0)).collect())?;
    let is_filled = |fleet: &Fleet| {
        fleet.own_mirror(SHIP_HOST, &fleet.prices).is_some_and(|of| of.key_count == key_count as u64)
    };
    for _ in 0..3_600 {
        fleet.cluster.run(if is_filled(&fleet) { Duration::ZERO } else { Duration::from_secs(1) });
    }
    let mut catch_up = |is_after_restart: bool| {
        let round = 1 + u8::from(is_after_restart);
        let changes: Vec<_> = (0..change_count).map(|i| entry(i * key_count / change_count, round)).collect();
        let changed_bytes = changes.iter().map(|(key, _)| (key.len() + VALUE_BYTES) as u64).sum();
        let baseline_bytes = traffic_after_outage(&mut fleet, Vec::new(), is_after_restart)?;
        let bytes = traffic_after_outage(&mut fleet, changes, is_after_restart)?;
        Ok::<_, String>(CatchUp { is_after_restart, changed_bytes, bytes, baseline_bytes })
    };
    Ok([catch_up(false)?, catch_up(true)?])
}

fn call(
    fleet: &mut Fleet,
    host: usize,
    store: &str,
    operation: StoreOperation,
) -> Result<StoreOutcome, String> {
    let id = fleet.send(host, (&fleet.prices.clone(), store), operation);
    loop {
        match fleet.take_response(id) {
            Some(response) => return response.map_err(|error| error.to_string()),
            None => fleet.cluster.run(Duration::from_millis(10)),
        }
    }
}

fn write(fleet: &mut Fleet, entries: Vec<(String, Option<Vec<u8>>)>) -> Result<(), String> {
    entries
        .chunks(KEYS_AT_ONCE_MAX)
        .try_for_each(|batch| call(fleet, 0, STORE, StoreOperation::Set(batch.to_vec())).map(drop))
}

fn traffic_after_outage(
    fleet: &mut Fleet,
    changes: Vec<(String, Option<Vec<u8>>)>,
    restarts: bool,
) -> Result<u64, String> {
    fleet.cluster.partition(&[SHIP_HOST]);
    fleet.cluster.run(Duration::from_secs(60));
    write(fleet, changes.clone())?;
    for host in (0..SHIP_HOST).filter(|_| restarts) {
        fleet.cluster.restart(host, Duration::from_secs(1));
        fleet.cluster.run(Duration::from_secs(30));
    }
    let total = |fleet: &Fleet| {
        (0..=SHIP_HOST as u32).map(|i| fleet.cluster.meter().of(i, Class::Wan).bytes).sum::<u64>()
    };
    let before = total(fleet);
    fleet.cluster.heal();
    fleet.cluster.run(WINDOW);
    let bytes = total(fleet) - before;
    for batch in changes.chunks(KEYS_AT_ONCE_MAX) {
        let (keys, values) = batch.iter().cloned().unzip();
        if call(fleet, SHIP_HOST, MIRROR, StoreOperation::Get(keys))? != StoreOutcome::Values(values) {
            return Err(format!("the mirror has not caught up after {WINDOW:?}"));
        }
    }
    Ok(bytes)
}
