//! Placement term that spreads a workload's replicas: always over nodes, and over label values if the policy
//! specifies them.
//!
//! Each candidate checks a label constraint against its own view, so two candidates that receive offers
//! concurrently may both accept. A replica in excess of `atMost` yields later; a violation of `maxSkew` is
//! not corrected.

use super::{Scoring, Term};
use crate::candidate::{CandidateContext, Choice, ReplicaCount, SpreadDomains};
use crate::policy::{OVER_NODES, Spread};
use crate::verdict::Verdict;

/// Score added for each replica of the workload that the node already holds.
const SAME_NODE_PENALTY: i64 = -1_000_000;
/// Score penalty for each existing replica in the candidate's spread domain, that is, on nodes with the same
/// value of the first spread label. For each further label, the penalty is a fifth of the previous one.
const SAME_DOMAIN_PENALTY: i64 = -1_000_000_000;
/// Maximum number of replicas per domain that affect the score.
const SCORED_REPLICAS_MAX: u32 = 1_000;

pub(super) const SPREAD_TERM: Term = Term {
    name: "spread",
    about: "-1,000,000 for each replica on the node that is not terminating; a thousand times that for each \
         replica that shares the node's value of the first spread label, a fifth of that for the next label, \
         and so on",
    filter: Some(|choice, place| first_violated_rule(choice, place).is_none()),
    rejection_reason: spread_rejection_reason,
    scoring: Scoring::ByReplicaDistribution(spread_score),
};

/// Returns the first spread constraint that one more replica would violate.
fn first_violated_rule<'c>(choice: &'c Choice, candidate: &CandidateContext) -> Option<&'c Spread> {
    let rules = choice.need.policy.spread.iter().zip(&choice.spread_domains).zip(&candidate.domain_replicas);
    let is_violated =
        |((spread, domains), domain_replicas): &((&Spread, &SpreadDomains), &Option<ReplicaCount>)| {
            would_violate_spread(spread, domain_replicas.map(|at| at.total), domains.lowest_domain_replicas)
        };
    rules.into_iter().find(is_violated).map(|((spread, _), _)| spread)
}

fn would_violate_spread(spread: &Spread, domain_replicas: Option<u32>, min_replicas: u32) -> bool {
    let Some(domain_replicas) = domain_replicas else {
        return spread.at_most.is_some() || spread.max_skew.is_some();
    };
    is_domain_at_replica_limit(spread, domain_replicas)
        || spread.max_skew.is_some_and(|skew| domain_replicas.saturating_sub(min_replicas) >= skew)
}

fn is_domain_at_replica_limit(spread: &Spread, domain_replicas: u32) -> bool {
    spread.at_most.is_some_and(|max| domain_replicas >= max)
}

fn spread_rejection_reason(choice: &Choice, candidate: &CandidateContext) -> Verdict {
    let Some(spread) = first_violated_rule(choice, candidate) else { return Verdict::Fits };
    let over = spread.over.clone();
    let Some(value) = spread_label_value(&over, candidate) else { return Verdict::NoDomain(over) };
    let at = choice.need.policy.spread.iter().position(|other| other == spread);
    let domain_replicas = at.and_then(|at| candidate.domain_replicas[at]).map_or(0, |at| at.total);
    match (spread.at_most, spread.max_skew) {
        (Some(max), _) if is_domain_at_replica_limit(spread, domain_replicas) => {
            Verdict::Crowded(over, value, max)
        }
        (_, skew) => Verdict::Skewed(over, value, skew.unwrap_or(0)),
    }
}

fn spread_label_value(over: &str, candidate: &CandidateContext) -> Option<String> {
    match over {
        OVER_NODES => Some(candidate.node.short()),
        _ => candidate.labels.get(over).map(str::to_owned),
    }
}

fn spread_score(choice: &Choice, candidate: &CandidateContext) -> i64 {
    let mut weight = SAME_DOMAIN_PENALTY;
    let mut sum = SAME_NODE_PENALTY * i64::from(ReplicaCount::on_node(candidate).non_terminating_count());
    for domain_replicas in &candidate.domain_replicas[..choice.spread_domains.len()] {
        // A node without the label scores like one in a full domain.
        let domain_replicas = domain_replicas
            .map_or(SCORED_REPLICAS_MAX, |at| at.non_terminating_count().min(SCORED_REPLICAS_MAX));
        sum += weight * i64::from(domain_replicas);
        weight /= 5;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use crate::candidate::Candidate;
    use crate::policy::{Policy, Spread};

    fn sample(over: &str, at_most: Option<u32>, max_skew: Option<u32>) -> Sample {
        let spread = vec![Spread { over: over.into(), at_most, max_skew }];
        Sample { policy: Policy { spread, ..Policy::default() }, ..Sample::default() }
    }

    #[test]
    fn domain_accepts_replicas_up_to_its_limit() {
        let (north, south, none) = (labels(&["site=north"]), labels(&["site=south"]), labels(&[]));
        let candidates = [
            Candidate { held: 1, ..candidate(1, &north) },
            candidate(2, &north),
            candidate(3, &south),
            candidate(4, &none),
        ];
        let crowded = |max| Verdict::Crowded("site".into(), "north".into(), max);
        let no_site = || Verdict::NoDomain("site".into());
        let one = sample("site", Some(1), None).judge(&candidates);
        assert_eq!(one, [crowded(1), crowded(1), Verdict::Fits, no_site()]);
        let two = sample("site", Some(2), None).judge(&candidates);
        assert_eq!(two, [Verdict::Fits, Verdict::Fits, Verdict::Fits, no_site()]);
        let skewed = sample("site", None, Some(1)).judge(&candidates);
        assert_eq!(skewed[0], Verdict::Skewed("site".into(), "north".into(), 1));
        assert_eq!(skewed[2], Verdict::Fits);
        // Without limits, spreading rejects no node and prefers empty domains.
        let unconstrained = sample("site", None, None);
        assert!(unconstrained.judge(&candidates).iter().all(|v| *v == Verdict::Fits));
        let shares = unconstrained.shares("spread", &candidates);
        assert!(shares[2] > shares[1] && shares[1] > shares[0] && shares[0] > shares[3], "{shares:?}");
    }

    #[test]
    fn each_node_is_its_own_domain_when_spreading_over_nodes() {
        let none = labels(&[]);
        let candidates = [Candidate { held: 1, ..candidate(1, &none) }, candidate(2, &none)];
        let verdicts = sample(OVER_NODES, Some(1), None).judge(&candidates);
        let short = candidates[0].node.short();
        assert_eq!(verdicts, [Verdict::Crowded("node".into(), short, 1), Verdict::Fits]);
        assert_eq!(Sample::default().shares("spread", &candidates), [-1_000_000, 0]);
    }

    #[test]
    fn ineligible_domain_does_not_count_towards_skew() {
        let (north, far) = (labels(&["site=north"]), labels(&["site=far", "spot=yes"]));
        let candidates = [Candidate { held: 1, ..candidate(1, &north) }, candidate(2, &far)];
        let mut sample = sample("site", None, Some(1));
        sample.requires = "!spot".parse().unwrap();
        assert_eq!(sample.judge(&candidates)[0], Verdict::Fits, "nothing may run in the other domain");
    }

    #[test]
    fn drained_domain_does_not_count_towards_skew() {
        let sites = [labels(&["site=north"]), labels(&["site=south"]), labels(&["site=west"])];
        let nodes = [1, 2, 3].map(|node| candidate(node, &sites[usize::from(node) - 1]));
        let [north, south, west] = nodes;
        let drained = Candidate { held: 1, hindrance: Some(Verdict::Cordoned), ..north };
        let candidates = [drained, Candidate { held: 2, ..south }, Candidate { held: 2, ..west }];
        for over in ["site", OVER_NODES] {
            let verdicts = sample(over, None, Some(1)).judge(&candidates);
            assert_eq!(verdicts[1..], [Verdict::Fits, Verdict::Fits], "over {over}");
        }
    }

    #[test]
    fn dark_node_without_replicas_does_not_count_towards_skew() {
        let sites = [labels(&["site=north"]), labels(&["site=south"])];
        let (dark, near) = (candidate(1, &sites[0]), candidate(2, &sites[1]));
        let dark = Candidate { hindrance: Some(Verdict::Dark(None)), ..dark };
        let candidates = [dark, Candidate { held: 1, ..near }];
        for over in ["site", OVER_NODES] {
            assert_eq!(sample(over, None, Some(1)).judge(&candidates)[1], Verdict::Fits, "over {over}");
        }
    }
}
