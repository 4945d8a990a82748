//! Fuzz tests that no decoder panics on random bytes or on corrupted valid input.

use crate::fixture::*;
use orbweave_trust::*;
use proptest::prelude::*;

fn run_all_decoders(world: &Fixture, bytes: &[u8]) {
    let _ = Genesis::verify(bytes, None, &Strict);
    let _ = Genesis::cosign(bytes, &world.untrusted_key);
    let _ = TrustStatement::cosign(bytes, &world.untrusted_key);
    let _ = world.authority.clone().apply(bytes, &Strict);
    let _ = Certificate::verify(bytes, &world.authority, NOW, &Strict);
    let _ = world.verify(bytes);
    let _ = to_dsse_json(bytes);
    let _ = TicketBook::decode(bytes);
    let _ = RollbackGuard::decode(bytes);
    let _ = RollbackGuard::new().restore(bytes);
    let _ = world.release().check_component(bytes);
    let text = String::from_utf8_lossy(bytes);
    let _ = text.parse::<Ticket>();
    let _ = text.parse::<Roles>();
    let _ = from_dsse_json(&text);
    let _ = format!("ow1{text}").parse::<Ticket>();
    let _ = format!("ow1{}", data_encoding::BASE32_NOPAD.encode(bytes).to_lowercase()).parse::<Ticket>();
}

/// Signs an arbitrary payload validly, as a malicious root, delegate or publisher could, and passes it to
/// every verifier.
fn run_all_verifiers(world: &Fixture, payload: &[u8]) {
    let mut signatures = world.two_roots().map(|root| signed_by(root, Domain::Genesis, payload));
    signatures.sort();
    let _ = Genesis::verify(&envelope(payload, &signatures), None, &Strict);
    let mut signatures = world.two_roots().map(|root| signed_by(root, Domain::TrustDocument, payload));
    signatures.sort();
    let _ = world.authority.clone().apply(&envelope(payload, &signatures), &Strict);
    let signatures = [signed_by(&world.admission, Domain::Certificate, payload)];
    let _ = Certificate::verify(&envelope(payload, &signatures), &world.authority, NOW, &Strict);
    let signatures = [signed_by(&world.publisher, Domain::Release, payload)];
    let _ = world.verify(&dsse(RELEASE_PAYLOAD_TYPE, payload, &signatures));
}

fn valid_samples(world: &Fixture) -> Vec<Vec<u8>> {
    let mut book = TicketBook::new();
    book.issue([5; 32], 2, NOW).unwrap();
    let mut guard = RollbackGuard::new();
    guard.note(&world.release());
    vec![
        world.genesis_document.clone(),
        world.revoke(key(40).public()),
        world.delegate(key(40).public(), Roles::ALL, NOW),
        world.certificate().issue(&world.admission),
        world.statement().sign(&world.publisher),
        world.ticket().to_string().into_bytes(),
        to_dsse_json(&world.statement().sign(&world.publisher)).unwrap().into_bytes(),
        book.encode(),
        guard.encode(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invalid_bytes_are_rejected_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let world = Fixture::new();
        run_all_decoders(&world, &bytes);
        run_all_verifiers(&world, &bytes);
    }

    #[test]
    fn genuine_bytes_cut_up_are_refused_without_a_panic(
        which in 0_usize..9, at in any::<prop::sample::Index>(), gone in 0_usize..8,
        put in prop::collection::vec(any::<u8>(), 0..8),
    ) {
        let world = Fixture::new();
        let mut bytes = valid_samples(&world).swap_remove(which);
        let at = at.index(bytes.len());
        let end = (at + gone).min(bytes.len());
        bytes.splice(at..end, put.iter().copied());
        run_all_decoders(&world, &bytes);

        // Apply the same corruption inside the payload, under valid signatures.
        if which < 5 {
            let mut body = payload(&valid_samples(&world).swap_remove(which));
            let at = at.min(body.len());
            let end = (at + gone).min(body.len());
            body.splice(at..end, put);
            run_all_verifiers(&world, &body);
        }
    }
}

#[test]
fn deep_nesting_and_huge_lengths_are_refused_without_a_panic() {
    let world = Fixture::new();
    let nested = |byte: u8| vec![byte; 8_000];
    let map_of = |value: &[u8]| [&[0xa1, 0x18, 0x63], value].concat();
    let huge: [&[u8]; 5] = [
        &[0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0xbb, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x5b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x7b, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x82, 0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    ];
    for bytes in [nested(0x81), nested(0x9f), nested(0xa1), nested(0xbf), nested(0xc1), nested(0x5f)]
        .into_iter()
        .chain(huge.iter().map(|h| h.to_vec()))
    {
        for bytes in [map_of(&bytes), bytes] {
            run_all_decoders(&world, &bytes);
            run_all_verifiers(&world, &bytes[..bytes.len().min(3_000)]);
        }
    }
}
