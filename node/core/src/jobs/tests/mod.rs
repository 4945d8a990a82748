//! Unit tests of jobs in isolation.

mod bench;

use crate::io::CommandId;
use crate::job::JOBS_MAX;
use crate::job::message::{JobMessage, Ran, StewardMessage};
use crate::job::outcome::Conclusion;
use crate::job::ticket::JobSpec;
use bench::Bench;
use orbweave_model::{Wall, WorkloadName};
use orbweave_trust::SecretKey;

const DONE: (CommandId, Result<(), String>) = (CommandId(0), Ok(()));

fn name() -> WorkloadName {
    "job".parse().unwrap()
}

/// Returns whether every batch has a receipt that a majority of the coordinators recorded.
fn all_ran(bench: &Bench, spec: &JobSpec) -> bool {
    let concluded = bench.concluded("job", spec);
    concluded.len() as u32 == spec.lots() && concluded.values().all(|c| matches!(c, Conclusion::Ran(_)))
}

#[test]
fn job_is_accepted_once_a_majority_of_coordinators_has_it() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(1);
    let others = [bench.id(1), bench.id(2)];
    bench.zone.unreachable.extend(others);
    bench.submit(0, "job", &spec);
    bench.advance_secs(5);
    assert_eq!(bench.members[0].replies, []);
    bench.zone.unreachable.remove(&others[0]);
    bench.advance_secs(3);
    assert_eq!(bench.members[0].replies, [DONE]);
}

#[test]
fn submission_times_out_and_names_the_missing_coordinators() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(1);
    let others = [bench.id(1), bench.id(2)];
    bench.zone.unreachable.extend(others);
    bench.submit(0, "job", &spec);
    bench.advance_secs(121);
    let (_, reply) = bench.members[0].replies.pop().unwrap();
    let why = reply.unwrap_err();
    assert!(others.iter().all(|node| why.contains(&node.short())), "{why}");
}

#[test]
fn batches_go_to_the_leaders_node_first_and_then_to_others() {
    let mut bench = Bench::new(3);
    bench.submit(0, "job", &bench.spec(6));
    bench.advance_secs(1);
    let running = bench.running();
    assert_eq!(running.len(), 6, "{running:?}");
    assert!(running.starts_with(&[(0, 0), (0, 1)]), "{running:?}");
}

#[test]
fn cordoned_node_gets_no_batch() {
    let mut bench = Bench::new(3);
    let cordoned = bench.id(0);
    bench.zone.cordoned.insert(cordoned);
    bench.submit(0, "job", &bench.spec(4));
    bench.advance_secs(3);
    let running = bench.running();
    assert!(running.len() == 4 && running.iter().all(|(node, _)| *node != 0), "{running:?}");
}

#[test]
fn batch_is_concluded_once_a_majority_records_its_receipt() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(1);
    bench.submit(0, "job", &spec);
    bench.zone.unreachable.extend([bench.id(1), bench.id(2)]);
    bench.finish_batch(0, "job", 0);
    assert!(bench.concluded("job", &spec).is_empty(), "one coordinator cannot conclude a batch");
    bench.zone.unreachable.clear();
    bench.advance_secs(3);
    assert!(all_ran(&bench, &spec));
}

#[test]
fn batch_of_a_lost_worker_runs_elsewhere() {
    let mut bench = Bench::new(4);
    let spec = bench.spec(1);
    let cordoned: Vec<_> = (0..3).map(|i| bench.id(i)).collect();
    bench.zone.cordoned.extend(cordoned);
    bench.submit(0, "job", &spec);
    assert_eq!(bench.running(), [(3, 0)]);
    let (lost, next) = (bench.id(3), bench.id(2));
    bench.zone.unreachable.insert(lost);
    bench.zone.cordoned.remove(&next);
    bench.advance_secs(2);
    assert_eq!(bench.running(), [(2, 0), (3, 0)]);
    bench.finish_batch(2, "job", 0);
    assert!(all_ran(&bench, &spec));
}

#[test]
fn batch_that_all_nodes_refuse_is_abandoned_with_the_reason() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(1);
    bench.submit(0, "job", &spec);
    for _ in 0..60 {
        for (worker, batch) in bench.running() {
            bench.members[worker].running.clear();
            let failed = Err("it traps".to_owned());
            bench.with_worker(worker, |worker, ctx, view| {
                worker.on_batch_execution_finished(ctx, view, name(), batch, failed)
            });
        }
        bench.advance_secs(1);
    }
    assert_eq!(bench.concluded("job", &spec)[&0], Conclusion::GivenUp("it traps".to_owned()));
}

#[test]
fn next_coordinator_takes_over_from_a_silent_leader_and_keeps_conclusions() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(2);
    bench.submit(0, "job", &spec);
    let (worker, _) = bench.running()[0];
    bench.finish_batch(worker, "job", 0);
    let before = bench.concluded("job", &spec);
    assert_eq!(before.keys().copied().collect::<Vec<_>>(), [0]);
    bench.zone.unreachable.insert(bench.id(0));
    bench.advance_secs(15);
    let (worker, batch) = *bench.running().last().unwrap();
    assert!(worker > 0 && batch == 1, "{:?}", bench.running());
    bench.finish_batch(worker, "job", 1);
    assert!(all_ran(&bench, &spec));
    assert_eq!(bench.concluded("job", &spec)[&0], before[&0]);
}

#[test]
fn returning_coordinator_receives_a_finished_job() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(1);
    let late = bench.id(2);
    bench.zone.unreachable.insert(late);
    bench.submit(0, "job", &spec);
    bench.finish_batch(0, "job", 0);
    bench.advance_secs(2);
    // Simulate a restart of the leader: the finished job then has no leader.
    bench.members[0].jobs.coordinated_jobs.get_mut(&name()).unwrap().leadership = None;
    bench.advance_secs(20);
    assert!(bench.members[2].jobs.coordinated_jobs.is_empty());
    bench.zone.unreachable.clear();
    bench.advance_secs(40);
    assert!(bench.members.iter().all(|member| member.jobs.coordinated_jobs[&name()].is_finished));
    assert!(all_ran(&bench, &spec));
}

#[test]
fn coordinator_that_lost_its_state_votes_again_after_recovery() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(1);
    bench.submit(0, "job", &spec);
    let can_vote = |bench: &Bench| bench.members[1].jobs.coordinated_jobs[&name()].can_vote();
    assert!(can_vote(&bench));
    bench.members[1].jobs.start_recovery();
    let others = [bench.id(0), bench.id(2)];
    bench.zone.unreachable.extend(others);
    bench.advance_secs(10);
    assert!(!can_vote(&bench), "no other coordinator has responded");
    bench.zone.unreachable.clear();
    bench.advance_secs(10);
    assert!(can_vote(&bench));
}

#[test]
fn two_coordinators_recover_although_the_third_never_received_the_job() {
    let mut bench = Bench::new(3);
    bench.zone.unreachable.insert(bench.id(2));
    bench.submit(0, "job", &bench.spec(1));
    bench.members[..2].iter_mut().for_each(|member| member.jobs.start_recovery());
    bench.advance_secs(10);
    bench.zone.unreachable.clear();
    bench.advance_secs(20);
    for member in &bench.members {
        assert!(member.jobs.coordinated_jobs.get(&name()).is_some_and(|coordinator| coordinator.can_vote()));
    }
}

#[test]
fn cancelled_job_stops_running() {
    let mut bench = Bench::new(3);
    let spec = bench.spec(2);
    bench.submit(0, "job", &spec);
    bench.submit(0, "job", &JobSpec { cancelled: true, ..spec.clone() });
    bench.advance_secs(2);
    assert_eq!(bench.running(), []);
    let ends: Vec<Conclusion> = bench.concluded("job", &spec).into_values().collect();
    assert_eq!(ends, [Conclusion::Cancelled, Conclusion::Cancelled]);
}

/// Sends a job to a coordinator, and returns the reason if it refuses.
fn refusal(bench: &mut Bench, by: &SecretKey, name: &str, spec: &JobSpec) -> Option<String> {
    let ticket = bench.ticket(by, name, spec);
    let from = bench.id(1);
    bench.with_jobs(0, |jobs, ctx, view| {
        jobs.handle_message(ctx, view, from, JobMessage::Take(ticket.into()))
    });
    let mut why = None;
    while let Some(output) = bench.members[0].ctx.poll_output() {
        match output {
            crate::interface::Output::Notify(event) => why = event.cause,
            crate::interface::Output::Message { bytes, .. } => {
                match crate::peer_message::PeerMessage::decode(&bytes) {
                    Ok(crate::peer_message::PeerMessage::Job(JobMessage::Taken(_, _, refused), _)) => {
                        why = refused
                    }
                    other => panic!("{other:?}"),
                }
            }
            _ => {}
        }
    }
    why
}

#[test]
fn coordinator_reports_why_it_refuses_a_job() {
    let mut bench = Bench::new(4);
    let (operator, unauthorized) = (bench.papers.operator.clone(), SecretKey::from_bytes([9; 32]));
    let good = bench.spec(1);
    let mut refused = |by: &SecretKey, spec: &JobSpec, part: &str| {
        let why = refusal(&mut bench, by, "job", spec).expect("it is refused");
        assert!(why.contains(part), "{why}");
    };
    refused(&unauthorized, &good, "the signer of the job ticket is not authorized to run jobs in this mesh");
    refused(&operator, &JobSpec { tasks: 0, ..good.clone() }, "it has no tasks");
    refused(&operator, &JobSpec { deadline: Wall(1), ..good.clone() }, "the job has expired");
    let coordinators = good.stewards[1..].to_vec();
    refused(
        &operator,
        &JobSpec { stewards: coordinators, ..good.clone() },
        "the ticket does not name this node as a coordinator",
    );
    refused(&operator, &JobSpec { release: Vec::new().into(), ..good.clone() }, "the release is malformed");
    assert_eq!(refusal(&mut bench, &operator, "job", &good), None);
    let other = JobSpec { retries: 1, ..good.clone() };
    let why = refusal(&mut bench, &operator, "job", &other).unwrap();
    assert!(why.starts_with("there is another job of the name job"), "{why}");
    for n in 1..JOBS_MAX {
        assert_eq!(refusal(&mut bench, &operator, &format!("job-{n}"), &good), None);
    }
    let why = refusal(&mut bench, &operator, "one-more", &good).unwrap();
    assert!(why.contains("unfinished jobs"), "{why}");
}

#[test]
fn worker_runs_only_batches_from_a_coordinator() {
    let mut bench = Bench::new(5);
    let spec = bench.spec(1);
    let ticket = bench.ticket(&bench.papers.operator, "job", &spec);
    let run = |ticket: Option<Vec<u8>>| JobMessage::Run(name(), 0, ticket.map(Into::into), None);
    bench.send_message(4, 3, run(Some(ticket.clone())));
    assert_eq!(bench.running(), [], "the sender is not a coordinator");
    bench.send_message(0, 3, run(Some(ticket)));
    assert_eq!(bench.running(), [(3, 0)]);
    bench.send_message(4, 3, JobMessage::Over(name(), 0));
    assert_eq!(bench.running(), [(3, 0)]);
    bench.send_message(0, 3, JobMessage::Over(name(), 0));
    assert_eq!(bench.running(), []);
}

#[test]
fn messages_from_unauthorized_senders_do_not_affect_a_job() {
    let mut bench = Bench::new(4);
    let spec = bench.spec(1);
    bench.submit(0, "job", &spec);
    let identity = spec.identity(&bench.papers.operator.public());
    // The first sender is not a coordinator, and the second uses an implausibly high ballot.
    for (from, ballot) in [(3, 3), (2, u64::MAX - 1)] {
        bench.send_message(from, 1, JobMessage::Among(name(), identity, StewardMessage::Prepare(ballot)));
        assert_eq!(bench.members[1].jobs.coordinated_jobs[&name()].promised_ballot, 0);
    }
    bench.send_message(3, 0, JobMessage::Ran(name(), 0, Ran::Unable("a lie".to_owned())));
    assert_eq!(bench.running().len(), 1);
    let lead = bench.members[0].jobs.coordinated_jobs[&name()].leadership.as_ref().unwrap();
    assert_eq!(lead.wait_reason, None);
}

#[test]
fn batches_with_a_large_input_go_first_to_the_nodes_that_hold_it() {
    let workers = |size| {
        let mut bench = Bench::new(12);
        let input = crate::job::ticket::Pack { hash: orbweave_model::Hash([7; 32]), size };
        let spec = JobSpec { inputs: vec![input; 6], ..bench.spec(6) };
        bench.submit(0, "job", &spec);
        bench.running().into_iter().map(|(node, _)| node).collect::<Vec<_>>()
    };
    assert_eq!(workers(1 << 20), [0, 0, 1, 1, 2, 2], "the coordinators store the input");
    assert!(workers(100).iter().any(|node| *node > 2), "a small input does not matter");
}
