//! Checks that what the clients of a bank saw is strictly serializable, in the order of its ledger.

use std::collections::BTreeMap;
use std::time::Instant;

pub const ACCOUNTS: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    pub id: u64,
    pub source: usize,
    pub target: usize,
    pub amount: i64,
}

/// The state of the bank, as one statement saw it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The number of transfers in the ledger.
    pub position: usize,
    /// The ID of the last of them, or 0.
    pub last_id: u64,
    pub balances: [i64; ACCOUNTS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Committed,
    NotApplied,
    Indeterminate,
}

/// One request of a client.
#[derive(Debug, Clone)]
pub struct Call {
    pub machine: usize,
    pub started: Instant,
    pub finished: Instant,
    pub transfer: Option<Transfer>,
    pub outcome: Outcome,
    /// The state before the transfer. It must be committed data, even if the transaction failed afterwards.
    pub seen: Option<Snapshot>,
}

/// Returns the first violation. `ledger` and `end` were read in one transaction, after all calls.
pub fn check(calls: &[Call], ledger: &[Transfer], end: &Snapshot) -> Result<(), String> {
    let sent: BTreeMap<u64, Transfer> =
        calls.iter().filter_map(|call| call.transfer).map(|transfer| (transfer.id, transfer)).collect();
    let (mut states, mut positions) = (vec![Snapshot::default()], BTreeMap::new());
    for (position, transfer) in (1..).zip(ledger) {
        if sent.get(&transfer.id) != Some(transfer) {
            return Err(format!("invented: {transfer:?}"));
        }
        if positions.insert(transfer.id, position).is_some() {
            return Err(format!("repeated: {transfer:?}"));
        }
        let mut balances = states[position - 1].balances;
        balances[transfer.source] -= transfer.amount;
        balances[transfer.target] += transfer.amount;
        states.push(Snapshot { position, last_id: transfer.id, balances });
    }
    let position_of = |call: &Call| positions.get(&call.transfer?.id).copied();
    // For each response, the newest position that a client knew to exist by then.
    let mut known: Vec<(Instant, usize)> = Vec::new();
    for call in calls {
        match (call.outcome, call.transfer.and(Some(position_of(call)))) {
            (Outcome::Committed, Some(None)) => return Err(format!("lost: {call:?}")),
            (Outcome::NotApplied, Some(Some(_))) => return Err(format!("applied after all: {call:?}")),
            _ => {}
        }
        let own = position_of(call).filter(|_| call.outcome == Outcome::Committed);
        known.push((call.finished, own.max(call.seen.as_ref().map(|seen| seen.position)).unwrap_or(0)));
    }
    known.sort();
    (1..known.len()).for_each(|at| known[at].1 = known[at].1.max(known[at - 1].1));
    if states.last() != Some(end) {
        return Err(format!("partial: the ledger gives {:?}, but the bank has {end:?}", states.last()));
    }
    for call in calls {
        let earlier = &known[..known.partition_point(|(at, _)| *at < call.started)];
        let floor = earlier.last().map_or(0, |(_, position)| *position);
        if position_of(call).is_some_and(|position| position <= floor) {
            return Err(format!("reordered before {floor}: {call:?}"));
        }
        let Some(seen) = &call.seen else { continue };
        if seen.position < floor {
            return Err(format!("stale, because {floor} was known: {call:?}"));
        }
        if states.get(seen.position) != Some(seen) {
            return Err(format!("partial or uncommitted: {call:?}"));
        }
        if position_of(call).is_some_and(|position| position != seen.position + 1) {
            return Err(format!("not isolated: {call:?}"));
        }
    }
    Ok(())
}

/// Falsifies a correct history in each way that [`check`] must notice.
pub fn assert_falsifications_are_found(calls: &[Call], ledger: &[Transfer], end: &Snapshot) {
    type Change<'a> = &'a dyn Fn(&mut Vec<Call>, &mut Vec<Transfer>, &mut Snapshot);
    let committed = |call: &Call| call.outcome == Outcome::Committed;
    let write = calls.iter().rposition(|call| committed(call) && call.transfer.is_some()).unwrap();
    let read = calls.iter().rposition(|call| call.seen.is_some() && call.transfer.is_none()).unwrap();
    let changes: [(&str, Change<'_>); 7] = [
        ("lost", &|calls, ledger, _| ledger.retain(|entry| Some(*entry) != calls[write].transfer)),
        ("repeated", &|_, ledger, _| ledger.push(ledger[0])),
        ("invented", &|_, ledger, _| ledger[0].amount += 1),
        ("applied after all", &|calls, _, _| calls[write].outcome = Outcome::NotApplied),
        ("partial:", &|_, _, end| end.balances[0] -= 1),
        ("partial or", &|calls, _, _| calls[read].seen.as_mut().unwrap().balances[0] -= 1),
        ("stale", &|calls, _, _| calls[read].seen = Some(Snapshot::default())),
    ];
    for (expected, change) in changes {
        let (mut calls, mut ledger, mut end) = (calls.to_vec(), ledger.to_vec(), end.clone());
        change(&mut calls, &mut ledger, &mut end);
        let violation = check(&calls, &ledger, &end).unwrap_err();
        assert!(violation.starts_with(expected), "{expected}: {violation}");
    }
}
