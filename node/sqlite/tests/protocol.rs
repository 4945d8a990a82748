//! The protocol's machines in virtual time, without SQLite. One seed replays a run exactly.

use orbweave_sqlite::protocol::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PAGE_COUNT: u32 = 96;
const FAULTS_END: Duration = Duration::from_secs(6);

/// Each transaction writes its ID to the first page, and a pattern that follows from the ID to another.
struct World {
    rng: fastrand::Rng,
    now: Duration,
    defect: Option<Defect>,
    events: BTreeMap<(Duration, u64), Event>,
    last_id: u64,
    store: BTreeMap<String, Vec<u8>>,
    /// By incarnation. A crashed machine is removed.
    machines: BTreeMap<u64, Machine>,
    timers: BTreeSet<(Duration, u64)>,
    calls: BTreeMap<Ticket, Call>,
    /// The unanswered calls that started during the faults, with their machines.
    early_calls: BTreeMap<Ticket, u64>,
    parents: BTreeMap<u64, u64>,
    /// The transactions that were acknowledged or read.
    committed: BTreeSet<u64>,
    failed: BTreeSet<u64>,
    late_committers: BTreeSet<u64>,
}

enum Call {
    /// Holds the newest transaction that was known to be committed at the start.
    Read(u64),
    Begin,
    Commit(u64),
}

enum Event {
    Client(u64),
    Timer(u64),
    Crash,
    /// The request takes effect. There is no lane if its caller has had an error already.
    Apply(u64, Option<Lane>, Request),
    Respond(u64, Lane, Result<Response, StoreError>),
    Step(u64, Result<Checkpoint, Failure>),
    Sweep(Sweep),
    Finish(u64, Ticket, Version),
}

impl World {
    fn run(seed: u64, defect: Option<Defect>) -> Result<(), &'static str> {
        let (
            now,
            events,
            last_id,
            store,
            machines,
            timers,
            calls,
            parents,
            committed,
            failed,
            late_committers,
        ) = Default::default();
        let rng = fastrand::Rng::with_seed(seed);
        let mut world = Self {
            rng,
            now,
            defect,
            events,
            last_id,
            store,
            machines,
            timers,
            calls,
            parents,
            committed,
            failed,
            late_committers,
            early_calls: BTreeMap::new(),
        };
        (0..3).for_each(|_| world.start_machine());
        world.after(1500, Event::Crash);
        while world.late_committers.len() < 3 || !world.early_calls.is_empty() {
            let Some(((now, _), event)) =
                world.events.pop_first().filter(|((now, _), _)| *now < 2 * FAULTS_END)
            else {
                return world.check_store().and(Err("no progress after the faults"));
            };
            world.now = now;
            if let Some(node) = world.handle(event) {
                world.drain(node)?;
            }
        }
        world.check_store()
    }

    fn start_machine(&mut self) {
        let limits = Limits { log_bytes: 48 << 10, ..Limits::for_store(STORE_BYTES_MIN) };
        let node = self.next_id();
        self.machines.insert(node, Machine::new(limits, self.rng.u64(..), self.defect));
        (0..3).for_each(|_| self.after(10, Event::Client(node)));
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn after(&mut self, ms_max: u64, event: Event) {
        let key = (self.now + Duration::from_micros(self.rng.u64(..=ms_max * 1000)), self.next_id());
        self.events.insert(key, event);
    }

    fn is_faulty(&mut self, percent: u32) -> bool {
        self.now < FAULTS_END && self.rng.u32(..100) < percent
    }

    /// Returns the machine that has had an input.
    fn handle(&mut self, event: Event) -> Option<u64> {
        let (now, ticket) = (self.now, Ticket(self.next_id()));
        match event {
            Event::Timer(node) => return Some(node),
            Event::Client(node) => {
                let (machine, is_read) = (self.machines.get_mut(&node)?, self.rng.u8(..4) == 0);
                let newest = self.committed.last().copied().unwrap_or(0);
                self.early_calls.extend((now < FAULTS_END).then_some((ticket, node)));
                self.calls.insert(ticket, if is_read { Call::Read(newest) } else { Call::Begin });
                if is_read {
                    machine.read(ticket)
                } else {
                    machine.begin(ticket, false)
                }
                return Some(node);
            }
            Event::Respond(node, lane, response) => {
                return self
                    .machines
                    .get_mut(&node)
                    .map(|to| to.handle_response(now, lane, response))
                    .and(Some(node));
            }
            Event::Step(node, result) => {
                return self
                    .machines
                    .get_mut(&node)
                    .map(|to| to.handle_step(now, ticket, result))
                    .and(Some(node));
            }
            Event::Finish(node, ticket, version) => return self.finish(node, ticket, &version),
            Event::Crash if now < FAULTS_END => {
                let node = *self.machines.keys().nth(self.rng.usize(..3))?;
                self.machines.remove(&node);
                self.early_calls.retain(|_, caller| *caller != node);
                self.start_machine();
                self.after(4000, Event::Crash);
            }
            Event::Crash => {}
            Event::Sweep(sweep) => self.store.retain(|key, _| !sweep.is_garbage(key)),
            Event::Apply(node, lane, request) => {
                let response = self.apply(request);
                let response = if self.is_faulty(4) { Err(lost()) } else { Ok(response) };
                let delay_ms = if self.is_faulty(1) { 1500 } else { 2 };
                self.after(delay_ms, Event::Respond(node, lane?, response));
            }
        }
        None
    }

    fn finish(&mut self, node: u64, ticket: Ticket, version: &Version) -> Option<u64> {
        let (id, number) = (self.next_id(), |id| 1 + (id % u64::from(PAGE_COUNT - 1)) as u32);
        let latest = self.machines.get(&node)?.image().base.clone();
        let (Ok(old_first), Ok(old)) =
            (self.page(version, &latest, 0), self.page(version, &latest, number(id)))
        else {
            self.machines.get_mut(&node)?.end(ticket);
            self.early_calls.remove(&ticket);
            self.after(10, Event::Client(node));
            return Some(node);
        };
        let (mut first, mut page) = (old_first, old);
        first[..8].copy_from_slice(&id.to_le_bytes());
        paint(&mut page, id);
        let mut changes: Changes =
            (version.page_count..PAGE_COUNT).map(|n| (n, Patch::whole(&[0; PAGE_BYTES]))).collect();
        for (number, old, new) in [(0, old_first, first), (number(id), old, page)] {
            let patch = Patch::between(&old, &new).map(|patch| patch.after(changes.get(&number)));
            changes.extend(Some(number).zip(patch));
        }
        self.parents.insert(id, id_in(&old_first));
        self.calls.insert(ticket, Call::Commit(id));
        self.machines
            .get_mut(&node)?
            .commit(ticket, Commit::Pages { changes, page_count: PAGE_COUNT, changes_schema: false });
        Some(node)
    }

    fn drain(&mut self, node: u64) -> Result<(), &'static str> {
        while let Some(output) = self.machines.get_mut(&node).and_then(|machine| machine.poll(self.now)) {
            match output {
                Output::Store(lane, request) if self.is_faulty(4) => {
                    self.after(3000, Event::Apply(node, None, request));
                    self.after(5, Event::Respond(node, lane, Err(lost())));
                }
                Output::Store(lane, _) if self.is_faulty(4) => {
                    self.after(5, Event::Respond(node, lane, Err(StoreError::NotApplied(String::new()))));
                }
                Output::Store(lane, request) => self.after(2, Event::Apply(node, Some(lane), request)),
                Output::Sweep(sweep) => self.after(3000, Event::Sweep(sweep)),
                Output::Compact(step) => {
                    let contents: Result<Vec<_>, _> =
                        step.sources().into_iter().map(|(_, id)| self.chunk(id)).collect();
                    let result =
                        contents.map(|mut contents| step.build(&mut contents)).map(|(writes, checkpoint)| {
                            self.apply(Request::Set(writes));
                            checkpoint
                        });
                    self.after(30, Event::Step(node, result));
                }
                Output::Reply(ticket, result) => self.on_reply(node, ticket, result)?,
            }
        }
        let due = self.machines.get(&node).and_then(Machine::next_due);
        if let Some(due) = due.filter(|due| self.timers.insert((*due, node))) {
            let id = self.next_id();
            self.events.insert((due, id), Event::Timer(node));
        }
        Ok(())
    }

    fn on_reply(
        &mut self,
        node: u64,
        ticket: Ticket,
        result: Result<Version, Failure>,
    ) -> Result<(), &'static str> {
        let Some(call) = self.calls.remove(&ticket) else { return Ok(()) };
        match (call, result) {
            (Call::Begin, Ok(version)) => {
                self.after(2, Event::Finish(node, ticket, version));
                return Ok(());
            }
            (Call::Read(newest), Ok(version)) => match self.page(&version, &version.image.base, 0) {
                Ok(first) if id_in(&first) < newest => return Err("stale read"),
                first => self.committed.extend(first.iter().map(id_in).filter(|id| *id != 0)),
            },
            (Call::Commit(id), Ok(_)) => {
                self.committed.insert(id);
                self.late_committers.extend((self.now > FAULTS_END).then_some(node));
            }
            (_, Err(Failure::Store(StoreError::Indeterminate(_))))
            | (Call::Read(_) | Call::Begin, Err(_)) => {}
            (Call::Commit(id), Err(_)) => drop(self.failed.insert(id)),
        }
        self.early_calls.remove(&ticket);
        self.after(20, Event::Client(node));
        Ok(())
    }

    fn check_store(&self) -> Result<(), &'static str> {
        let mut loader =
            Loader::new(Default::default(), self.store.get(HEAD_KEY).cloned(), 0).or(Err("bad head"))?;
        while !loader.wanted().is_empty() {
            let values: Vec<_> =
                loader.wanted().iter().map(|id| self.store.get(&id.key()).cloned()).collect();
            loader.supply(&values).or(Err("missing blob"))?;
        }
        let (image, mut pages) = (loader.finish().or(Err("broken log"))?, Vec::new());
        for chunk in 0..PAGE_COUNT / CHUNK_PAGES {
            pages.extend_from_slice(
                self.chunk(image.base.chunk(chunk)).or(Err("missing chunk"))?.as_chunks().0,
            );
        }
        (0..).zip(&mut pages).for_each(|(number, page)| image.patch(number, page));
        let chain = std::iter::successors(Some(id_in(&pages[0])), |id| self.parents.get(id).copied());
        let chain: BTreeSet<u64> = chain.filter(|id| *id != 0).collect();
        let mut expected = vec![[0; PAGE_BYTES]; PAGE_COUNT as usize - 1];
        chain.iter().for_each(|id| paint(&mut expected[*id as usize % (PAGE_COUNT as usize - 1)], *id));
        let problems = [
            (!chain.is_superset(&self.committed), "lost transaction"),
            (!chain.is_disjoint(&self.failed), "failed transaction was applied"),
            (pages[1..] != expected, "partial transaction"),
        ];
        problems.into_iter().find(|(is_found, _)| *is_found).map_or(Ok(()), |(_, problem)| Err(problem))
    }

    fn apply(&mut self, request: Request) -> Response {
        match request {
            Request::Get(keys) => {
                Response::Values(keys.iter().map(|key| self.store.get(key).cloned()).collect())
            }
            Request::Swap(key, expected, _) if self.store.get(&key) != expected.as_ref() => {
                Response::Swapped(false)
            }
            Request::Swap(key, _, value) => {
                self.store.insert(key, value);
                Response::Swapped(true)
            }
            Request::Set(changes) => {
                for (key, value) in changes {
                    self.store.remove(&key);
                    self.store.extend(Some(key).zip(value));
                }
                Response::Done
            }
        }
    }

    fn chunk(&self, id: Option<BlobId>) -> Result<Vec<u8>, Failure> {
        id.map_or_else(
            || Ok(vec![0; CHUNK_BYTES]),
            |id| id.chunk(self.store.get(&id.key()).map(Vec::as_slice)),
        )
    }

    fn page(&self, version: &Version, latest: &Base, number: u32) -> Result<Page, Failure> {
        let mut page =
            self.chunk(version.chunk_of(number, latest))?.as_chunks().0[(number % CHUNK_PAGES) as usize];
        version.patch(number, &mut page);
        Ok(page)
    }
}

fn paint(page: &mut Page, id: u64) {
    page[id as usize * 37 % 3000..][..1000].fill(id as u8);
}

fn id_in(first: &Page) -> u64 {
    u64::from_le_bytes(*first.first_chunk().unwrap())
}

fn lost() -> StoreError {
    StoreError::Indeterminate(String::new())
}

#[test]
fn no_schedule_of_faults_loses_repeats_or_splits_a_transaction() {
    for seed in 0..std::env::var("PROPTEST_CASES").map_or(20, |cases| cases.parse::<u64>().unwrap() / 10) {
        assert_eq!(World::run(seed, None), Ok(()), "seed {seed}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn the_checker_finds_the_injected_defects() {
    let mut found = (0..20).map(|seed| World::run(seed, Some(Defect::LostSwapCountsAsFailed)));
    assert!(found.any(|found| matches!(
        found,
        Err("failed transaction was applied" | "missing blob" | "missing chunk")
    )));
    assert_eq!(World::run(1, Some(Defect::ReadSkipsHead)), Err("stale read"));
}
