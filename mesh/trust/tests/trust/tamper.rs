//! Tamper tests: every byte of all signed or checked data is altered in several ways, and the data is
//! truncated and extended. No variant may be accepted or cause a panic.

use crate::fixture::*;
use orbweave_trust::*;

/// XOR masks: each single bit, and some multi-bit patterns.
const PATTERNS: [u8; 12] = [1, 2, 4, 8, 16, 32, 64, 128, 0xff, 0x55, 0xaa, 0x21];

/// Asserts that `genuine` is accepted, and that every altered, truncated or extended variant is rejected.
fn assert_rejects_tampering(label: &str, genuine: &[u8], accepts: impl Fn(&[u8]) -> bool) {
    assert!(accepts(genuine), "{label}: the unaltered input is accepted");
    let mut altered = genuine.to_vec();
    for at in 0..genuine.len() {
        for pattern in PATTERNS {
            altered[at] ^= pattern;
            assert!(!accepts(&altered), "{label}: byte {at} altered by {pattern:#x} was accepted");
            altered[at] ^= pattern;
        }
        assert!(!accepts(&genuine[..at]), "{label}: input truncated to {at} bytes was accepted");
    }
    for more in 0..=u8::MAX {
        altered.push(more);
        // Whitespace around a ticket is allowed.
        assert!(label == "ticket" || !accepts(&altered), "{label}: input extended by {more:#x} was accepted");
        altered.pop();
    }
}

#[test]
fn no_altered_genesis_is_accepted() {
    let world = Fixture::new();
    let all = Genesis::cosign(&world.genesis_document, &world.roots[2]).unwrap();
    for document in [&world.genesis_document, &all] {
        // Also test without an expected ID, where only the signatures detect tampering.
        assert_rejects_tampering("genesis", document, |bytes| Genesis::verify(bytes, None, &Strict).is_ok());
        assert_rejects_tampering("genesis", document, |bytes| {
            Genesis::verify(bytes, Some(world.mesh()), &Strict).is_ok()
        });
    }
}

#[test]
fn no_altered_trust_document_is_accepted() {
    let world = Fixture::new();
    let helper = key(40).public();
    for document in [world.revoke(helper), world.delegate(helper, Roles::ALL, NOW + DAY)] {
        assert_rejects_tampering("trust document", &document, |bytes| {
            let mut authority = world.authority.clone();
            let accepted = authority.apply(bytes, &Strict).is_ok();
            assert_eq!(accepted, authority.documents().next().is_some(), "a refusal changes nothing");
            accepted
        });
    }
}

#[test]
fn no_altered_certificate_is_accepted() {
    let world = Fixture::new();
    assert_rejects_tampering("certificate", &world.certificate().issue(&world.admission), |bytes| {
        Certificate::verify(bytes, &world.authority, NOW, &Strict).is_ok()
    });
    // An altered certificate must not be reported as expired either, because that would allow renewal.
    assert_rejects_tampering("expired certificate", &world.certificate().issue(&world.admission), |bytes| {
        matches!(
            Certificate::verify(bytes, &world.authority, NOW + DAY * 15, &Strict),
            Err(CertificateError::Expired { .. })
        )
    });
}

#[test]
fn no_altered_release_is_accepted() {
    let world = Fixture::new();
    let bytes = world.statement().sign(&world.publisher);
    assert_rejects_tampering("release", &bytes, |bytes| world.verify(bytes).is_ok());
}

#[test]
fn no_altered_component_is_accepted() {
    let release = Fixture::new().release();
    assert_rejects_tampering("component", WASM, |bytes| release.check_component(bytes).is_ok());
}

#[test]
fn no_altered_ticket_is_accepted() {
    let text = Fixture::new().ticket().to_string();
    assert_rejects_tampering("ticket", text.as_bytes(), |bytes| {
        // Invalid UTF-8 cannot be passed to the parser.
        std::str::from_utf8(bytes).is_ok_and(|text| text.parse::<Ticket>().is_ok())
    });
}

#[test]
fn a_ticket_with_any_one_character_replaced_is_refused() {
    let text = Fixture::new().ticket().to_string();
    for at in 0..text.len() {
        for byte in 0..128 {
            let mut altered = text.clone().into_bytes();
            if altered[at] != byte {
                altered[at] = byte;
                let altered = String::from_utf8(altered).unwrap();
                assert!(altered.parse::<Ticket>().is_err(), "{:?} at {at} was accepted", char::from(byte));
            }
        }
    }
}
