//! Tests in which several nodes migrate a store while incrementing counters in it, over connections that
//! reorder operations.

use super::*;
use crate::stores::memory::{MemoryBudget, MemoryStore};
use futures::FutureExt;
use futures::future::{join_all, ready};
use orbweave_core::migration::Phase;
use orbweave_model::{Hash, NodeId};
use orbweave_wasm::KeyPage;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const NODES: u8 = 3;
const COUNTERS: u64 = 40;
const TIMEOUT: Duration = Duration::from_secs(60);

struct SeededRng(AtomicU64);

impl SeededRng {
    fn below(&self, bound: u64) -> u64 {
        let [a, b, ..] = Hash::of(&self.0.fetch_add(1, SeqCst).to_le_bytes()).0;
        u64::from(u16::from_le_bytes([a, b])) % bound
    }
}

/// The start and end of each operation that has more keys than the nodes' counters.
type BulkOperations = Arc<Mutex<Vec<(Instant, Instant)>>>;

struct DelayedStore(Arc<MemoryStore>, Arc<SeededRng>, BulkOperations);

impl DelayedStore {
    fn record<T: Send + 'static>(&self, key_count: usize, operation: Later<T>) -> Later<T> {
        let bulk_operations = Arc::clone(&self.2);
        Box::pin(async move {
            let (started, outcome) = (Instant::now(), operation.await);
            if key_count as u64 > COUNTERS {
                bulk_operations.lock().unwrap().push((started, Instant::now()));
            }
            outcome
        })
    }

    fn delay<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&MemoryStore) -> Later<T> + Send + 'static,
    ) -> Later<T> {
        let store = Arc::clone(&self.0);
        let [request_delay_ms, response_delay_ms] =
            [(); 2].map(|()| self.1.below(if self.1.below(8) == 0 { 80 } else { 3 }));
        Box::pin(async move {
            sleep(Duration::from_millis(request_delay_ms)).await;
            let outcome = operation(&store).await;
            sleep(Duration::from_millis(response_delay_ms)).await;
            outcome
        })
    }
}

impl Store for DelayedStore {
    fn get(&self, keys: Vec<String>, _: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.record(keys.len(), self.delay(|store| store.get(keys, TIMEOUT)))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Later<()> {
        self.record(changes.len(), self.delay(|store| store.set(changes, TIMEOUT)))
    }

    fn add(&self, key: String, delta: i64, _: Duration) -> Later<i64> {
        self.delay(move |store| store.add(key, delta, TIMEOUT))
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Later<bool> {
        self.delay(|store| store.swap(key, was, value, TIMEOUT))
    }

    fn keys(&self, from: Option<u64>, _: Duration) -> Later<KeyPage> {
        self.delay(move |store| store.keys(from, TIMEOUT))
    }
}

struct Node(u8, u64);

impl Peers for Node {
    fn me(&self) -> Later<Member> {
        let (node, name) = (NodeId([self.0; 32]), format!("n{}", self.0));
        ready(Ok(Member { node, life: self.1, name, zone: String::new(), is_ready: false })).boxed()
    }

    fn writers(&self, _: &str) -> Later<Writers> {
        let nodes = (0..NODES).map(|n| (NodeId([n; 32]), format!("n{n}"))).collect();
        ready(Ok(Writers { nodes, ..Writers::default() })).boxed()
    }
}

struct Fixture {
    old: Arc<MemoryStore>,
    new: Arc<MemoryStore>,
    rng: Arc<SeededRng>,
    bulk_operations: BulkOperations,
    migration: Migration,
}

impl Fixture {
    /// Creates two providers. The new one starts with a key that the old one lacks.
    async fn new(seed: u64) -> Self {
        let [old, new] =
            [(); 2].map(|()| Arc::new(MemoryStore::new(&Arc::new(MemoryBudget::new(1 << 20, None)))));
        old.add("untouched".into(), 7, TIMEOUT).await.unwrap();
        new.add("stale".into(), 1, TIMEOUT).await.unwrap();
        let (mut to, stage) = (StoreUse::default(), MigrationStage::Copy);
        to.url = Some("new".into());
        let migration = Migration { id: 1, store: "s".into(), to, copies: true, overwrites: true, stage };
        let rng = Arc::new(SeededRng(AtomicU64::new(seed << 32)));
        Self { old, new, rng, bulk_operations: Arc::default(), migration }
    }

    fn update_binding(
        &self,
        previous: Option<StoreBinding>,
        node: Node,
        migration: Option<&Migration>,
    ) -> StoreBinding {
        let open = |_: &str, provider: &StoreUse| {
            let store = if provider.url.is_some() { &self.new } else { &self.old };
            let store =
                DelayedStore(Arc::clone(store), Arc::clone(&self.rng), Arc::clone(&self.bulk_operations));
            Some(Arc::new(store) as Arc<dyn Store>)
        };
        let peers: Arc<dyn Peers> = Arc::new(node);
        StoreBinding::create_or_update(
            previous,
            ("s", &StoreUse::default()),
            migration,
            (&open, "shop", Some(&peers)),
        )
        .unwrap()
    }

    /// Simulates a node that increments counters until shortly after the migration ends. The node learns of
    /// the migration during a write, and optionally restarts.
    async fn run_node(&self, number: u8, restarts_after: Option<u64>) -> (i64, Report) {
        let mut binding = self.update_binding(None, Node(number, 0), None);
        let (notified_after, mut count, mut after_end) = (self.rng.below(10), 0, 0);
        while after_end < 5 {
            let write = tokio::spawn(binding.provider_switch.open_handle().add(
                self.rng.below(COUNTERS).to_string(),
                1,
                TIMEOUT,
            ));
            tokio::task::yield_now().await;
            if count == notified_after {
                binding = self.update_binding(Some(binding), Node(number, 0), Some(&self.migration));
            }
            write.await.unwrap().unwrap();
            count += 1;
            if Some(count) == restarts_after {
                binding = self.update_binding(None, Node(number, 1), Some(&self.migration));
            }
            after_end += u8::from(
                binding.migration_report().and_then(|report| report.phase).is_some_and(Phase::is_final),
            );
        }
        // The node's last step is to write the final ledger to the new provider.
        while !binding.migration_report().unwrap().is_checked {
            sleep(Duration::from_millis(5)).await;
        }
        (count as i64, binding.migration_report().unwrap())
    }

    /// Runs all nodes. Asserts that they agree on the outcome, and that the authoritative provider has every
    /// increment and nothing else.
    async fn run(&self, restarts_after: Option<u64>) -> Report {
        let outcomes =
            join_all((0..NODES).map(|n| self.run_node(n, restarts_after.filter(|_| n == 0)))).await;
        let report = outcomes[0].1.clone();
        assert!(outcomes.iter().all(|(_, other)| other.phase == report.phase), "{outcomes:?}");
        let authoritative = if report.phase == Some(Phase::Moved) { &self.new } else { &self.old };
        let (store, mut sum) = (StoreProviderSwitch::new(Arc::clone(authoritative) as _).open_handle(), 0);
        for key in store.keys(None, TIMEOUT).await.unwrap().0 {
            sum += store.add(key, 0, TIMEOUT).await.unwrap();
        }
        assert_eq!(sum, 7 + outcomes.iter().map(|(count, _)| count).sum::<i64>(), "{outcomes:?}");
        report
    }
}

#[tokio::test]
async fn no_write_fails_or_is_lost_while_a_store_moves_and_nodes_restart() {
    let run = |seed: u64| async move {
        Fixture::new(seed).await.run(seed.is_multiple_of(2).then_some(10 + seed)).await.phase
    };
    let outcomes = join_all((0..100).map(run)).await;
    assert!(
        outcomes.contains(&Some(Phase::Moved)) && outcomes.contains(&Some(Phase::Cancelled)),
        "{outcomes:?}"
    );
}

#[tokio::test]
async fn deleting_and_copying_all_keys_leave_the_providers_idle_for_half_of_the_time() {
    for (old_keys, stale_keys) in [(20_000, 0), (0, 20_000)] {
        let mut fixture = Fixture::new(1).await;
        for (store, count) in [(&mut fixture.old, old_keys), (&mut fixture.new, stale_keys)] {
            *store = Arc::new(MemoryStore::new(&Arc::new(MemoryBudget::new(64 << 20, None))));
            for number in 0..count {
                store.add(format!("zero-{number}"), 0, TIMEOUT).await.unwrap();
            }
        }
        fixture.old.add("untouched".into(), 7, TIMEOUT).await.unwrap();
        let report = fixture.run(None).await;
        assert!(report.phase == Some(Phase::Moved) && report.progress.keys > old_keys, "{report:?}");
        let mut operations = fixture.bulk_operations.lock().unwrap().clone();
        operations.sort();
        let (total, mut busy, mut busy_until) = (operations[0].0.elapsed(), Duration::ZERO, operations[0].0);
        for (start, end) in operations {
            busy += end.saturating_duration_since(start.max(busy_until));
            busy_until = busy_until.max(end);
        }
        // A slow machine lengthens the pauses too.
        assert!(busy <= total / 2, "{old_keys} keys to copy: busy for {busy:?} of {total:?}");
    }
}

#[tokio::test]
async fn migration_is_cancelled_if_the_new_provider_is_unusable() {
    let mut fixtures = join_all((0..4).map(Fixture::new)).await;
    fixtures[0].migration.overwrites = false;
    fixtures[1].new = Arc::clone(&fixtures[1].old);
    fixtures[2].new = Arc::new(MemoryStore::new(&Arc::new(MemoryBudget::new(600, None))));
    fixtures[3].migration.stage = MigrationStage::Cancel;
    let reports = join_all(fixtures.iter().map(|fixture| fixture.run(None))).await;
    for (report, expected) in
        reports.into_iter().zip(["--overwrite", "the same store", "cannot write", "an operator"])
    {
        assert!(
            report.phase == Some(Phase::Cancelled) && report.why.as_ref().unwrap().contains(expected),
            "{report:?}"
        );
    }
}

#[tokio::test]
async fn a_node_that_starts_after_the_old_provider_was_wiped_finds_the_new_one() {
    let mut fixture = Fixture::new(0).await;
    assert_eq!(fixture.run(None).await.phase, Some(Phase::Moved));
    fixture.old = Arc::new(MemoryStore::new(&Arc::new(MemoryBudget::new(1 << 20, None))));
    let binding = fixture.update_binding(None, Node(NODES, 0), Some(&fixture.migration));
    assert_eq!(binding.provider_switch.open_handle().add("untouched".into(), 1, TIMEOUT).await, Ok(8));
}
