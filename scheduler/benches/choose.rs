//! Measures placement decisions per second over 300 candidates, from no policy to all terms active. Run with
//! `cargo bench -p orbweave-scheduler --bench choose`. As a baseline that no decision can beat, it also times
//! a single pass that only sums the candidates' free resources.

#![allow(clippy::disallowed_methods, reason = "a benchmark needs the clock")]

use orbweave_model::{Label, Labels, NodeId, Resources, Selector, WorkloadName};
use orbweave_scheduler::candidate::{Candidate, Choice, Need, RoundTrip};
use orbweave_scheduler::policy::{Near, Policy, Preference, Spread, Target};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::hint::black_box;
use std::time::{Duration, Instant};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CANDIDATES: u16 = 300;
const MEASUREMENT_TIME: Duration = Duration::from_secs(2);

fn main() {
    let labels: Vec<Labels> = (0..CANDIDATES).map(labels).collect();
    let denies = ["wasi:sockets".to_owned()];
    let candidates: Vec<Candidate> =
        (0..CANDIDATES).map(|n| candidate(n, &labels[usize::from(n)], &denies)).collect();
    let baseline = measure_rate(|| {
        let sum = candidates.iter().fold(Resources::default(), |sum, c| sum.plus(&c.free));
        black_box(sum);
    });
    println!("one pass over {CANDIDATES} candidates   {baseline:>10.0} /s");
    let (all, none) = (Selector::default(), Policy::default());
    let plain = Need {
        workload: "bench",
        slot: 0,
        requires: &all,
        resources: Resources {
            cpu_milli: 100,
            memory_bytes: 64 << 20,
            instances: 1,
            accelerator_milli: 0,
            power_milliwatt: None,
        },
        policy: &none,
        imports: &[],
    };
    report("plain", plain, &candidates, baseline);
    let affinity: Selector = "tier=edge".parse().expect("a condition");
    report("node affinity", Need { requires: &affinity, ..plain }, &candidates, baseline);
    let apart = spread("node", Some(1));
    report("anti-affinity", Need { policy: &apart, ..plain }, &candidates, baseline);
    let over = spread("site", None);
    report("spread over sites", Need { policy: &over, ..plain }, &candidates, baseline);
    let requires: Selector = "tier in (edge, cloud), site, !spot".parse().expect("conditions");
    let imports = ["wasi:cli/environment@0.2.3".to_owned(), "wasi:http/types@0.2.3".to_owned()];
    let policy = Policy {
        prefers: vec![Preference { wants: "tier=edge".parse().expect("a condition"), weight: 50 }],
        spread: vec![
            Spread { over: "site".into(), at_most: Some(40), max_skew: None },
            Spread { over: "node".into(), at_most: Some(4), max_skew: None },
        ],
        apart_from: vec!["other".parse::<WorkloadName>().expect("a name")],
        near: vec![Near { to: Target::Node(NodeId([1; 32])), within_ms: Some(400) }],
        each_node: None,
    };
    report(
        "every term",
        Need { requires: &requires, policy: &policy, imports: &imports, ..plain },
        &candidates,
        baseline,
    );
}

fn spread(over: &str, at_most: Option<u32>) -> Policy {
    Policy { spread: vec![Spread { over: over.into(), at_most, max_skew: None }], ..Policy::default() }
}

fn labels(n: u16) -> Labels {
    let tier = if n.is_multiple_of(3) { "edge" } else { "cloud" };
    let label = |key: &str, value: String| Label { key: key.into(), value };
    [label("tier", tier.into()), label("site", format!("site-{}", n % 20)), label("arch", "x86-64".into())]
        .into_iter()
        .collect()
}

fn candidate<'a>(n: u16, labels: &'a Labels, denies: &'a [String]) -> Candidate<'a> {
    let node = NodeId(*blake3::hash(&n.to_le_bytes()).as_bytes());
    let free = Resources {
        cpu_milli: 4_000,
        memory_bytes: 8 << 30,
        instances: 64,
        accelerator_milli: 0,
        power_milliwatt: None,
    };
    Candidate {
        held: u32::from(n % 2),
        load: u32::from(n % 7),
        rtt_us: Some(u32::from(n) * 500),
        near_us: vec![RoundTrip::Measured(u32::from(n) * 97 % 300 * 1_000)],
        denies,
        ..Candidate::new(node, labels, free)
    }
}

/// Runs and prints one benchmark, unless a command-line argument filters it out by name.
fn report(name: &str, need: Need<'_>, candidates: &[Candidate<'_>], baseline: f64) {
    if std::env::args().skip(1).any(|filter| !filter.starts_with('-') && !name.contains(&filter)) {
        return;
    }
    let mut rng = ChaCha8Rng::from_seed([1; 32]);
    let mut slot = 0;
    let rate = measure_rate(|| {
        slot += 1;
        let choice = Choice::new(Need { slot, ..need }, candidates);
        black_box(choice.best(&mut rng));
    });
    println!("{name:<31} {rate:>10.0} /s   {:>6.1} passes", baseline / rate);
}

/// Returns how many times per second `operation` runs, after a warm-up.
fn measure_rate(mut operation: impl FnMut()) -> f64 {
    let mut round = |duration: Duration| {
        let (start, mut count) = (Instant::now(), 0_u32);
        while start.elapsed() < duration {
            for _ in 0..16 {
                operation();
            }
            count += 16;
        }
        f64::from(count) / start.elapsed().as_secs_f64()
    };
    round(MEASUREMENT_TIME / 4);
    round(MEASUREMENT_TIME)
}
