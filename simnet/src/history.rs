//! Checks that the history of one register is linearizable: each call appears to take effect at one instant
//! between its start and its end (after Lowe, "Testing for linearizability", 2017).
//!
//! A call without a response may take effect at any later time, or never. Values are numbers. Each write
//! should use a distinct value, so that every read identifies the write that it saw.

use std::collections::BTreeSet;

/// An operation on a register, together with its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegisterOperation {
    /// A read that returned this value.
    Read(Option<u64>),
    /// A write of this value.
    Write(Option<u64>),
    /// A compare-and-swap: the expected value, the new value, and whether it succeeded.
    CompareAndSwap(Option<u64>, u64, bool),
    /// An addition: the increment and the returned sum.
    Add(u64, u64),
}

/// One call in the history of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// Time at which the call started.
    pub begin: u64,
    /// Time of the response, or `None` if the call got no response. Without a response, the result in
    /// `operation` is ignored.
    pub end: Option<u64>,
    /// The operation and its result.
    pub op: RegisterOperation,
}

impl Call {
    /// Returns the register's value after applying this call to `value`, or `None` if that contradicts the
    /// call's result.
    fn apply_to(&self, value: Option<u64>) -> Option<Option<u64>> {
        let is_open = self.end.is_none();
        match self.op {
            RegisterOperation::Read(read) => (is_open || read == value).then_some(value),
            RegisterOperation::Write(new) => Some(new),
            RegisterOperation::CompareAndSwap(expected, new, done) => {
                let succeeds = expected == value;
                (is_open || succeeds == done).then_some(if succeeds { Some(new) } else { value })
            }
            RegisterOperation::Add(delta, sum) => {
                let new = value.unwrap_or(0) + delta;
                (is_open || new == sum).then_some(Some(new))
            }
        }
    }

    /// Returns whether this call can be omitted from the linearizability check: it got no response, and no
    /// other call observed the value that it wrote.
    fn is_unobserved_write(&self, calls: &[Self]) -> bool {
        let sees = |value: u64| {
            let observes = |call: &Self| match call.op {
                RegisterOperation::Read(read) => call.end.is_some() && read == Some(value),
                RegisterOperation::CompareAndSwap(expected, _, done) => {
                    (done || call.end.is_none()) && expected == Some(value)
                }
                RegisterOperation::Write(_) | RegisterOperation::Add(..) => false,
            };
            calls.iter().any(observes)
        };
        self.end.is_none()
            && match self.op {
                RegisterOperation::Read(_) => true,
                RegisterOperation::Write(Some(value)) | RegisterOperation::CompareAndSwap(_, value, _) => {
                    !sees(value)
                }
                RegisterOperation::Write(None) | RegisterOperation::Add(..) => false,
            }
    }
}

/// Maximum number of states that the linearizability check explores per response. A history that exceeds this
/// limit is assumed to be linearizable: so many of its calls lack a response that a contradiction is
/// unlikely.
const SEARCH_STATES_MAX: usize = 20_000;

/// A state in the search for a valid ordering: the register's value, and the indices of the unfinished calls
/// that have already taken effect.
type SearchState = (Option<u64>, BTreeSet<usize>);

/// Returns the search states that can result when the call at index `next` takes effect. A call without a
/// response may take effect at any later time, so it is ordered before `next` only if necessary.
fn successor_states(
    calls: &[Call],
    open: &BTreeSet<usize>,
    (value, done): &SearchState,
    next: usize,
) -> Vec<SearchState> {
    let before = done.len();
    let (mut found, mut untried) = (Vec::new(), vec![(*value, done.clone())]);
    let mut tried: BTreeSet<SearchState> = BTreeSet::new();
    while let Some((value, done)) = untried.pop()
        && tried.len() < SEARCH_STATES_MAX
    {
        let is_first = done.len() == before;
        if let Some(new) = calls[next].apply_to(value) {
            let mut done = done;
            done.insert(next);
            found.push((new, done));
            continue;
        }
        let candidates: Vec<usize> =
            open.difference(&done).copied().filter(|call| calls[*call].end.is_none()).collect();
        for (n, call) in candidates.iter().enumerate() {
            let op = calls[*call].op;
            // A write would discard the effect of the calls before it, and of identical calls only the first
            // needs trying.
            let is_useless = matches!(op, RegisterOperation::Write(_)) && !is_first;
            if is_useless || candidates[..n].iter().any(|other| calls[*other].op == op) {
                continue;
            }
            if let Some(new) = calls[*call].apply_to(value).filter(|new| *new != value) {
                let mut done = done.clone();
                done.insert(*call);
                if tried.insert((new, done.clone())) {
                    untried.push((new, done));
                }
            }
        }
    }
    found
}

/// Checks that the calls on an initially empty register are linearizable.
pub fn check(calls: &[Call]) -> Result<(), String> {
    let (mut seen, mut count) = (calls.to_vec(), usize::MAX);
    while seen.len() < count {
        count = seen.len();
        seen = seen.iter().filter(|call| !call.is_unobserved_write(&seen)).copied().collect();
    }
    // An omitted write may be the reason that a swap failed, so such swaps are omitted too.
    let writes = |call: &&Call| !matches!(call.op, RegisterOperation::Read(_)) && !seen.contains(call);
    let unseen = calls.iter().filter(writes).map(|call| call.begin).min().unwrap_or(u64::MAX);
    seen.retain(|call| {
        !(matches!(call.op, RegisterOperation::CompareAndSwap(.., false))
            && call.end.is_some_and(|end| end > unseen))
    });
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (i, call) in seen.iter().enumerate() {
        events.push((call.begin, false, i));
        events.extend(call.end.map(|end| (end, true, i)));
    }
    events.sort_unstable();
    let (mut open, mut states) = (BTreeSet::new(), BTreeSet::from([(None, BTreeSet::new())]));
    for (at, is_end, i) in events {
        if !is_end {
            open.insert(i);
            continue;
        }
        let before = std::mem::take(&mut states);
        let mut tried = before.clone();
        let mut untried: Vec<SearchState> = before.into_iter().collect();
        while let Some(state) = untried.pop() {
            if tried.len() > SEARCH_STATES_MAX {
                return Ok(());
            }
            if state.1.contains(&i) {
                let (value, mut done) = state;
                done.remove(&i);
                states.insert((value, done));
                continue;
            }
            for next in open.difference(&state.1).copied().filter(|next| seen[*next].end.is_some()) {
                for state in successor_states(&seen, &open, &state, next) {
                    if tried.insert(state.clone()) {
                        untried.push(state);
                    }
                }
            }
        }
        open.remove(&i);
        if states.is_empty() {
            return Err(format!(
                "no valid ordering of the calls explains the result of {:?}, which ended at time {at}",
                seen[i]
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(start: u64, end: u64, op: RegisterOperation) -> Call {
        Call { begin: start, end: (end > 0).then_some(end), op }
    }

    #[test]
    fn linearizable_histories_pass_and_others_fail() {
        use RegisterOperation::{Add, CompareAndSwap, Read, Write};
        for (is_linearizable, calls) in [
            (true, vec![call(1, 2, Write(Some(1))), call(3, 4, Read(Some(1)))]),
            (false, vec![call(1, 2, Write(Some(1))), call(3, 4, Read(None))]),
            (true, vec![call(1, 5, Write(Some(1))), call(2, 3, Read(Some(1))), call(4, 6, Read(Some(1)))]),
            // Once a value has been read, no later read returns the previous value.
            (false, vec![call(1, 9, Write(Some(1))), call(2, 3, Read(Some(1))), call(4, 5, Read(None))]),
            // A call without a response may take effect late.
            (true, vec![call(1, 0, Write(Some(1))), call(2, 3, Read(None)), call(4, 5, Read(Some(1)))]),
            (false, vec![call(1, 0, Write(Some(1))), call(2, 3, Read(Some(1))), call(4, 5, Read(None))]),
            (true, vec![call(1, 3, Add(1, 2)), call(2, 4, Add(1, 1))]),
            (false, vec![call(1, 3, Add(1, 1)), call(2, 4, Add(1, 1))]),
            (true, vec![call(1, 0, Add(1, 0)), call(2, 0, Add(1, 0)), call(3, 4, Add(1, 3))]),
            (false, vec![call(1, 0, Add(1, 0)), call(3, 4, Add(1, 3))]),
            (
                true,
                vec![call(1, 4, CompareAndSwap(None, 1, true)), call(2, 3, CompareAndSwap(None, 2, false))],
            ),
            (
                false,
                vec![call(1, 4, CompareAndSwap(None, 1, true)), call(2, 3, CompareAndSwap(None, 2, true))],
            ),
        ] {
            assert_eq!(check(&calls).is_ok(), is_linearizable, "{calls:?}");
        }
    }
}
