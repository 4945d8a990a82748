//! Tests the prefetching of components.

use super::bench::{Bench, shop};
use crate::interface::Output;

#[test]
fn a_standby_prepares_the_component_once_the_workload_runs() {
    let mut bench = Bench::new();
    assert_eq!(bench.view().standbys(&shop()).len(), 2);
    assert_eq!(bench.fetched, 0);
    bench.mock.all_running = true;
    let release = bench.agent.pending_standby_release(&bench.view(), &shop()).unwrap();
    bench.agent.prepare_as_standby(&mut bench.ctx, &shop(), release);
    bench.run_until_idle();
    assert_eq!(bench.fetched, 1);
    assert!(bench.agent.pending_standby_release(&bench.view(), &shop()).is_none());
}

#[test]
fn prefetch_for_other_nodes_is_retried_until_it_succeeds() {
    let mut bench = Bench::new();
    bench.fetches_fail = true;
    let prefetch = |bench: &mut Bench| bench.agent.prefetch_for_other_nodes(&bench.catalogue, &shop());
    assert_eq!(prefetch(&mut bench), [false]);
    bench.run_until_idle();
    assert_eq!((prefetch(&mut bench), bench.fetched), (vec![false], 1));
    bench.run_until_idle();
    assert_eq!(bench.fetched, 1, "the fetch is not retried immediately");
    bench.fetches_fail = false;
    bench.advance_secs(1);
    assert_eq!(prefetch(&mut bench), [false]);
    bench.run_until_idle();
    assert_eq!((prefetch(&mut bench), bench.fetched), (vec![true], 2));
    // As a standby, the node compiles the component without fetching it again.
    bench.mock.all_running = true;
    let release = bench.agent.pending_standby_release(&bench.view(), &shop()).unwrap();
    bench.agent.prepare_as_standby(&mut bench.ctx, &shop(), release);
    let mut outputs = std::iter::from_fn(|| bench.ctx.poll_output());
    assert!(outputs.any(|output| matches!(output, Output::Prepare { .. })));
    bench.run_until_idle();
    assert_eq!(bench.fetched, 2);
}
