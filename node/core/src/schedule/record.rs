//! The records of jobs on a schedule, and the job tickets that derive from them.
//!
//! Older releases let records of an unknown kind expire. A schedule is therefore an extra field of a cordon
//! record, which every release keeps and replicates throughout the mesh. The record's key is a hash of the
//! schedule's name, and so names no node.
//!
//! The ticket of a tick is the pair of the signed schedule and the tick's time. Every node expands the pair to
//! the same job, whose author is the operator who signed the schedule.

use crate::common::concat_cbor_maps;
use crate::job::ticket::{JobOptions, JobSpec, STEWARDS_MAX};
use crate::schedule::handover::{Handover, Version};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, Hlc, MeshId, NodeId, PublicKey, Wall, WorkloadName, limit};
use orbweave_state::record::{Opener, Record, RecordError, RecordId, RecordKind};
use orbweave_state::store::Store;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of a schedule's name, which leaves room for the tick in the name of a job.
pub const SCHEDULE_NAME_BYTES_MAX: usize = limit::NAME_BYTES_MAX - "-20261227-0130z".len();
/// Maximum size of a schedule's record, which leaves room for the tick in a ticket.
pub const SCHEDULE_BYTES_MAX: usize = limit::RECORD_BYTES_MAX - 64;
/// The same for a schedule that runs in each site, which also needs room for its start.
pub const SITE_SCHEDULE_BYTES_MAX: usize = SCHEDULE_BYTES_MAX - 2_048;
/// Maximum number of earlier sets of coordinators that one version of a schedule waits for.
pub const PREDECESSORS_MAX: usize = 8;
/// Time after a change in which workers still run ticks of the earlier version. Its coordinators may have accepted
/// them before they learned of the change.
const CHANGE_GRACE_PERIOD: Duration = Duration::from_secs(600);

/// One version of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Schedule {
    /// The schedule's name, which is the prefix of the names of its jobs.
    #[n(0)]
    pub name: WorkloadName,
    /// The position of this version among the others.
    #[n(1)]
    pub term: Term,
    /// The times and the job. `None` if the schedule is removed.
    #[n(2)]
    pub plan: Option<Plan>,
}

/// The nodes that start the jobs of one version of a schedule, and the time from which they do.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Term {
    /// The version with the highest generation is in effect. It is a time in milliseconds.
    #[n(0)]
    pub generation: u64,
    /// Only later ticks belong to this version.
    #[n(1)]
    pub starts_after: Wall,
    /// The zone of the coordinators.
    #[n(2)]
    pub zone: String,
    /// The node to which the component and the input were uploaded.
    #[n(3)]
    pub origin: NodeId,
    /// The coordinators of every job.
    #[n(4)]
    pub coordinators: Vec<NodeId>,
    /// Earlier sets of coordinators. No job starts until a majority of each has stored this version.
    #[n(5)]
    pub predecessors: Vec<Vec<NodeId>>,
    /// Whether each site that has a node for the job chooses its own coordinators. Those above then start no jobs.
    #[n(6)]
    pub is_per_site: Option<bool>,
}

/// The times of a schedule, its policies and its job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Plan {
    /// A cron expression with five fields.
    #[n(0)]
    pub cron: String,
    /// The IANA name of the time zone in which the expression is read.
    #[n(1)]
    pub time_zone: String,
    /// Whether the latest tick is started late if it was missed.
    #[n(2)]
    pub runs_missed_tick: bool,
    /// Whether a job starts although an earlier one has not finished.
    #[n(3)]
    pub allows_overlap: bool,
    /// The time from a tick to the deadline of its job, in milliseconds.
    #[n(4)]
    pub deadline_ms: u64,
    /// The job. Its deadline and its coordinators are replaced for each tick.
    #[n(5)]
    pub job: JobSpec,
    /// The encoded [`JobOptions`], which are copied without decoding so that unknown ones are preserved.
    #[n(6)]
    pub options: ByteVec,
}

/// A coordinator's statement about a schedule: the body of a record whose key is the schedule's name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ScheduleStatus {
    /// The hash of the body of the newest version that the node has. It admits no jobs of other versions.
    #[n(0)]
    pub version: Hash,
    /// The generation of that version.
    #[n(1)]
    pub generation: u64,
    /// The key that signed that version.
    #[n(2)]
    pub operator: PublicKey,
    /// The coordinators of that version.
    #[n(3)]
    pub coordinators: Vec<NodeId>,
    /// The latest tick of an earlier version for which the node may have admitted a job.
    #[n(4)]
    pub fence: Wall,
    /// The time after which the ticks belong to that version. `None` until its predecessors have stopped.
    #[n(5)]
    pub active_after: Option<Wall>,
    /// Whether the node has the component and the input.
    #[n(6)]
    pub has_blobs: bool,
    /// The latest tick whose job is known to be accepted.
    #[n(7)]
    pub last_started: Option<Wall>,
    /// The latest tick that the node skipped because earlier jobs had not finished.
    #[n(8)]
    pub last_skipped: Option<Wall>,
}

/// The field that turns a cordon record into a schedule.
#[derive(Encode, Decode)]
#[cbor(map)]
struct ScheduleField {
    #[n(3)]
    schedule: Schedule,
}

/// The encoding of a tick's ticket. It is a map, whereas the envelope of a record is an array.
#[derive(Encode, Decode)]
#[cbor(map)]
struct TickEnvelope {
    #[n(0)]
    schedule_record: ByteVec,
    #[n(1)]
    tick: Wall,
    #[n(2)]
    handovers: Option<Vec<Handover>>,
}

/// The content of a tick's ticket.
pub(crate) struct Tick {
    pub time: Wall,
    /// The schedule, with the term after all handovers.
    pub schedule: Arc<Schedule>,
    /// The hash of that version.
    pub version: Hash,
    /// The key of the schedule's record, and its author.
    id: RecordId,
}

impl Schedule {
    /// Returns the key of the record of the schedule with this name.
    pub fn record_key(name: &WorkloadName) -> String {
        NodeId(Hash::of(format!("orbweave schedule {name}").as_bytes()).0).to_string()
    }

    pub(crate) fn encode_as_field(&self) -> Vec<u8> {
        wire::encode(&ScheduleField { schedule: self.clone() })
    }

    /// Returns the schedule in a record, or `None` if the record holds no well-formed schedule.
    pub fn of(record: &Record) -> Option<Arc<Self>> {
        if record.id().kind != RecordKind::CORDON || record.bytes().len() > SCHEDULE_BYTES_MAX {
            return None;
        }
        let decode = |body: &[u8]| Self::decode(body).ok_or(());
        // Timestamps cannot be in the future, so no operator can use up the generations.
        let schedule =
            record.read(decode).ok().filter(|schedule| schedule.term.generation <= record.hlc().wall.0);
        schedule.filter(|schedule| Self::record_key(&schedule.name) == record.id().key)
    }

    /// Returns the well-formed schedule in a record body, if it holds one.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let field = wire::decode_open::<ScheduleField>("a schedule", body, limit::RECORD_BYTES_MAX);
        field.ok().map(|field| field.schedule).filter(Self::is_well_formed)
    }

    /// Returns the version that is in effect among the records with this key.
    pub(crate) fn newest<'s>(store: &'s Store, key: &'s str) -> Option<(&'s Record, Arc<Self>)> {
        let versions = store.rivals(RecordKind::CORDON, key).filter_map(|r| Some((r, Self::of(r)?)));
        versions.max_by_key(|(r, schedule)| (schedule.term.generation, r.hlc(), r.id().author))
    }

    fn is_well_formed(&self) -> bool {
        let mut sets = self.term.predecessors.iter().chain([&self.term.coordinators]);
        let has_options = |plan: &Plan| {
            wire::decode_open::<JobOptions>("options", &plan.options, limit::RECORD_BYTES_MAX).is_ok()
        };
        self.name.as_str().len() <= SCHEDULE_NAME_BYTES_MAX
            && self.term.predecessors.len() <= PREDECESSORS_MAX
            && sets.all(|set| (1..=STEWARDS_MAX).contains(&set.len()))
            && self.plan.as_ref().is_none_or(has_options)
    }
}

#[doc(hidden)]
impl Plan {
    /// Returns the options that this release knows.
    pub fn job_options(&self) -> JobOptions {
        wire::decode_open("options", &self.options, limit::RECORD_BYTES_MAX).unwrap_or_default()
    }

    /// Sets or removes the key that must still be allowed to run the schedule, besides its signer.
    pub fn set_author_before_restore(&mut self, author: Option<PublicKey>) {
        let mut options = self.job_options();
        if std::mem::replace(&mut options.author_before_restore, author) != author {
            self.options = wire::encode(&options).into();
        }
    }
}

impl Term {
    /// Returns whether this version is one that sites start.
    pub fn is_template(&self) -> bool {
        self.is_per_site == Some(true)
    }

    /// Returns the nodes that store the component and the input. The predecessors may be the only ones that have
    /// them yet.
    pub(crate) fn blob_holders(&self) -> impl Iterator<Item = NodeId> {
        std::iter::once(&self.origin)
            .chain(&self.coordinators)
            .chain(self.predecessors.iter().flatten())
            .copied()
    }
}

impl Tick {
    /// Decodes a tick's ticket and verifies the schedule's signature. Returns `None` for any other bytes.
    pub fn open(bytes: &[u8], mesh: MeshId, opener: &(impl Opener + ?Sized)) -> Option<Self> {
        let envelope: TickEnvelope = wire::decode_exact("a tick", bytes, limit::RECORD_BYTES_MAX).ok()?;
        let record = Record::open(&envelope.schedule_record, mesh, opener).ok()?;
        let signed = Schedule::of(&record)?;
        let first = Version { hash: Hash::of(record.body()), term: signed.term.clone() };
        let Version { hash, term } = first.after(&envelope.handovers.unwrap_or_default(), (mesh, opener))?;
        let schedule = if term == signed.term {
            signed
        } else {
            Arc::new(Schedule { term, ..Schedule::clone(&signed) })
        };
        Some(Self { time: envelope.tick, schedule, version: hash, id: record.id().clone() })
    }

    /// Returns whether the schedule was changed or removed well before the tick.
    pub fn is_withdrawn(&self, store: &Store) -> bool {
        let newest = Schedule::newest(store, &self.id.key);
        newest.is_some_and(|(_, newest)| self.is_withdrawn_by(&newest.term))
    }

    /// Returns whether a later version than the tick's began well before the tick.
    pub fn is_withdrawn_by(&self, term: &Term) -> bool {
        self.schedule.term.generation < term.generation && self.time > term.starts_after + CHANGE_GRACE_PERIOD
    }

    fn expand(&self, bytes: &[u8]) -> Option<Record> {
        let Schedule { name, term, plan } = &*self.schedule;
        let plan = plan.as_ref().filter(|_| self.time > term.starts_after && !term.is_template())?;
        let deadline = self.time + Duration::from_millis(plan.deadline_ms);
        let spec = JobSpec { deadline, stewards: term.coordinators.clone(), ..plan.job.clone() };
        let key = job_of_tick(name, self.time)?.to_string();
        let id = RecordId { kind: RecordKind::JOB, key, author: self.id.author };
        let body = concat_cbor_maps(&spec.encode(), &plan.options);
        Some(Record::derived(id, Hlc { wall: self.time, count: 0 }, bytes, body))
    }
}

/// Returns the ticket for one tick of the schedule in `record`.
pub fn ticket_of_tick(record: &Record, tick: Wall) -> Vec<u8> {
    ticket_after_handovers(record, &[], tick)
}

pub(crate) fn ticket_after_handovers(record: &Record, handovers: &[Handover], tick: Wall) -> Vec<u8> {
    let handovers = (!handovers.is_empty()).then(|| handovers.to_vec());
    wire::encode(&TickEnvelope { schedule_record: record.bytes().to_vec().into(), tick, handovers })
}

/// Decodes a record, or expands the ticket of a tick, and verifies its signature. Does not check that the tick
/// is due.
pub fn open_ticket(
    bytes: &[u8],
    mesh: MeshId,
    opener: &(impl Opener + ?Sized),
) -> Result<Record, RecordError> {
    let Some(tick) = Tick::open(bytes, mesh, opener) else { return Record::open(bytes, mesh, opener) };
    let why = "the schedule has no job at that time".to_owned();
    tick.expand(bytes).ok_or(WireError::Malformed { what: "the ticket of a tick", why }.into())
}

/// Returns the name of a tick's job, such as `nightly-20261227-0130z`. The time is in UTC.
pub fn job_of_tick(schedule: &WorkloadName, tick: Wall) -> Option<WorkloadName> {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(tick.0).ok()?).ok()?;
    format!("{schedule}-{}z", TimeZone::UTC.to_datetime(time).strftime("%Y%m%d-%H%M")).parse().ok()
}

/// Returns the tick in the name of a job of this schedule.
pub(crate) fn tick_of_job(schedule: &WorkloadName, job: &WorkloadName) -> Option<Wall> {
    let text = job.as_str().strip_prefix(schedule.as_str()).filter(|rest| rest.len() == 15)?;
    let field = |at: usize| text.get(at..at + 2)?.parse::<i8>().ok();
    let time =
        DateTime::new(text.get(1..5)?.parse().ok()?, field(5)?, field(7)?, field(10)?, field(12)?, 0, 0);
    let time = time.ok()?.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp();
    let tick = Wall(u64::try_from(time.as_millisecond()).ok()?);
    (job_of_tick(schedule, tick)? == *job).then_some(tick)
}
