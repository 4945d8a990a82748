//! A simulated cluster whose nodes run only the shared stores. Messages are delayed, lost and reordered,
//! disks are slow, and nodes crash and lose their disks.

use super::history::{Call, RegisterOperation, check};
use crate::context::Context;
use crate::durability::{FetchOutcome, StoreError};
use crate::exclusive::Change;
use crate::interface::Output;
use crate::io::{BatchId, CommandId, Write};
use crate::peer_message::PeerMessage;
use crate::protocol::store_copy::CopySourceVoterState;
use crate::register::{StoreOperation, StoreOutcome, StoreRequest};
use crate::registers::Registers;
use crate::registers::view::{RegistersView, StoreCreation, StoreLimits, StoreLookup, VoterSet};
use crate::replica::plan::{CopyGoal, CopyPlan};
use crate::testing::TestMesh;
use orbweave_model::{NodeId, Wall, WorkloadName, limit, wire};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const STORE: &str = "default";
/// Duration of one simulation step.
const STEP: Duration = Duration::from_millis(1);

pub struct Member {
    pub registers: Registers,
    ctx: Context,
    disk: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Batches of writes that have not reached the disk yet.
    pending_writes: Vec<(BatchId, Vec<Write>)>,
    pub is_down: bool,
    /// Whether the node must copy the data from other voters before it can vote.
    needs_copy: bool,
}

/// A mock of the node state that the registers read.
pub struct MockLookup {
    pub voters: VoterSet,
    pub limits: StoreLimits,
    me: NodeId,
    needs_copy: bool,
    members: BTreeSet<NodeId>,
    data_id: Option<Wall>,
}

impl StoreLookup for MockLookup {
    fn set_aside_holders(&self, workload: &WorkloadName, _: Wall) -> Option<Vec<NodeId>> {
        self.voters(workload).map(|voters| voters.nodes)
    }

    fn voters(&self, _: &WorkloadName) -> Option<VoterSet> {
        Some(self.voters.clone())
    }

    fn own_voter_set_id(&self, _: &WorkloadName) -> Option<Change> {
        (!self.needs_copy && self.voters.nodes.contains(&self.me)).then_some(self.voters.id)
    }

    fn may_access_stores(&self, node: NodeId) -> bool {
        self.members.contains(&node)
    }

    fn copy_source_status(
        &self,
        _: &WorkloadName,
        _: NodeId,
        _: Change,
    ) -> Option<(CopySourceVoterState, bool)> {
        (!self.needs_copy).then_some((CopySourceVoterState::default(), true))
    }

    fn may_serve_copy_to_older_release(&self, _: &WorkloadName, _: NodeId) -> bool {
        !self.needs_copy
    }

    fn store_limits(&self, _: &WorkloadName, _: &str) -> Option<StoreLimits> {
        Some(self.limits)
    }

    fn is_replaced_as_voter(&self, _: &WorkloadName) -> bool {
        false
    }

    fn store_creation_time(&self, _: &WorkloadName) -> StoreCreation {
        self.data_id.map_or(StoreCreation::Unknown, StoreCreation::CreatedAt)
    }
}

pub struct TestCluster {
    pub members: Vec<Member>,
    pub rng: ChaCha8Rng,
    pub voter_count: usize,
    /// The ID of the stores that each node uses, if they have one.
    pub data_ids: BTreeMap<usize, Wall>,
    pub limits: StoreLimits,
    /// Percentage of messages that are lost.
    pub loss_percent: u32,
    /// Maximum message delay, in milliseconds.
    pub delay_max_ms: u64,
    /// Delay that is added to every message, in milliseconds.
    pub extra_delay_ms: u64,
    /// Maximum number of concurrent operations on one key. More would give the linearizability check too many
    /// orderings to try.
    pub concurrency_max: usize,
    pub now_ms: u64,
    /// Number of packets that the nodes have sent, including those that were lost.
    pub sent_count: usize,
    credentials: TestMesh,
    in_flight: Vec<(u64, usize, usize, Vec<u8>)>,
    command_count: u64,
    /// Pending operations, each with its key, its index in `calls` and its node.
    pending: BTreeMap<CommandId, (String, usize, usize)>,
    pub calls: BTreeMap<String, Vec<Call>>,
    pub errors: Vec<String>,
    pub keys: Vec<String>,
    /// Responses to [`TestCluster::request`], or `None` while a request is pending.
    pub responses: BTreeMap<CommandId, Option<Result<StoreOutcome, StoreError>>>,
}

pub fn workload() -> WorkloadName {
    "shop".parse().unwrap()
}

fn parse_number(value: Option<&Vec<u8>>) -> Option<u64> {
    value.map(|digits| std::str::from_utf8(digits).unwrap().parse().unwrap())
}

impl TestCluster {
    /// Creates a cluster of `count` nodes, of which the first `voters` are voters.
    pub fn new(count: u8, voters: usize, seed: u64) -> Self {
        let papers = TestMesh::new();
        let mut cluster = Self {
            members: Vec::new(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            voter_count: voters,
            data_ids: BTreeMap::new(),
            limits: StoreLimits { total_bytes_max: 1 << 20, value_ttl: None },
            loss_percent: 0,
            delay_max_ms: 10,
            extra_delay_ms: 0,
            concurrency_max: 6,
            now_ms: 0,
            sent_count: 0,
            credentials: papers,
            in_flight: Vec::new(),
            command_count: 0,
            pending: BTreeMap::new(),
            calls: BTreeMap::new(),
            errors: Vec::new(),
            keys: Vec::new(),
            responses: BTreeMap::new(),
        };
        for number in 1..=count {
            let member = cluster.create_member(number, BTreeMap::new());
            cluster.members.push(member);
        }
        cluster
    }

    fn create_member(&mut self, number: u8, disk: BTreeMap<Vec<u8>, Vec<u8>>) -> Member {
        let mut ctx = self.credentials.context(number);
        ctx.rng = ChaCha8Rng::seed_from_u64(self.rng.random());
        let elapsed = Duration::from_millis(self.now_ms);
        (ctx.now.mono, ctx.now.wall) = (ctx.now.mono + elapsed, ctx.now.wall + elapsed);
        let mut registers = Registers::new(&mut ctx);
        for value in disk.values() {
            if let Ok(crate::entry::DatabaseEntry::Store(entry)) =
                wire::decode_open("an entry", value, limit::LETTER_BYTES_MAX)
            {
                registers.restore(entry);
            }
        }
        Member { registers, ctx, disk, pending_writes: Vec::new(), is_down: false, needs_copy: false }
    }

    pub fn id(&self, i: usize) -> NodeId {
        self.members[i].ctx.me
    }

    fn lookup(&self, i: usize) -> MockLookup {
        let nodes = (0..self.voter_count).map(|i| self.id(i)).collect();
        MockLookup {
            voters: VoterSet { id: Change::default(), nodes },
            limits: self.limits,
            me: self.id(i),
            needs_copy: self.members[i].needs_copy,
            members: self.members.iter().map(|member| member.ctx.me).collect(),
            data_id: self.data_ids.get(&i).copied(),
        }
    }

    pub fn with_node(
        &mut self,
        i: usize,
        act: impl FnOnce(&mut Registers, &mut Context, &RegistersView<'_>),
    ) {
        if self.members[i].is_down {
            return;
        }
        let lookup = self.lookup(i);
        let Member { registers, ctx, .. } = &mut self.members[i];
        act(registers, ctx, &RegistersView { store_lookup: &lookup });
        if !registers.take_copy_results().is_empty() {
            self.members[i].needs_copy = false;
        }
        self.drain(i);
    }

    fn drain(&mut self, i: usize) {
        let now = self.now_ms;
        let Member { registers, ctx, pending_writes: writing, .. } = &mut self.members[i];
        if ctx.has_pending_writes() {
            ctx.commit_batch();
        }
        let mut events = Vec::new();
        while let Some(output) = ctx.poll_output() {
            match output {
                Output::Persist { batch, writes } => writing.push((batch, writes)),
                other => events.push(other),
            }
        }
        let mut packets = Vec::new();
        while let Some((to, messages)) = registers.poll_messages() {
            packets.push((to, PeerMessage::Registers(messages, None).encode()));
        }
        while let Some((to, message)) = registers.poll_copy_message() {
            packets.push((to, wire::encode(&message)));
        }
        self.sent_count += packets.len();
        for (to, messages) in packets {
            let to = self.members.iter().position(|member| member.ctx.me == to).unwrap();
            if self.rng.random_range(0..100) >= self.loss_percent {
                let delay_limit = if self.rng.random_range(0..50) == 0 { self.delay_max_ms } else { 10 };
                let at = now + self.extra_delay_ms + self.rng.random_range(1..=delay_limit);
                self.in_flight.push((at, i, to, messages));
            }
        }
        for event in events {
            match event {
                Output::StoreResult { id, result } => self.on_response(id, result),
                Output::FetchObject(fetch) => {
                    self.with_node(i, |registers, ctx, _| {
                        registers.copier().on_object_fetched(ctx, fetch.id, &FetchOutcome::Stored)
                    });
                }
                _ => {}
            }
        }
    }

    fn on_response(&mut self, id: CommandId, result: Result<StoreOutcome, StoreError>) {
        if let Some(response) = self.responses.get_mut(&id) {
            *response = Some(result);
            return;
        }
        let outcome = match result {
            Ok(StoreOutcome::Keys(keys, _)) => {
                self.keys = keys;
                return;
            }
            Ok(outcome) => outcome,
            Err(why) => {
                let (key, index, _) = self.pending.remove(&id).unwrap();
                if !matches!(why, StoreError::Indeterminate(_)) {
                    // The operation had no effect, so treat it as if it had never been issued.
                    self.calls.get_mut(&key).unwrap()[index].op = RegisterOperation::Read(None);
                }
                return self.errors.push(why.to_string());
            }
        };
        let (key, index, _) = self.pending.remove(&id).expect("one response per command");
        let call = &mut self.calls.get_mut(&key).unwrap()[index];
        call.end = Some(self.now_ms);
        call.op = match (call.op, outcome) {
            (RegisterOperation::Read(_), StoreOutcome::Values(values)) => {
                RegisterOperation::Read(parse_number(values[0].as_ref()))
            }
            (RegisterOperation::Write(value), StoreOutcome::Done) => RegisterOperation::Write(value),
            (RegisterOperation::CompareAndSwap(expected, new, _), StoreOutcome::Swapped(done)) => {
                RegisterOperation::CompareAndSwap(expected, new, done)
            }
            (RegisterOperation::Add(delta, _), StoreOutcome::Number(sum)) => {
                RegisterOperation::Add(delta, sum as u64)
            }
            (op, outcome) => panic!("unexpected result for {op:?}: {outcome:?}"),
        };
    }

    /// Starts an operation on `key` at node `i`, and records it in the history.
    pub fn submit(&mut self, i: usize, key: &str, op: RegisterOperation) {
        let concurrent = self.pending.values().filter(|(pending_key, ..)| pending_key == key).count();
        if self.members[i].is_down || concurrent >= self.concurrency_max {
            return;
        }
        self.command_count += 1;
        let id = CommandId(self.command_count);
        let calls = self.calls.entry(key.to_owned()).or_default();
        self.pending.insert(id, (key.to_owned(), calls.len(), i));
        calls.push(Call { begin: self.now_ms, end: None, op });
        let (key, digits) = (key.to_owned(), |value: u64| value.to_string().into_bytes());
        let operation = match op {
            RegisterOperation::Read(_) => StoreOperation::Get(vec![key]),
            RegisterOperation::Write(value) => StoreOperation::Set(vec![(key, value.map(digits))]),
            RegisterOperation::CompareAndSwap(expected, new, _) => {
                StoreOperation::Swap(key, expected.map(digits), digits(new))
            }
            RegisterOperation::Add(delta, _) => StoreOperation::Add(key, delta as i64),
        };
        self.start_operation(i, id, STORE, operation);
    }

    /// Starts an operation on any store at node `i`. The response is stored in `responses`.
    pub fn request(&mut self, i: usize, store: &str, operation: StoreOperation) -> CommandId {
        self.command_count += 1;
        let id = CommandId(self.command_count);
        self.responses.insert(id, None);
        self.start_operation(i, id, store, operation);
        id
    }

    fn start_operation(&mut self, i: usize, id: CommandId, store: &str, operation: StoreOperation) {
        let within = Duration::from_secs(5);
        let request = StoreRequest { workload: workload(), store: store.to_owned(), operation, within };
        self.with_node(i, |registers, ctx, view| registers.start_operation(ctx, view, id, (request, None)));
    }

    /// Lists all keys at node `i`.
    pub fn list(&mut self, i: usize) {
        self.command_count += 1;
        self.start_operation(i, CommandId(self.command_count), STORE, StoreOperation::Keys(None));
    }

    /// Returns a value that has not been written before.
    pub fn unique_value(&mut self) -> u64 {
        self.command_count += 1;
        1_000_000 + self.command_count
    }

    /// Advances the simulation by `ms` milliseconds.
    pub fn advance_ms(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            let due: BTreeSet<usize> =
                (0..self.in_flight.len()).filter(|l| self.in_flight[*l].0 <= self.now_ms).collect();
            let mut packets = Vec::new();
            for index in due.into_iter().rev() {
                packets.push(self.in_flight.swap_remove(index));
            }
            for i in 0..self.members.len() {
                let now = &mut self.members[i].ctx.now;
                (now.mono, now.wall) = (now.mono + STEP, now.wall + STEP);
                if !self.members[i].pending_writes.is_empty() && self.rng.random_range(0..3) == 0 {
                    self.sync(i);
                }
                let (due, now) = (self.members[i].registers.next_due(), self.members[i].ctx.now.mono);
                if due.is_some_and(|due| due <= now) {
                    self.with_node(i, Registers::advance);
                }
            }
            for (_, from, to, messages) in packets {
                let from = self.id(from);
                self.with_node(to, |registers, ctx, view| match PeerMessage::decode(&messages) {
                    Ok(PeerMessage::Registers(messages, _)) => {
                        registers.handle_messages(ctx, view, from, messages)
                    }
                    Ok(PeerMessage::Copy(workload, session, message)) => {
                        registers.handle_copy_message(ctx, view, (from, workload, session), message);
                    }
                    other => panic!("{other:?}"),
                });
            }
        }
    }

    /// Makes a random number of a node's oldest batches durable, as a disk flushes queued writes together.
    fn sync(&mut self, i: usize) {
        for _ in 0..self.rng.random_range(1..=self.members[i].pending_writes.len()) {
            self.sync_one(i);
        }
    }

    fn sync_one(&mut self, i: usize) {
        let (batch, writes) = self.members[i].pending_writes.remove(0);
        for write in writes {
            match write {
                Write::PutEntry { key, value } => drop(self.members[i].disk.insert(key, value)),
                Write::DropEntry { key } => drop(self.members[i].disk.remove(&key)),
                _ => {}
            }
        }
        self.with_node(i, |registers, ctx, view| registers.on_persisted(ctx, view, batch));
    }

    pub fn kill(&mut self, i: usize) {
        self.members[i].is_down = true;
        self.members[i].pending_writes.clear();
        self.pending.retain(|_, (.., node)| *node != i);
    }

    /// Restarts a node with its durable state, or with an empty disk.
    pub fn start(&mut self, i: usize, loses_disk: bool) {
        let disk = if loses_disk { BTreeMap::new() } else { std::mem::take(&mut self.members[i].disk) };
        let member = self.create_member(i as u8 + 1, disk);
        self.members[i] = member;
        if loses_disk && i < self.voter_count {
            self.members[i].needs_copy = true;
            let voters: Vec<NodeId> = (0..self.voter_count).map(|voter| self.id(voter)).collect();
            let holders: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != self.id(i)).collect();
            let plan = CopyPlan {
                stores_created_at: self.data_ids.get(&i).copied().unwrap_or(Wall(0)),
                source_voter_set: (Change::default(), voters),
                goal: CopyGoal::RestoreLostState,
                keeps_local_replica: false,
                own_replica_counts_toward_majority: false,
                has_lost_state: true,
                sources: holders.iter().map(|holder| (*holder, None)).collect(),
                object_holders: holders,
            };
            self.with_node(i, |registers, ctx, _| {
                registers.copier().set_copy_plan(ctx, &workload(), Some(plan))
            });
        }
    }

    /// Makes a node use the stores with this ID, and set aside all others.
    pub fn use_data(&mut self, i: usize, id: u64) {
        self.data_ids.insert(i, Wall(id));
        self.with_node(i, |registers, ctx, _| {
            registers.set_aside_other_stores(ctx, &workload(), Some(Wall(id)), |_| false);
        });
    }

    /// Returns the number of entries on a node's disk.
    pub fn disk_entry_count(&self, i: usize) -> usize {
        self.members[i].disk.len()
    }

    pub fn has_all_data(&self, i: usize) -> bool {
        !self.members[i].needs_copy
    }

    /// Checks that the history of each key is linearizable.
    pub fn check_linearizable(&self) -> Result<(), String> {
        self.calls.iter().try_for_each(|(key, calls)| check(calls).map_err(|why| format!("{key}: {why}")))
    }
}
