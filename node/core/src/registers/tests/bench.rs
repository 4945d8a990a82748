//! Nodes that read and write shared stores, and nothing else of these. Letters take their time, get lost and
//! overtake one another; disks are slow; nodes crash, and lose their disks.

use super::history::{Call, Op, check};
use crate::context::Context;
use crate::durability::extension::{Extension, Standing};
use crate::durability::{FetchOutcome, StoreError, StoreEvent};
use crate::exclusive::Change;
use crate::io::{BatchId, CommandId, Output, Write};
use crate::letter::Letter;
use crate::register::{StoreOperation, StoreOutcome, StoreRequest};
use crate::registers::Registers;
use crate::registers::view::{Others, Since, Terms, View, Voters};
use crate::replica::plan::{CopyPlan, Goal};
use crate::testing::Papers;
use orbweave_model::{NodeId, Wall, WorkloadName, limit, wire};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const STORE: &str = "default";
/// What every step takes.
const STEP: Duration = Duration::from_millis(1);

pub struct Member {
    pub registers: Registers,
    ctx: Context,
    disk: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Writes that are on their way to it.
    writing: Vec<(BatchId, Vec<Write>)>,
    pub is_down: bool,
    /// Before that it copies what others have.
    lacks: bool,
}

/// What each node is told of the rest of itself.
pub struct Zone {
    pub voters: Voters,
    pub terms: Terms,
    me: NodeId,
    lacks: bool,
    all: BTreeSet<NodeId>,
}

impl Others for Zone {
    fn voters(&self, _: &WorkloadName) -> Option<Voters> {
        Some(self.voters.clone())
    }

    fn votes_by(&self, _: &WorkloadName) -> Option<Change> {
        (!self.lacks && self.voters.nodes.contains(&self.me)).then_some(self.voters.change)
    }

    fn may_use(&self, node: NodeId) -> bool {
        self.all.contains(&node)
    }

    fn as_source(&self, _: &WorkloadName, _: NodeId, _: Change) -> Option<(Standing, bool)> {
        (!self.lacks).then_some((Standing::default(), true))
    }

    fn may_copy(&self, _: &WorkloadName, _: NodeId) -> bool {
        !self.lacks
    }

    fn terms(&self, _: &WorkloadName, _: &str) -> Option<Terms> {
        Some(self.terms)
    }

    fn is_replaced(&self, _: &WorkloadName) -> bool {
        false
    }

    fn since(&self, _: &WorkloadName) -> Since {
        Since::Unknown
    }
}

pub struct Bench {
    pub members: Vec<Member>,
    pub dice: ChaCha8Rng,
    pub voters: usize,
    pub terms: Terms,
    /// Of a hundred letters so many are lost.
    pub lost: u32,
    /// The longest that a letter takes, in milliseconds.
    pub slow: u64,
    /// Operations on one key that may wait at a time: more would leave too many ways to try.
    pub at_once_max: usize,
    pub now_ms: u64,
    papers: Papers,
    letters: Vec<(u64, usize, usize, Vec<u8>)>,
    commands: u64,
    /// Who waits for what: the key, the call, and the node.
    open: BTreeMap<CommandId, (String, usize, usize)>,
    pub calls: BTreeMap<String, Vec<Call>>,
    pub errors: Vec<String>,
    pub keys: Vec<String>,
    /// Answers to [`Bench::request`]; none yet where it waits.
    pub answers: BTreeMap<CommandId, Option<Result<StoreOutcome, StoreError>>>,
}

fn workload() -> WorkloadName {
    "shop".parse().unwrap()
}

fn number(value: Option<&Vec<u8>>) -> Option<u64> {
    value.map(|digits| std::str::from_utf8(digits).unwrap().parse().unwrap())
}

impl Bench {
    /// So many nodes, of which the first ones vote.
    pub fn new(count: u8, voters: usize, seed: u64) -> Self {
        let papers = Papers::new();
        let mut bench = Self {
            members: Vec::new(),
            dice: ChaCha8Rng::seed_from_u64(seed),
            voters,
            terms: Terms { bytes_max: 1 << 20, lifetime: None },
            lost: 0,
            slow: 10,
            at_once_max: 6,
            now_ms: 0,
            papers,
            letters: Vec::new(),
            commands: 0,
            open: BTreeMap::new(),
            calls: BTreeMap::new(),
            errors: Vec::new(),
            keys: Vec::new(),
            answers: BTreeMap::new(),
        };
        for number in 1..=count {
            let member = bench.member(number, BTreeMap::new());
            bench.members.push(member);
        }
        bench
    }

    fn member(&mut self, number: u8, disk: BTreeMap<Vec<u8>, Vec<u8>>) -> Member {
        let mut ctx = self.papers.context(number);
        ctx.rng = ChaCha8Rng::seed_from_u64(self.dice.random());
        let passed = Duration::from_millis(self.now_ms);
        (ctx.now.mono, ctx.now.wall) = (ctx.now.mono + passed, ctx.now.wall + passed);
        let mut registers = Registers::new(&mut ctx);
        for value in disk.values() {
            if let Ok(crate::entry::Entry::Store(entry)) =
                wire::decode_open("an entry", value, limit::LETTER_BYTES_MAX)
            {
                registers.restore(entry);
            }
        }
        Member { registers, ctx, disk, writing: Vec::new(), is_down: false, lacks: false }
    }

    pub fn id(&self, i: usize) -> NodeId {
        self.members[i].ctx.me
    }

    fn zone(&self, i: usize) -> Zone {
        let nodes = (0..self.voters).map(|i| self.id(i)).collect();
        Zone {
            voters: Voters { change: Change::default(), nodes },
            terms: self.terms,
            me: self.id(i),
            lacks: self.members[i].lacks,
            all: self.members.iter().map(|member| member.ctx.me).collect(),
        }
    }

    fn act(&mut self, i: usize, act: impl FnOnce(&mut Registers, &mut Context, &View<'_>)) {
        if self.members[i].is_down {
            return;
        }
        let zone = self.zone(i);
        let Member { registers, ctx, .. } = &mut self.members[i];
        act(registers, ctx, &View { others: &zone });
        if !registers.take_copied().is_empty() {
            self.members[i].lacks = false;
        }
        self.drain(i);
    }

    fn drain(&mut self, i: usize) {
        let now = self.now_ms;
        let Member { registers, ctx, writing, .. } = &mut self.members[i];
        if ctx.has_writes() {
            ctx.commit();
        }
        while let Some(output) = ctx.poll_output() {
            if let Output::Persist { batch, writes } = output {
                writing.push((batch, writes));
            }
        }
        let mut letters = Vec::new();
        while let Some((to, messages)) = registers.poll_letter() {
            letters.push((to, Letter::Registers(messages).encode()));
        }
        while let Some((to, message)) = registers.poll_copy() {
            letters.push((to, wire::encode(&message)));
        }
        let events: Vec<_> = std::iter::from_fn(|| registers.poll_event()).collect();
        for (to, messages) in letters {
            let to = self.members.iter().position(|member| member.ctx.me == to).unwrap();
            if self.dice.random_range(0..100) >= self.lost {
                let slow = if self.dice.random_range(0..50) == 0 { self.slow } else { 10 };
                let at = now + self.dice.random_range(1..=slow);
                self.letters.push((at, i, to, messages));
            }
        }
        for event in events {
            match event {
                StoreEvent::Completed { id, result } => self.answered(id, result),
                StoreEvent::FetchObject(fetch) => {
                    self.act(i, |registers, ctx, _| {
                        registers.on_object_fetched(ctx, fetch.id, &FetchOutcome::Stored)
                    });
                }
            }
        }
    }

    fn answered(&mut self, id: CommandId, result: Result<StoreOutcome, StoreError>) {
        if let Some(answer) = self.answers.get_mut(&id) {
            *answer = Some(result);
            return;
        }
        let outcome = match result {
            Ok(StoreOutcome::Keys(keys, _)) => {
                self.keys = keys;
                return;
            }
            Ok(outcome) => outcome,
            Err(why) => {
                let (key, index, _) = self.open.remove(&id).unwrap();
                if !matches!(why, StoreError::Indeterminate(_)) {
                    // Nothing was done: as if it had never been asked for.
                    self.calls.get_mut(&key).unwrap()[index].op = Op::Read(None);
                }
                return self.errors.push(why.to_string());
            }
        };
        let (key, index, _) = self.open.remove(&id).expect("one answer for each command");
        let call = &mut self.calls.get_mut(&key).unwrap()[index];
        call.end = Some(self.now_ms);
        call.op = match (call.op, outcome) {
            (Op::Read(_), StoreOutcome::Values(values)) => Op::Read(number(values[0].as_ref())),
            (Op::Write(value), StoreOutcome::Done) => Op::Write(value),
            (Op::Swap(was, new, _), StoreOutcome::Swapped(done)) => Op::Swap(was, new, done),
            (Op::Add(delta, _), StoreOutcome::Number(sum)) => Op::Add(delta, sum as u64),
            (op, outcome) => panic!("{op:?} is answered with {outcome:?}"),
        };
    }

    /// A node asks something of a key.
    pub fn ask(&mut self, i: usize, key: &str, op: Op) {
        let at_once = self.open.values().filter(|(of, ..)| of == key).count();
        if self.members[i].is_down || at_once >= self.at_once_max {
            return;
        }
        self.commands += 1;
        let id = CommandId(self.commands);
        let calls = self.calls.entry(key.to_owned()).or_default();
        self.open.insert(id, (key.to_owned(), calls.len(), i));
        calls.push(Call { begin: self.now_ms, end: None, op });
        let (key, digits) = (key.to_owned(), |value: u64| value.to_string().into_bytes());
        let operation = match op {
            Op::Read(_) => StoreOperation::Get(vec![key]),
            Op::Write(value) => StoreOperation::Set(vec![(key, value.map(digits))]),
            Op::Swap(was, new, _) => StoreOperation::Swap(key, was.map(digits), digits(new)),
            Op::Add(delta, _) => StoreOperation::Add(key, delta as i64),
        };
        self.operate(i, id, STORE, operation);
    }

    /// A node asks something of any store; the answer is kept.
    pub fn request(&mut self, i: usize, store: &str, operation: StoreOperation) -> CommandId {
        self.commands += 1;
        let id = CommandId(self.commands);
        self.answers.insert(id, None);
        self.operate(i, id, store, operation);
        id
    }

    fn operate(&mut self, i: usize, id: CommandId, store: &str, operation: StoreOperation) {
        let within = Duration::from_secs(5);
        let request = StoreRequest { workload: workload(), store: store.to_owned(), operation, within };
        self.act(i, |registers, ctx, view| registers.operate(ctx, view, id, (request, None)));
    }

    /// A node lists all keys.
    pub fn list(&mut self, i: usize) {
        self.commands += 1;
        self.operate(i, CommandId(self.commands), STORE, StoreOperation::Keys(None));
    }

    /// A number that nobody wrote before.
    pub fn fresh(&mut self) -> u64 {
        self.commands += 1;
        1_000_000 + self.commands
    }

    /// So many milliseconds pass.
    pub fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            let due: BTreeSet<usize> =
                (0..self.letters.len()).filter(|l| self.letters[*l].0 <= self.now_ms).collect();
            let mut letters = Vec::new();
            for index in due.into_iter().rev() {
                letters.push(self.letters.swap_remove(index));
            }
            for i in 0..self.members.len() {
                let now = &mut self.members[i].ctx.now;
                (now.mono, now.wall) = (now.mono + STEP, now.wall + STEP);
                if !self.members[i].writing.is_empty() && self.dice.random_range(0..3) == 0 {
                    self.sync(i);
                }
                let (due, now) = (self.members[i].registers.due(), self.members[i].ctx.now.mono);
                if due.is_some_and(|due| due <= now) {
                    self.act(i, Registers::advance);
                }
            }
            for (_, from, to, messages) in letters {
                let from = self.id(from);
                self.act(to, |registers, ctx, view| {
                    match (Letter::decode(&messages), Extension::decode(&messages)) {
                        (Ok(Letter::Registers(messages)), _) => {
                            registers.handle_messages(ctx, view, from, messages)
                        }
                        (_, Ok(Extension::Copy(workload, session, message))) => {
                            registers.handle_copy(ctx, view, (from, workload, session), message);
                        }
                        other => panic!("{other:?}"),
                    }
                });
            }
        }
    }

    /// The oldest batches of a node are durable: a disk takes what waits together.
    fn sync(&mut self, i: usize) {
        for _ in 0..self.dice.random_range(1..=self.members[i].writing.len()) {
            self.sync_one(i);
        }
    }

    fn sync_one(&mut self, i: usize) {
        let (batch, writes) = self.members[i].writing.remove(0);
        for write in writes {
            match write {
                Write::PutEntry { key, value } => drop(self.members[i].disk.insert(key, value)),
                Write::DropEntry { key } => drop(self.members[i].disk.remove(&key)),
                _ => {}
            }
        }
        self.act(i, |registers, ctx, view| registers.on_persisted(ctx, view, batch));
    }

    pub fn kill(&mut self, i: usize) {
        self.members[i].is_down = true;
        self.members[i].writing.clear();
        self.open.retain(|_, (.., node)| *node != i);
    }

    /// It comes back with what was durable, or with an empty disk.
    pub fn start(&mut self, i: usize, loses_disk: bool) {
        let disk = if loses_disk { BTreeMap::new() } else { std::mem::take(&mut self.members[i].disk) };
        let member = self.member(i as u8 + 1, disk);
        self.members[i] = member;
        if loses_disk && i < self.voters {
            self.members[i].lacks = true;
            let voters: Vec<NodeId> = (0..self.voters).map(|voter| self.id(voter)).collect();
            let holders: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != self.id(i)).collect();
            let plan = CopyPlan {
                since: Wall(0),
                base: (Change::default(), voters),
                goal: Goal::Repair,
                keeps_own: false,
                counts_itself: false,
                is_lost: true,
                sources: holders.iter().map(|holder| (*holder, None)).collect(),
                holders,
            };
            self.act(i, |registers, ctx, _| registers.plan_copy(ctx, &workload(), Some(plan)));
        }
    }

    /// How many entries a node has on its disk.
    pub fn entries(&self, i: usize) -> usize {
        self.members[i].disk.len()
    }

    pub fn is_whole(&self, i: usize) -> bool {
        !self.members[i].lacks
    }

    /// Whether clients saw one register a key.
    pub fn check(&self) -> Result<(), String> {
        self.calls.iter().try_for_each(|(key, calls)| check(calls).map_err(|why| format!("{key}: {why}")))
    }
}
