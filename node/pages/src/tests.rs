use super::format::{Pass, RECEIPTS_MAX, Receipt, Segment, Turn, decode_queue, encode, encode_queue};
use super::*;
use orbweave_golden::pinned;
use std::time::Duration;

#[test]
fn merged_patches_have_the_effect_of_their_parts() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..100 {
        let (mut page, mut merged) = ([0; PAGE_BYTES], None::<Patch>);
        for _ in 0..8 {
            let (old, start) = (page, rng.usize(..PAGE_BYTES));
            page[start..]
                .iter_mut()
                .take(rng.usize(..900))
                .step_by(rng.usize(1..70))
                .for_each(|byte| *byte = rng.u8(..3));
            merged = Patch::between(&old, &page).map(|patch| patch.after(merged.as_ref())).or(merged);
        }
        let mut rebuilt = [0; PAGE_BYTES];
        minicbor::decode::<Patch>(&encode(&merged.unwrap())).unwrap().apply(&mut rebuilt);
        assert_eq!(rebuilt, page);
    }
}

#[test]
fn a_patch_beyond_its_page_and_a_damaged_value_are_refused() {
    assert!(minicbor::decode::<Patch>(&[0x46, 0xff, 0x0f, 2, 0, 1, 1]).is_err());
    let mut value = Head::default().to_value();
    value[12] ^= 1;
    assert_eq!(Head::from_value(Some(&value)), Err(Failure::Unreadable("head".to_owned())));
}

/// Concurrent writes can take a store beyond its limit. It then refuses every value that grows.
#[test]
fn an_overfull_store_gets_rid_of_the_strays_of_its_current_epoch() {
    let stray = BlobId { epoch: 23, nonce: 1 }.key();
    let mut head = Some(Head { revision: 255, epoch: 23, ..Head::default() }.to_value());
    let mut machine = Machine::new(Limits::for_store(STORE_BYTES_MIN), 1);
    for second in 0..10 {
        let now = Duration::from_secs(second);
        machine.begin(Ticket(second), false);
        while let Some(output) = machine.poll(now) {
            let (lane, response) = match output {
                Output::Sweep(sweep) if sweep.is_garbage(&stray) => return,
                Output::Store(Lane::Head, Request::Get(_)) => {
                    (Lane::Head, Ok(Response::Values(vec![head.clone()])))
                }
                Output::Store(Lane::Head, Request::Swap(_, Some(old), new)) if new.len() <= old.len() => {
                    head = Some(new);
                    (Lane::Head, Ok(Response::Swapped(true)))
                }
                Output::Store(lane, _) => (lane, Err(StoreError::Full(String::new()))),
                _ => continue,
            };
            machine.handle_response(now, lane, response);
        }
    }
    panic!("the store stays full");
}

/// A refused step leaves deleted keys, which count towards the store's size for a minute.
#[test]
fn a_full_store_gets_few_compaction_steps_and_its_writers_fail_quickly() {
    let limits = Limits::for_store(STORE_BYTES_MIN);
    let mut head = Some(Head { log_bytes: limits.log_bytes, ..Head::default() }.to_value());
    let (mut machine, full) = (Machine::new(limits, 1), Failure::Store(StoreError::Full(String::new())));
    let (mut step_seconds, mut failed_count) = (Vec::new(), 0);
    for second in 0..180 {
        let now = Duration::from_secs(second);
        machine.begin(Ticket(second), false);
        while let Some(output) = machine.poll(now) {
            match output {
                Output::Compact(_) => {
                    step_seconds.push(second);
                    machine.handle_step(now, Ticket(1_000 + second), Err(full.clone()));
                }
                Output::Store(lane, Request::Get(_)) => {
                    let value = head.clone().filter(|_| lane == Lane::Head);
                    machine.handle_response(now, lane, Ok(Response::Values(vec![value])));
                }
                Output::Store(Lane::Head, Request::Swap(_, _, new)) => {
                    head = Some(new);
                    machine.handle_response(now, Lane::Head, Ok(Response::Swapped(true)));
                }
                Output::Reply(Ticket(0..1_000), result) => {
                    assert_eq!(result.err().as_ref(), Some(&full));
                    failed_count += 1;
                }
                _ => {}
            }
        }
        assert!(failed_count >= second, "a writer still waits after {second} s");
    }
    assert!(step_seconds.len() < 15 && step_seconds.last() > Some(&147), "{step_seconds:?}");
}

/// Returns the number of chunks in each step that compacts changes to 200 chunks.
fn step_sizes(time_per_chunk: Duration) -> Vec<usize> {
    let mut machine = Machine::new(Limits::for_store(STORE_BYTES_MAX), 1);
    let (mut store, mut sizes) = (std::collections::BTreeMap::new(), Vec::new());
    let (mut now, mut building) = (Duration::ZERO, None);
    machine.begin(Ticket(0), false);
    while sizes.iter().sum::<usize>() < 200 {
        assert!(now < Duration::from_secs(3_600), "{sizes:?}");
        match machine.poll(now) {
            Some(Output::Reply(Ticket(0), _)) if machine.image().head.page_count == 0 => {
                let patch = Patch::between(&[0; PAGE_BYTES], &[1; PAGE_BYTES]).unwrap();
                let page_count = 200 * CHUNK_PAGES;
                let changes = (0..page_count).map(|page| (page, patch.clone())).collect();
                machine.commit(Ticket(0), Commit::Pages { changes, page_count, changes_schema: false });
            }
            Some(Output::Compact(step)) => {
                let count = step.sources().len();
                let (_, checkpoint) = step.build(&mut vec![vec![0; CHUNK_BYTES]; count]);
                building = Some((now + time_per_chunk * count as u32, checkpoint));
                sizes.push(count);
            }
            Some(Output::Store(lane, request)) => {
                let response = match request {
                    Request::Get(keys) => {
                        Response::Values(keys.iter().map(|key| store.get(key).cloned()).collect())
                    }
                    Request::Swap(key, _, new) => {
                        store.insert(key, new);
                        Response::Swapped(true)
                    }
                    Request::Set(_) => Response::Done,
                };
                machine.handle_response(now, lane, Ok(response));
            }
            Some(_) => {}
            None => match building.take_if(|(done_at, _)| *done_at <= now) {
                Some((_, checkpoint)) => machine.handle_step(now, Ticket(sizes.len() as u64), Ok(checkpoint)),
                None => now += Duration::from_millis(100),
            },
        }
    }
    sizes
}

/// Other nodes cannot write during a step.
#[test]
fn a_slow_link_gets_short_compaction_steps() {
    assert_eq!(step_sizes(Duration::from_millis(1)), [8, 64, 64, 64]);
    let slow = step_sizes(Duration::from_secs(3));
    assert!(slow[0] == 8 && slow[1..].iter().all(|chunks| *chunks == 3), "{slow:?}");
}

#[test]
fn the_largest_head_without_a_tail_is_no_longer_than_the_first() {
    let (id, most) = (Some(BlobId { epoch: u64::MAX, nonce: u64::MAX }), u64::MAX);
    let largest = Head {
        revision: most,
        epoch: most,
        turn: Some(Turn { writer: most, is_offer: true }),
        receipts: vec![Receipt { writer: most, swap: most, revision: most }; RECEIPTS_MAX],
        root: id,
        log_start: most,
        log_end: most,
        last_segment: id,
        log_bytes: most,
        tail: Changes::new(),
        page_count: u32::MAX,
        schema_id: most,
        content_id: most,
        pass: Some(Pass { log_end: most, log_bytes: most, next_chunk: u32::MAX }),
    };
    assert_eq!(largest.to_value().len(), Head::default().to_value().len());
}

#[test]
fn the_stored_formats_are_pinned() {
    let (id, mut page) = (BlobId { epoch: 26, nonce: 0xabc }, [0; PAGE_BYTES]);
    page[300] = 7;
    let changes = Changes::from([(3, Patch::between(&[0; PAGE_BYTES], &page).unwrap())]);
    let head = Head {
        revision: 1,
        epoch: 27,
        turn: Some(Turn { writer: 2, is_offer: true }),
        receipts: vec![Receipt { writer: 3, swap: 4, revision: 1 }],
        root: Some(id),
        log_start: 5,
        log_end: 7,
        last_segment: Some(id),
        log_bytes: 8,
        tail: changes.clone(),
        page_count: 9,
        schema_id: 10,
        content_id: 11,
        pass: Some(Pass { log_end: 6, log_bytes: 4, next_chunk: 12 }),
    };
    assert_eq!(Head::from_value(Some(&pinned!("head", &head.to_value()))), Ok(head));
    assert_eq!(decode_queue(Some(&pinned!("queue", &encode_queue(&[1, 2])))), [1, 2]);
    pinned!("segment", &encode(&Segment { previous: vec![id], changes }));
    pinned!("index", &encode(&vec![Some(id), None]));
    let (key, value) = id.write(&encode(&vec![id]));
    assert_eq!((key.as_str(), BlobId::from_key(&key)), ("b1a-0000000000000abc", Some(id)));
    assert_eq!(id.decode(Some(&pinned!("root", &value.unwrap()))), Ok(vec![id]));
}
