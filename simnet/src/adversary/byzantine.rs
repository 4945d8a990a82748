//! Byzantine members, which have valid certificates but violate the protocol. Each is an adversary between
//! its host's honest node and the network. It passes, alters or drops the node's outputs, and sends its own
//! messages, signed with the host's key, over the host's links.
//!
//! The honest node contradicts the adversary's false statements within seconds. A false statement that is
//! never contradicted is not simulated.

mod messages;

use super::mutate::{corrupt_bytes, corrupt_signatures, mutate_cbor_values};
use super::unauthenticated::replace_author;
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::hooks::Adversary;
use orbweave_core::claim::{Claim, ClaimRange, EPOCH_MAX};
use orbweave_core::interface::Output;
use orbweave_core::job::message::{JobMessage, Ran, StewardMessage};
use orbweave_core::job::outcome::{Conclusion, JobReport, LotReport, Receipt};
use orbweave_core::job::ticket::{JobSpec, Pack};
use orbweave_core::message::{Datagram, Offer};
use orbweave_core::peer_message::PeerMessage;
use orbweave_model::{Hash, Hlc, Mono, NodeId, WorkloadName, limit, wire};
use orbweave_scheduler::rivals::Phase;
use orbweave_scheduler::verdict::Verdict;
use orbweave_state::record::{Record, RecordKind};
use std::time::Duration;

/// The kind of misbehaviour of a Byzantine member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lie {
    /// The member claims every slot of every workload, and reports each as running.
    ClaimsEverything,
    /// The member makes claims with epochs at and above the limit.
    InflatesEpochs,
    /// The member signs records with future timestamps, both just within and beyond the limit.
    DatesAhead,
    /// The member accepts every slot that it is offered, and runs nothing.
    AdmitsEverything,
    /// The member responds to probes and does nothing else.
    OnlyAnswersProbes,
    /// The member withholds its records from peers.
    Withholds,
    /// The member replays records that it captured long ago.
    Replays,
    /// The member falsely reports honest nodes as dead, both to their peers and to the nodes themselves.
    Accuses,
    /// The member sends false cursors, fingerprints and bodies during reconciliation.
    FalsifiesFrames,
    /// The member forges records in the name of other nodes.
    Forges,
    /// The member sends arbitrary slot offers to all peers.
    OffersAnything,
    /// The member publishes as many records as an author may, and sends as much traffic as it can.
    Floods,
    /// The member submits jobs that it is not authorized to run, and poses as a coordinator and worker of
    /// other nodes' jobs.
    MeddlesInJobs,
    /// The member poses as the custodian of messages that other nodes hold, and publishes more messages than
    /// any node can store.
    MeddlesInMessages,
}

/// All kinds of Byzantine misbehaviour.
pub const LIES: [Lie; 14] = [
    Lie::ClaimsEverything,
    Lie::InflatesEpochs,
    Lie::DatesAhead,
    Lie::AdmitsEverything,
    Lie::OnlyAnswersProbes,
    Lie::Withholds,
    Lie::Replays,
    Lie::Accuses,
    Lie::FalsifiesFrames,
    Lie::Forges,
    Lie::OffersAnything,
    Lie::Floods,
    Lie::MeddlesInJobs,
    Lie::MeddlesInMessages,
];

/// A record kind that no protocol version defines. A Byzantine member floods its peers with records of this
/// kind.
const UNKNOWN_RECORD_KIND: RecordKind = RecordKind(211);
/// Total number of records in a flood: enough to fill queues, but few enough for the run to make progress.
const FLOOD_RECORD_COUNT: u32 = 400;

/// A Byzantine member: an adversary with a valid certificate that alters, drops and fabricates the outputs of
/// one host.
#[derive(Debug)]
pub struct Liar {
    rng: Dice,
    host_index: usize,
    misbehaviour: Lie,
    captured_records: Vec<Vec<u8>>,
    sequence_number: u32,
}

impl Liar {
    /// Creates an adversary that makes `host` misbehave as `lie` specifies.
    pub fn new(dice: Dice, host: usize, lie: Lie) -> Self {
        Self {
            rng: dice,
            host_index: host,
            misbehaviour: lie,
            captured_records: Vec::new(),
            sequence_number: 0,
        }
    }

    /// Returns the kind of misbehaviour.
    pub fn lie(&self) -> Lie {
        self.misbehaviour
    }

    /// Signs a record with the host's key. The record's timestamp is the true time plus `ahead`.
    fn sign_record(
        &mut self,
        cluster: &Cluster,
        kind: RecordKind,
        key: &str,
        ahead: Duration,
        body: Vec<u8>,
    ) -> Vec<u8> {
        self.sequence_number += 1;
        let hlc = Hlc { wall: cluster.wall() + ahead, count: self.sequence_number };
        Record::sign(&cluster.hosts[self.host_index].key, cluster.world.mesh, kind, key, hlc, body)
    }

    /// Sends a record by gossip and directly to each peer.
    fn broadcast_record(&mut self, cluster: &mut Cluster, record: &[u8]) {
        let bytes = Datagram::Record(record).encode();
        cluster.inject_output(self.host_index, Output::Publish { bytes: record.to_vec() });
        if bytes.len() <= limit::DATAGRAM_BYTES_MAX {
            for to in self.linked_peers(cluster) {
                cluster.inject_output(self.host_index, Output::Datagram { to, bytes: bytes.clone() });
            }
        }
    }

    fn linked_peers(&self, cluster: &Cluster) -> Vec<NodeId> {
        cluster.hosts[self.host_index].links.peers().map(|peer| cluster.hosts[*peer as usize].id).collect()
    }

    fn live_workloads(&self, cluster: &Cluster) -> Vec<(String, u32, u64)> {
        let node = cluster.hosts[self.host_index].node.as_ref();
        let all = node.map(|node| node.workloads()).unwrap_or_default();
        let live = all.into_iter().filter(|w| !w.spec.deleted);
        live.map(|w| (w.name.as_str().to_owned(), w.spec.replicas, w.spec.generation)).collect()
    }

    fn claim_all_slots(&mut self, cluster: &mut Cluster, epoch: u64, ahead: Duration) {
        for (name, replicas, generation) in self.live_workloads(cluster) {
            let slots = (0..replicas)
                .map(|slot| ClaimRange::one(slot, epoch, Phase::Running, i64::MAX, Some(generation)));
            let body = Claim::of(slots).encode();
            let record = self.sign_record(cluster, RecordKind::CLAIM, &name, ahead, body);
            self.broadcast_record(cluster, &record);
        }
    }

    fn report_members_dead(&mut self, cluster: &mut Cluster) {
        let Some(node) = cluster.hosts[self.host_index].node.as_ref() else { return };
        let generation = |members: &[orbweave_core::report::MemberReport], id: NodeId| {
            members.iter().find(|m| m.node == id).map(|m| m.info.generation)
        };
        let members = node.members();
        let me = cluster.hosts[self.host_index].id;
        let Some(own_generation) = generation(&members, me) else { return };
        let victims: Vec<NodeId> = members.iter().map(|m| m.node).filter(|id| *id != me).collect();
        for victim in victims {
            let victim_generation = generation(&members, victim).unwrap_or_default();
            // Hand-encoded membership datagrams: a watcher's verdict, and a notice that the recipient was
            // declared down.
            let own_generation = wire::encode(&own_generation);
            let verdict = encode_membership_datagram(
                3,
                own_generation.clone(),
                wire::encode(&(victim, victim_generation)),
            );
            let down_notice = encode_membership_datagram(4, own_generation, wire::encode(&victim_generation));
            for to in self.linked_peers(cluster).into_iter().filter(|to| *to != victim) {
                let bytes = Datagram::Membership(&verdict).encode();
                cluster.inject_output(self.host_index, Output::Datagram { to, bytes });
            }
            let bytes = Datagram::Membership(&down_notice).encode();
            cluster.inject_output(self.host_index, Output::Datagram { to: victim, bytes });
        }
    }

    /// Sends a newer version of another node's record, signed with this host's key.
    fn forge_record(&mut self, cluster: &mut Cluster) {
        let victim = self.rng.below(cluster.hosts.len() as u64) as usize;
        let all: Vec<Record> = cluster.hosts[victim].disk.records().filter_map(|b| cluster.read(b)).collect();
        let Some(original) = self.rng.pick(&all).cloned() else { return };
        let (id, body) = (original.id().clone(), original.body().to_vec());
        let mut record = self.sign_record(cluster, id.kind, &id.key, Duration::from_secs(1), body);
        let me = cluster.hosts[self.host_index].key.public();
        replace_author(&mut record, me.as_bytes(), id.author.as_bytes());
        self.broadcast_record(cluster, &record);
    }

    fn send_bogus_offers(&mut self, cluster: &mut Cluster) {
        for (name, replicas, generation) in self.live_workloads(cluster) {
            let Ok(workload) = name.parse() else { continue };
            let slot = self.rng.below(u64::from(replicas) + 1) as u32;
            self.sequence_number += 1;
            let offer = Offer {
                id: u64::from(self.sequence_number),
                workload,
                generation,
                slot,
                epoch_seen: [0, 1_000, EPOCH_MAX, u64::MAX][self.rng.below(4) as usize],
                held: u32::MAX,
                score: i64::MAX,
                count: Some(u32::MAX),
            };
            for to in self.linked_peers(cluster) {
                let bytes = Datagram::Offer(offer.clone()).encode();
                cluster.inject_output(self.host_index, Output::Datagram { to, bytes });
            }
        }
    }

    fn capture_and_replay_record(&mut self, cluster: &mut Cluster) {
        let host = &cluster.hosts[self.rng.below(cluster.hosts.len() as u64) as usize];
        let count = host.disk.records().count() as u64;
        let picked = host.disk.records().nth(self.rng.below(count.max(1)) as usize).map(<[u8]>::to_vec);
        if let Some(bytes) = picked.filter(|_| self.captured_records.len() < 256) {
            self.captured_records.push(bytes);
        }
        if let Some(record) = self.rng.pick(&self.captured_records).cloned() {
            self.broadcast_record(cluster, &record);
        }
    }

    /// Sends all peers either an unauthorized job of the adversary's own, or a false message about an
    /// existing job.
    fn disrupt_jobs(&mut self, cluster: &mut Cluster) {
        let reports = cluster.up().filter_map(|(_, host)| host.up()).flat_map(|node| node.jobs(None));
        let reports: Vec<JobReport> = reports.collect();
        let known = self.rng.pick(&reports).and_then(|report| cluster.read(&report.ticket));
        let message = match known.filter(|_| self.rng.chance(800_000)) {
            Some(ticket) => self.forge_job_message(cluster, &ticket),
            None => {
                let own = cluster.job(4, 2, &[self.host_index]).encode();
                let ticket = self.sign_record(cluster, RecordKind::JOB, "mine", Duration::ZERO, own);
                Some(JobMessage::Take(ticket.into()))
            }
        };
        let Some(message) = message else { return };
        let bytes = PeerMessage::from(message).encode();
        for to in self.linked_peers(cluster) {
            cluster.inject_output(self.host_index, Output::Message { to, bytes: bytes.clone() });
        }
    }

    fn forge_job_message(&mut self, cluster: &Cluster, ticket: &Record) -> Option<JobMessage> {
        let spec = JobSpec::of(ticket).ok()?;
        let job: WorkloadName = ticket.id().key.parse().ok()?;
        let batch = self.rng.below(u64::from(spec.lots()) + 1) as u32;
        let ballot = [0, 1, 4, 1_000, u64::MAX][self.rng.below(5) as usize];
        let conclusion = Conclusion::GivenUp("it is not worth it".to_owned());
        let report = LotReport { lot: batch, ballot, conclusion };
        let identity = spec.identity(&ticket.id().author);
        let coordinator_message = |message| JobMessage::Among(job.clone(), identity, message);
        Some(match self.rng.below(10) {
            0 => coordinator_message(StewardMessage::Prepare(ballot)),
            1 => coordinator_message(StewardMessage::Promised(ballot, vec![report])),
            2 => coordinator_message(StewardMessage::Record(report)),
            3 => coordinator_message(StewardMessage::Recorded(batch, ballot)),
            4 => coordinator_message(StewardMessage::Leads(ballot, true)),
            5 => coordinator_message(StewardMessage::Outdated(ballot)),
            6 => JobMessage::Over(job, batch),
            7 => JobMessage::Ran(job, batch, Ran::Unable("it does not want to".to_owned())),
            8 => JobMessage::Held(ticket.bytes().to_vec().into()),
            _ => {
                // No node has this output.
                let output = Pack { hash: Hash(self.rng.seed()), size: 9 };
                let receipt = Receipt { job: identity, lot: batch, output, failed: 0, took_ms: 1 }.encode();
                let receipt =
                    self.sign_record(cluster, RecordKind::RECEIPT, job.as_str(), Duration::ZERO, receipt);
                JobMessage::Ran(job, batch, Ran::Receipt(receipt.into()))
            }
        })
    }

    fn flood_records_and_datagrams(&mut self, cluster: &mut Cluster) {
        for _ in 0..10 {
            if self.sequence_number < FLOOD_RECORD_COUNT {
                let key = format!("nonsense-{}", self.sequence_number);
                let body = self.rng.seed().to_vec();
                let record = self.sign_record(cluster, UNKNOWN_RECORD_KIND, &key, Duration::ZERO, body);
                cluster.inject_output(self.host_index, Output::Publish { bytes: record });
            }
            let mut bytes = vec![0; self.rng.below(limit::DATAGRAM_BYTES_MAX as u64) as usize];
            corrupt_bytes(&mut self.rng, &mut bytes);
            for to in self.linked_peers(cluster) {
                cluster.inject_output(self.host_index, Output::Datagram { to, bytes: bytes.clone() });
            }
        }
    }
}

/// Encodes a membership datagram: its kind, followed by a CBOR map with two entries.
fn encode_membership_datagram(kind: u8, first: Vec<u8>, second: Vec<u8>) -> Vec<u8> {
    [vec![kind, 0xa2, 0], first, vec![1], second].concat()
}

impl Adversary for Liar {
    fn name(&self) -> &'static str {
        match self.misbehaviour {
            Lie::ClaimsEverything => "liar-claims-everything",
            Lie::InflatesEpochs => "liar-inflates-epochs",
            Lie::DatesAhead => "liar-dates-ahead",
            Lie::AdmitsEverything => "liar-admits-everything",
            Lie::OnlyAnswersProbes => "liar-only-answers-probes",
            Lie::Withholds => "liar-withholds",
            Lie::Replays => "liar-replays",
            Lie::Accuses => "liar-accuses",
            Lie::FalsifiesFrames => "liar-falsifies-frames",
            Lie::Forges => "liar-forges",
            Lie::OffersAnything => "liar-offers-anything",
            Lie::Floods => "liar-floods",
            Lie::MeddlesInJobs => "liar-meddles-in-jobs",
            Lie::MeddlesInMessages => "liar-meddles-in-messages",
        }
    }

    fn act(&mut self, cluster: &mut Cluster) -> Option<Mono> {
        let (delay_min, delay_max) = match self.misbehaviour {
            Lie::AdmitsEverything | Lie::OnlyAnswersProbes | Lie::Withholds | Lie::FalsifiesFrames => {
                return None;
            }
            Lie::Accuses => (300, 900),
            Lie::Floods | Lie::Replays | Lie::Forges => (200, 1_000),
            _ => (1_000, 8_000),
        };
        if cluster.hosts[self.host_index].is_up() {
            match self.misbehaviour {
                Lie::ClaimsEverything => {
                    let epoch = self.rng.between(1, 20);
                    self.claim_all_slots(cluster, epoch, Duration::ZERO);
                }
                Lie::InflatesEpochs => {
                    let epochs = [EPOCH_MAX, EPOCH_MAX + 1, u64::MAX, 1_025];
                    let epoch = self.rng.pick(&epochs).copied().unwrap_or(EPOCH_MAX);
                    self.claim_all_slots(cluster, epoch, Duration::ZERO);
                }
                Lie::DatesAhead => {
                    let seconds = [29, 31, 45, 300, 4_000, 320_000_000];
                    let ahead = self.rng.pick(&seconds).copied().unwrap_or(31);
                    self.claim_all_slots(cluster, 2, Duration::from_secs(ahead));
                }
                Lie::Accuses => self.report_members_dead(cluster),
                Lie::Forges => self.forge_record(cluster),
                Lie::OffersAnything => self.send_bogus_offers(cluster),
                Lie::Replays => self.capture_and_replay_record(cluster),
                Lie::Floods => self.flood_records_and_datagrams(cluster),
                Lie::MeddlesInJobs => self.disrupt_jobs(cluster),
                Lie::MeddlesInMessages => self.disrupt_messaging(cluster),
                _ => {}
            }
        }
        let (delay_min, delay_max) = (Duration::from_millis(delay_min), Duration::from_millis(delay_max));
        Some(cluster.time + self.rng.duration((delay_min, delay_max)))
    }

    fn intercept(&mut self, _host: usize, output: Output) -> Vec<Output> {
        match (self.misbehaviour, output) {
            // Drop the honest node's records, which would contradict the false claims.
            (Lie::ClaimsEverything | Lie::InflatesEpochs | Lie::DatesAhead, Output::Publish { .. }) => {
                Vec::new()
            }
            (Lie::AdmitsEverything, Output::Datagram { to, bytes }) => match Datagram::decode(&bytes) {
                Ok(Datagram::Answer(mut answer)) => {
                    answer.verdict = Verdict::Fits;
                    vec![Output::Datagram { to, bytes: Datagram::Answer(answer).encode() }]
                }
                _ => vec![Output::Datagram { to, bytes }],
            },
            (Lie::AdmitsEverything, Output::Start(_)) => Vec::new(),
            (Lie::OnlyAnswersProbes, Output::Datagram { to, bytes }) => match Datagram::decode(&bytes) {
                Ok(Datagram::Membership(_)) => vec![Output::Datagram { to, bytes }],
                _ => Vec::new(),
            },
            (Lie::OnlyAnswersProbes, Output::Start(_) | Output::Publish { .. } | Output::Sync { .. }) => {
                Vec::new()
            }
            (Lie::Withholds, Output::Publish { .. }) => Vec::new(),
            (Lie::Withholds, Output::Sync { id, .. }) if !id.ours => vec![Output::SyncClose { id }],
            (
                Lie::Withholds | Lie::ClaimsEverything | Lie::InflatesEpochs | Lie::DatesAhead,
                Output::Datagram { to, bytes },
            ) => match Datagram::decode(&bytes) {
                Ok(Datagram::Record(_)) => Vec::new(),
                _ => vec![Output::Datagram { to, bytes }],
            },
            (Lie::FalsifiesFrames, Output::Sync { id, mut bytes }) => {
                // A record with a modified payload is rejected for many reasons. Corrupting only the
                // signature tests the signature check on its own.
                let corrupted = self.rng.chance(500_000) && corrupt_signatures(&mut self.rng, &mut bytes);
                if !corrupted && self.rng.chance(700_000) {
                    mutate_cbor_values(&mut self.rng, &mut bytes);
                }
                vec![Output::Sync { id, bytes }]
            }
            (Lie::Forges, Output::Sync { id, mut bytes }) => {
                if self.rng.chance(200_000) {
                    corrupt_signatures(&mut self.rng, &mut bytes);
                }
                vec![Output::Sync { id, bytes }]
            }
            (_, output) => vec![output],
        }
    }

    fn controls(&self, host: usize) -> bool {
        host == self.host_index
    }
}
