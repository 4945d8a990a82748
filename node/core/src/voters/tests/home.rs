//! Tests that data stays where it belongs.

use super::Fleet;
use crate::durability::VoterChangeObstacle::NoSpareNode;
use crate::voters::planning::voters_at_home;
use crate::voters::view::VoterGroup;

impl Fleet {
    /// Gives a label to some nodes, and requires it.
    fn require(mut self, label: &str, nodes: &[usize]) -> Self {
        nodes.iter().for_each(|node| self.labels[*node] = [label.parse().unwrap()].into_iter().collect());
        Self { requires: label.parse().unwrap(), ..self }
    }

    /// Returns the stray voters, and the sorted voters that would bring the data home.
    fn way_home(&self, voters: &[usize]) -> (Vec<usize>, Vec<usize>) {
        let voters = self.voters(voters);
        let group = self.group(&voters);
        let (strays, home) = group.stray_voters();
        let mut next: Vec<usize> = voters_at_home(&group, &strays, home.as_ref())
            .into_iter()
            .map(|node| self.number(node))
            .collect();
        next.sort_unstable();
        (strays.into_iter().map(|node| self.number(node)).collect(), next)
    }
}

#[test]
fn voters_of_one_zone_wait_for_a_spare_node_there() {
    let mut fleet = Fleet::new(&["cloud", "cloud", "cloud", "a", "b"]);
    fleet.dead.insert(2);
    assert_eq!(fleet.next(&[0, 1, 2], true), Err(NoSpareNode));
    let voters = fleet.voters(&[0, 1, 2]);
    let spread = VoterGroup { manifest_requests_cross_zone_voters: true, ..fleet.group(&voters) };
    assert!(fleet.plan(&spread, true).unwrap().is_some_and(|next| !next.contains(&2)));
}

#[test]
fn a_single_voter_grows_only_into_zones_that_can_run_the_workload() {
    let zones = ["ship", "cloud", "cloud", "cloud", "a", "b"];
    assert_eq!(Fleet::new(&zones).require("tier=sea", &[0]).next(&[0], false), Err(NoSpareNode));
    assert_eq!(Fleet::new(&zones).require("tier=sea", &[0, 4, 5]).next(&[0], false), Ok(Some(vec![0, 4, 5])));
}

#[test]
fn ordinary_labels_are_preferred_within_a_zone_and_trusted_ones_are_required() {
    assert_eq!(
        Fleet::new(&["a"; 8]).require("gpu=yes", &[0, 3, 6]).next(&[0], false),
        Ok(Some(vec![0, 3, 6]))
    );
    assert_eq!(Fleet::new(&["a"; 3]).require("gpu=yes", &[0]).next(&[0], false), Ok(Some(vec![0, 1, 2])));
    let mut fleet = Fleet::new(&["a"; 4]).require("trusted.orbweave.dev/region=eu", &[0, 1, 2]);
    assert_eq!(fleet.way_home(&[0, 1, 3]), (vec![3], vec![0, 1, 2]));
    fleet.dead.insert(2);
    assert_eq!(fleet.next(&[0, 1, 2], true), Err(NoSpareNode));
}

#[test]
fn scattered_voters_are_found_with_their_way_home() {
    let zones = ["cloud", "cloud", "cloud", "a", "b", "c"];
    let fleet = Fleet::new(&zones);
    assert_eq!(fleet.way_home(&[0, 3, 4]), (vec![3, 4], vec![0, 1, 2]));
    assert_eq!(fleet.way_home(&[0, 1, 2]).0, [0; 0]);
    assert_eq!(fleet.way_home(&[3, 4, 5]).0, [0; 0], "none of their zones has three nodes");
    assert_eq!(Fleet::new(&zones).require("site=a", &[3]).way_home(&[0, 1, 2]), (vec![0, 1, 2], vec![3]));
    assert_eq!(
        Fleet::new(&zones).require("site=d", &[]).way_home(&[0, 1, 2]).0,
        [0; 0],
        "it can run nowhere"
    );
}
