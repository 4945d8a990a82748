//! Several nodes move a store while they count in it, over connections whose operations overtake one another.

use super::*;
use crate::stores::memory::{Memory, Total};
use futures::FutureExt;
use futures::future::{join_all, ready};
use orbweave_core::migration::Phase;
use orbweave_model::{Hash, NodeId};
use orbweave_wasm::KeyPage;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::sleep;

const NODES: u8 = 3;
const COUNTERS: u64 = 40;
const SOON: Duration = Duration::from_secs(60);

struct Dice(AtomicU64);

impl Dice {
    fn below(&self, bound: u64) -> u64 {
        let [a, b, ..] = Hash::of(&self.0.fetch_add(1, SeqCst).to_le_bytes()).0;
        u64::from(u16::from_le_bytes([a, b])) % bound
    }
}

struct Slow(Arc<Memory>, Arc<Dice>);

impl Slow {
    fn delay<T: Send + 'static>(&self, act: impl FnOnce(&Memory) -> Later<T> + Send + 'static) -> Later<T> {
        let store = Arc::clone(&self.0);
        let [there, back] = [(); 2].map(|()| self.1.below(if self.1.below(8) == 0 { 80 } else { 3 }));
        Box::pin(async move {
            sleep(Duration::from_millis(there)).await;
            let outcome = act(&store).await;
            sleep(Duration::from_millis(back)).await;
            outcome
        })
    }
}

impl Store for Slow {
    fn get(&self, keys: Vec<String>, _: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.delay(|store| store.get(keys, SOON))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Later<()> {
        self.delay(|store| store.set(changes, SOON))
    }

    fn add(&self, key: String, delta: i64, _: Duration) -> Later<i64> {
        self.delay(move |store| store.add(key, delta, SOON))
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Later<bool> {
        self.delay(|store| store.swap(key, was, value, SOON))
    }

    fn keys(&self, from: Option<u64>, _: Duration) -> Later<KeyPage> {
        self.delay(move |store| store.keys(from, SOON))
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

struct World {
    old: Arc<Memory>,
    new: Arc<Memory>,
    dice: Arc<Dice>,
    migration: Migration,
}

impl World {
    /// The new provider has a key that the old one lacks.
    async fn new(seed: u64) -> Self {
        let [old, new] = [(); 2].map(|()| Arc::new(Memory::new(&Arc::new(Total::new(1 << 20, None)))));
        old.add("untouched".into(), 7, SOON).await.unwrap();
        new.add("stale".into(), 1, SOON).await.unwrap();
        let (mut to, stage) = (StoreUse::default(), MigrationStage::Copy);
        to.url = Some("new".into());
        let migration = Migration { id: 1, store: "s".into(), to, copies: true, overwrites: true, stage };
        Self { old, new, dice: Arc::new(Dice(AtomicU64::new(seed << 32))), migration }
    }

    fn follow(&self, before: Option<Binding>, node: Node, migration: Option<&Migration>) -> Binding {
        let open = |_: &str, provider: &StoreUse| {
            let store = if provider.url.is_some() { &self.new } else { &self.old };
            Some(Arc::new(Slow(Arc::clone(store), Arc::clone(&self.dice))) as Arc<dyn Store>)
        };
        let peers: Arc<dyn Peers> = Arc::new(node);
        Binding::follow(before, ("s", &StoreUse::default()), migration, (&open, "shop", Some(&peers)))
            .unwrap()
    }

    /// Counts until a while after the end. It hears of the migration during a write, and may be restarted.
    async fn node(&self, number: u8, restarts_after: Option<u64>) -> (i64, Report) {
        let mut binding = self.follow(None, Node(number, 0), None);
        let (hears_after, mut count, mut after_end) = (self.dice.below(10), 0, 0);
        while after_end < 5 {
            let write =
                tokio::spawn(binding.switch.open().add(self.dice.below(COUNTERS).to_string(), 1, SOON));
            tokio::task::yield_now().await;
            if count == hears_after {
                binding = self.follow(Some(binding), Node(number, 0), Some(&self.migration));
            }
            write.await.unwrap().unwrap();
            count += 1;
            if Some(count) == restarts_after {
                binding = self.follow(None, Node(number, 1), Some(&self.migration));
            }
            after_end +=
                u8::from(binding.report().and_then(|report| report.phase).is_some_and(Phase::is_final));
        }
        // It leaves its receipt last.
        while !binding.report().unwrap().is_checked {
            sleep(Duration::from_millis(5)).await;
        }
        (count as i64, binding.report().unwrap())
    }

    /// All agree on the end, and the provider that holds has every count, and nothing else.
    async fn run(&self, restarts_after: Option<u64>) -> Report {
        let ends = join_all((0..NODES).map(|n| self.node(n, restarts_after.filter(|_| n == 0)))).await;
        let report = ends[0].1.clone();
        assert!(ends.iter().all(|(_, other)| other.phase == report.phase), "{ends:?}");
        let holds = if report.phase == Some(Phase::Moved) { &self.new } else { &self.old };
        let (store, mut sum) = (Switch::new(Arc::clone(holds) as _).open(), 0);
        for key in store.keys(None, SOON).await.unwrap().0 {
            sum += store.add(key, 0, SOON).await.unwrap();
        }
        assert_eq!(sum, 7 + ends.iter().map(|(count, _)| count).sum::<i64>(), "{ends:?}");
        report
    }
}

#[tokio::test]
async fn no_write_fails_or_is_lost_while_a_store_moves_and_nodes_restart() {
    let run = |seed: u64| async move {
        World::new(seed).await.run(seed.is_multiple_of(2).then_some(10 + seed)).await.phase
    };
    let ends = join_all((0..100).map(run)).await;
    assert!(ends.contains(&Some(Phase::Moved)) && ends.contains(&Some(Phase::Cancelled)), "{ends:?}");
}

#[tokio::test]
async fn a_store_stays_where_it_is_if_the_new_provider_cannot_take_it() {
    let mut worlds = join_all((0..4).map(World::new)).await;
    worlds[0].migration.overwrites = false;
    worlds[1].new = Arc::clone(&worlds[1].old);
    worlds[2].new = Arc::new(Memory::new(&Arc::new(Total::new(600, None))));
    worlds[3].migration.stage = MigrationStage::Cancel;
    let reports = join_all(worlds.iter().map(|world| world.run(None))).await;
    for (report, why) in
        reports.into_iter().zip(["--overwrite", "the same store", "cannot write", "an operator"])
    {
        assert!(
            report.phase == Some(Phase::Cancelled) && report.why.as_ref().unwrap().contains(why),
            "{report:?}"
        );
    }
}

#[tokio::test]
async fn a_node_that_starts_after_the_old_provider_was_wiped_finds_the_new_one() {
    let mut world = World::new(0).await;
    assert_eq!(world.run(None).await.phase, Some(Phase::Moved));
    world.old = Arc::new(Memory::new(&Arc::new(Total::new(1 << 20, None))));
    let binding = world.follow(None, Node(NODES, 0), Some(&world.migration));
    assert_eq!(binding.switch.open().add("untouched".into(), 1, SOON).await, Ok(8));
}
