//! Finds pairs of live members that cannot reach each other, by comparing the links of several nodes.

use super::{format_names, restart_command};
use minicbor::{Decode, Encode};
use orbweave_api::finding::Finding;
use orbweave_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of findings about unreachable pairs of members. Each finding covers one cause.
const CAUSES_SHOWN_MAX: usize = 5;

/// A node's response to a query for its links.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NodeLinkReport {
    /// Whether the node relays for other members.
    #[n(0)]
    pub is_relay: bool,
    /// The peers to which the node has a working path.
    #[n(1)]
    pub linked_peers: BTreeSet<NodeId>,
}

/// The link lists collected from this node and its peers, used to find members that cannot reach each other.
#[derive(Debug, Clone, Default)]
pub struct LinkSurvey {
    /// The members that should all be linked to each other: the members of this zone that are not on
    /// scheduled links.
    pub members: BTreeSet<NodeId>,
    /// The link lists of the peers that responded and of this node.
    pub links_by_node: BTreeMap<NodeId, NodeLinkReport>,
    /// Peers that run an older version, which does not support the link query. Such peers neither relay nor
    /// use relays.
    pub older_version_peers: BTreeSet<NodeId>,
}

/// The reason why no member relays traffic between two nodes that cannot reach each other directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnreachableCause {
    /// The given member reaches both nodes, but runs with `--no-relay`.
    RelayDisabled(NodeId),
    /// The given node, which is one of the pair, runs an older version that cannot use a relay.
    OlderVersion(NodeId),
    /// The given member reaches both nodes and has relaying enabled, so the cause is unknown.
    Unknown(NodeId),
}

impl LinkSurvey {
    /// Returns the pairs of members that have no path to each other although a third node reaches both. The
    /// lower ID of a pair comes first.
    pub fn unreachable_pairs(&self) -> BTreeMap<(NodeId, NodeId), UnreachableCause> {
        let mut pairs = BTreeMap::new();
        for (a, links_of_a) in self.links_by_node.iter().filter(|(node, _)| self.members.contains(node)) {
            for b in self.members.iter().filter(|b| *b != a && !links_of_a.linked_peers.contains(b)) {
                let between = self
                    .links_by_node
                    .iter()
                    .filter(|(_, list)| list.linked_peers.contains(a) && list.linked_peers.contains(b));
                let Some((third, list)) = between.max_by_key(|(_, list)| list.is_relay) else { continue };
                let cause = match list.is_relay {
                    _ if self.older_version_peers.contains(b) => UnreachableCause::OlderVersion(*b),
                    false => UnreachableCause::RelayDisabled(*third),
                    true => UnreachableCause::Unknown(*third),
                };
                pairs.insert((*a.min(b), *a.max(b)), cause);
            }
        }
        pairs
    }

    /// Warns if the node `me` cannot reach some members and also has peers that run an older version. Those
    /// peers might reach the members, but they can neither report their links nor relay traffic.
    pub fn older_version_peers_finding(
        &self,
        me: NodeId,
        name: impl Fn(NodeId) -> String,
    ) -> Option<Finding> {
        let is_linked =
            |node: &NodeId| self.links_by_node.values().any(|list| list.linked_peers.contains(node));
        let missing = self.members.iter().filter(|node| **node != me && !is_linked(node));
        let missing: Vec<String> = missing.map(|node| name(*node)).collect();
        let older: Vec<String> = self.older_version_peers.iter().map(|node| name(*node)).collect();
        let (_, first) = (missing.first()?, older.first()?);
        let what = format!(
            "there is no path to {}, and {} cannot relay because of an older version",
            format_names(&missing),
            format_names(&older)
        );
        let fix = format!(
            "on {first}: if `orbweave nodes` lists the unreachable members as alive, install this version \
             and restart the node"
        );
        Some(Finding::warning("unreachable-pair", what, fix))
    }
}

/// Returns findings for pairs of members that cannot reach each other, one finding per cause.
pub fn findings(
    pairs: &BTreeMap<(NodeId, NodeId), UnreachableCause>,
    me: NodeId,
    name: impl Fn(NodeId) -> String,
) -> Vec<Finding> {
    let name = |node: NodeId| if node == me { "this node".to_owned() } else { name(node) };
    let mut by_cause = BTreeMap::<UnreachableCause, Vec<(NodeId, NodeId)>>::new();
    pairs.iter().for_each(|(pair, cause)| by_cause.entry(*cause).or_default().push(*pair));
    let finding = |(cause, pairs): (UnreachableCause, Vec<(NodeId, NodeId)>)| {
        let (a, b) = pairs.first()?;
        let mut names = [*a, *b].map(|node| (node != me, name(node)));
        names.sort();
        let more = match pairs.len() {
            1 => String::new(),
            all => format!(" (one of {all} such pairs)"),
        };
        let (why, fix) = match cause {
            UnreachableCause::RelayDisabled(third) => (
                format!("{} reaches both but runs with --no-relay", name(third)),
                advice_to_enable_relay((third != me).then(|| name(third)).as_deref()),
            ),
            UnreachableCause::OlderVersion(node) => (
                format!("{} runs an older version that cannot use a relay", name(node)),
                format!("on {}: install this version, then orbweave down && orbweave up -d", name(node)),
            ),
            UnreachableCause::Unknown(third) => (
                format!("no relayed path is in use although {} reaches both", name(third)),
                format!("on {}: orbweave doctor, which also detects a node of an older version", name(third)),
            ),
        };
        let [(_, a), (_, b)] = names;
        let what = format!("{a} and {b} cannot reach each other{more}: there is no direct path, and {why}");
        Some(Finding::warning("unreachable-pair", what, fix))
    };
    by_cause.into_iter().filter_map(finding).take(CAUSES_SHOWN_MAX).collect()
}

/// Returns the fix that enables relaying on `member`, or on this node if `member` is `None`.
pub(super) fn advice_to_enable_relay(member: Option<&str>) -> String {
    let restart = restart_command("--forget no-relay");
    member.map_or_else(|| restart.clone(), |member| format!("on {member}: {restart}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(name: char) -> NodeId {
        NodeId([name as u8; 32])
    }

    fn name(node: NodeId) -> String {
        char::from(node.0[0]).to_string()
    }

    /// Builds a survey of the members a, b and c. Each response is a node, whether it relays, and its peers.
    fn survey(responses: &[(char, bool, &str)], older: &str) -> LinkSurvey {
        let ids = |names: &str| names.chars().map(id).collect();
        let links = responses.iter().map(|(node, relays, linked)| {
            (id(*node), NodeLinkReport { is_relay: *relays, linked_peers: ids(linked) })
        });
        LinkSurvey { members: ids("abc"), links_by_node: links.collect(), older_version_peers: ids(older) }
    }

    fn findings_for(survey: &LinkSurvey, me: char) -> Vec<Finding> {
        findings(&survey.unreachable_pairs(), id(me), name)
    }

    #[test]
    fn a_fully_linked_mesh_and_a_dead_member_yield_no_pair() {
        assert_eq!(
            findings_for(&survey(&[('a', true, "bc"), ('b', false, "ac"), ('c', true, "ab")], ""), 'b'),
            []
        );
        let dead = survey(&[('a', true, "b"), ('b', false, "a")], "");
        assert_eq!(
            (findings_for(&dead, 'b'), dead.older_version_peers_finding(id('b'), name)),
            (Vec::new(), None)
        );
    }

    #[test]
    fn the_third_node_and_the_two_ends_name_the_member_that_does_not_relay() {
        let chain = survey(&[('a', true, "b"), ('b', false, "ac"), ('c', true, "b")], "");
        let [middle] = &findings_for(&chain, 'b')[..] else { panic!("one finding") };
        assert_eq!(
            middle.what,
            "a and c cannot reach each other: there is no direct path, and this node reaches both but runs with --no-relay"
        );
        assert_eq!(middle.fix.as_deref(), Some("orbweave down && orbweave up -d --forget no-relay"));
        let [end] = &findings_for(&chain, 'c')[..] else { panic!("one finding") };
        assert!(end.what.starts_with("this node and a ") && end.fix.as_ref().unwrap().starts_with("on b: "));
    }

    #[test]
    fn an_older_version_is_named_at_an_end_and_in_the_middle() {
        let at_end = survey(&[('a', true, "b"), ('b', true, "ac")], "c");
        assert!(
            findings_for(&at_end, 'b')[0].what.ends_with("c runs an older version that cannot use a relay")
        );
        assert_eq!(at_end.older_version_peers_finding(id('b'), name), None);
        let in_middle = survey(&[('a', true, "b")], "b").older_version_peers_finding(id('a'), name).unwrap();
        assert_eq!(in_middle.what, "there is no path to c, and b cannot relay because of an older version");
    }

    #[test]
    fn nodes_of_other_zones_and_satellites_need_no_link() {
        let mut chain = survey(&[('a', true, "b"), ('b', false, "ac"), ('c', true, "b")], "");
        chain.members.remove(&id('c'));
        assert_eq!(findings_for(&chain, 'b'), []);
    }
}
