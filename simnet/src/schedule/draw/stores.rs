//! Generates a workload whose replicas continuously use a shared store.
//!
//! It uses its own random stream, so the rest of the schedule is unchanged.

use super::ScheduleGenerator;
use crate::dice::Dice;
use crate::schedule::{Action, Deploy, Place, StoresLine, Timed};

/// Probability that a generated schedule has a shared store, in parts per million.
const SHARED_STORE_PROBABILITY_PPM: u32 = 600_000;

impl ScheduleGenerator<'_> {
    pub(super) fn add_shared_store(&mut self, dice: &mut Dice) {
        if !dice.chance(SHARED_STORE_PROBABILITY_PPM) {
            return;
        }
        let (at_ms, node) = (self.options.quiet_s * 300, self.hosts[0].name.clone());
        // Voters must be ground hosts in one zone.
        let zone = self.hosts[0].zone.clone();
        let zone_hosts = self
            .hosts
            .iter()
            .filter(|hosts| hosts.zone == zone && !hosts.spare && hosts.place == Place::default())
            // The previous wire version reports no incarnation, so such a voter cannot notice a lost database.
            .filter(|hosts| !hosts.previous_version || !self.loses_database(&hosts.name));
        let mut eligible: Vec<String> = zone_hosts.map(|hosts| hosts.name.clone()).collect();
        if eligible.is_empty() {
            return;
        }
        dice.shuffle(&mut eligible);
        eligible.truncate(match eligible.len() {
            0..3 => 1,
            3..5 => 3,
            _ => {
                if dice.chance(700_000) {
                    3
                } else {
                    5
                }
            }
        });
        let workload = "accounts".to_owned();
        let replicas = dice.between(1, 4) as u32;
        let stores = StoresLine { workload: workload.clone(), voters: eligible };
        let deploy = Deploy { cpu_milli: 10, ..Deploy::new(workload, node, replicas) };
        let events = [Action::Stores(stores), Action::Deploy(Box::new(deploy))];
        self.events.extend(events.map(|action| Timed { at_ms, action, part_of: None }));
    }
}
