use crate::fixture::*;
use orbweave_model::{Hash, MeshId, Wall};
use orbweave_trust::*;
use std::time::Duration;

#[test]
fn a_release_round_trips_and_accepts_its_component() {
    let world = Fixture::new();
    let bytes = world.statement().sign(&world.publisher);
    let release = world.verify(&bytes).unwrap();
    assert_eq!(release.statement(), &world.statement());
    assert_eq!(release.bytes(), bytes);
    let component = release.check_component(WASM).unwrap();
    assert_eq!((component.bytes(), component.hash()), (WASM, Hash::of(WASM)));
    assert_eq!(component.release(), &release);
    assert!(release.check_component(WASM.to_vec()).is_ok());
}

#[test]
fn an_unsigned_release_is_refused() {
    let world = Fixture::new();
    assert_eq!(world.verify(&world.statement().unsigned()), Err(ReleaseError::Unsigned));
}

#[test]
fn a_wrongly_signed_release_is_refused() {
    let world = Fixture::new();
    let bytes = world.statement().sign(&world.untrusted_key);
    assert!(matches!(world.verify(&bytes), Err(ReleaseError::WrongSigner { .. })));

    let payload = payload(&bytes);
    let (_, signature) = signed_by(&world.untrusted_key, Domain::Release, &payload);
    let forged = dsse(RELEASE_PAYLOAD_TYPE, &payload, &[(world.publisher.public(), signature)]);
    assert!(matches!(world.verify(&forged), Err(ReleaseError::BadSignature { .. })));

    let signature_entry = signed_by(&world.publisher, Domain::Record, &payload);
    let wrong_domain = dsse(RELEASE_PAYLOAD_TYPE, &payload, &[signature_entry]);
    assert!(matches!(world.verify(&wrong_domain), Err(ReleaseError::BadSignature { .. })));
}

#[test]
fn an_altered_statement_is_refused() {
    let world = Fixture::new();
    let bytes = world.statement().sign(&world.publisher);
    let signature_entry = signed_by(&world.publisher, Domain::Release, &payload(&bytes));
    let altered = ReleaseStatement { blake3: Hash([0; 32]), ..world.statement() };
    let altered = payload(&altered.sign(&world.untrusted_key));
    let spliced = dsse(RELEASE_PAYLOAD_TYPE, &altered, &[signature_entry]);
    assert!(matches!(world.verify(&spliced), Err(ReleaseError::BadSignature { .. })));
}

#[test]
fn only_a_publisher_of_the_mesh_is_trusted() {
    let world = Fixture::new();
    for other in [&world.untrusted_key, &world.operator, &world.admission, &world.roots[0]] {
        let statement = ReleaseStatement { publisher: other.public(), ..world.statement() };
        assert!(matches!(world.verify(&statement.sign(other)), Err(ReleaseError::UntrustedPublisher { .. })));
    }
}

#[test]
fn a_release_is_admitted_only_while_valid_but_resumes_after_expiry() {
    let world = Fixture::new();
    let bytes = world.statement().sign(&world.publisher);
    let at = |now| Release::verify(&bytes, &world.authority, &RollbackGuard::new(), now, &Strict);
    let resume =
        |now| Release::verify_for_resume(&bytes, &world.authority, &RollbackGuard::new(), now, &Strict);
    let (tick, end) = (Duration::from_millis(1), world.statement().expires);
    assert!(matches!(at(NOW - tick), Err(ReleaseError::NotYetValid { .. })));
    assert!(matches!(resume(NOW - tick), Err(ReleaseError::NotYetValid { .. })));
    assert!(at(NOW).is_ok() && at(end - tick).is_ok());
    assert!(matches!(at(end), Err(ReleaseError::Expired { .. })));
    assert!(resume(end).is_ok() && resume(Wall(u64::MAX)).is_ok());
}

#[test]
fn a_revoked_publisher_neither_publishes_nor_resumes() {
    let mut world = Fixture::new();
    let bytes = world.statement().sign(&world.publisher);
    let document = world.revoke(world.publisher.public());
    world.authority.apply(&document, &Strict).unwrap();
    assert!(matches!(world.verify(&bytes), Err(ReleaseError::Revoked { .. })));
    assert!(matches!(
        Release::verify_for_resume(&bytes, &world.authority, &RollbackGuard::new(), NOW, &Strict),
        Err(ReleaseError::Revoked { .. })
    ));
}

#[test]
fn a_publisher_whose_delegation_has_ended_publishes_nothing_new_but_its_work_resumes() {
    let mut world = Fixture::new();
    let delegate = key(40);
    let document = world.delegate(delegate.public(), Roles::PUBLISH, NOW + HOUR);
    world.authority.apply(&document, &Strict).unwrap();
    let bytes = ReleaseStatement { publisher: delegate.public(), ..world.statement() }.sign(&delegate);
    let guard = RollbackGuard::new();
    assert!(Release::verify(&bytes, &world.authority, &guard, NOW, &Strict).is_ok());
    assert!(matches!(
        Release::verify(&bytes, &world.authority, &guard, NOW + DAY, &Strict),
        Err(ReleaseError::UntrustedPublisher { .. })
    ));
    assert!(Release::verify_for_resume(&bytes, &world.authority, &guard, NOW + DAY, &Strict).is_ok());
}

#[test]
fn a_rollback_is_rejected_unless_signed_with_a_higher_sequence() {
    let world = Fixture::new();
    let mut guard = RollbackGuard::new();
    let verify = |sequence, guard: &RollbackGuard| {
        let bytes = ReleaseStatement { sequence, ..world.statement() }.sign(&world.publisher);
        Release::verify(&bytes, &world.authority, guard, NOW, &Strict)
    };
    let seventh = verify(7, &guard).unwrap();
    assert!(guard.note(&seventh).is_some() && guard.note(&seventh).is_none());
    assert!(verify(7, &guard).is_ok(), "the same release may arrive by several routes");
    assert_eq!(
        verify(6, &guard),
        Err(ReleaseError::Rollback {
            name: "sea-watch".into(),
            fault: RollbackError::RolledBack { have: 7, given: 6 }
        })
    );
    assert!(guard.note(&verify(u64::MAX, &guard).unwrap()).is_some());
    assert!(guard.note(&seventh).is_none(), "recording an older release does not lower the sequence");
    assert!(verify(7, &guard).is_err());
    assert_eq!(guard.highest(&world.publisher.public(), "sea-watch"), Some(u64::MAX));
    assert_eq!(RollbackGuard::decode(&guard.encode()), Ok(guard.clone()));
    let mut restored = RollbackGuard::new();
    let first = RollbackGuard::new().note(&seventh).unwrap();
    let last = guard.entries().next().unwrap();
    assert_eq!(first.key, last.key, "a later entry replaces an earlier one");
    for value in [&last.value, &first.value] {
        restored.restore(value).unwrap();
    }
    assert_eq!(restored, guard, "restoring an older entry changes nothing");
    assert!(restored.restore(&last.value[1..]).is_err());
    let other = ReleaseStatement { name: "greeter".into(), sequence: 1, ..world.statement() };
    let other = other.sign(&world.publisher);
    assert!(
        Release::verify(&other, &world.authority, &guard, NOW, &Strict).is_ok(),
        "sequences are tracked per name"
    );
}

#[test]
fn a_release_for_another_mesh_is_rejected_and_an_unrestricted_one_is_accepted() {
    let world = Fixture::new();
    let with = |mesh| ReleaseStatement { mesh, ..world.statement() }.sign(&world.publisher);
    assert!(world.verify(&with(None)).is_ok());
    assert!(matches!(world.verify(&with(Some(MeshId([1; 32])))), Err(ReleaseError::OtherMesh { .. })));
}

#[test]
fn input_that_is_not_a_release_is_malformed() {
    let world = Fixture::new();
    let payload = payload(&world.statement().sign(&world.publisher));
    let signature_entry = signed_by(&world.publisher, Domain::Release, &payload);
    let other = dsse("application/json", &payload, &[signature_entry]);
    assert!(matches!(world.verify(&other), Err(ReleaseError::OtherType { .. })));
    let two = dsse(RELEASE_PAYLOAD_TYPE, &payload, &[signature_entry, signature_entry]);
    assert_eq!(world.verify(&two), Err(ReleaseError::TooManySignatures { count: 2 }));
    assert!(matches!(world.verify(b"\0asm"), Err(ReleaseError::Malformed(_))));
    assert!(matches!(world.verify(&[0; 20_000]), Err(ReleaseError::Malformed(_))));
}

#[test]
fn a_statement_that_cannot_be_used_is_refused() {
    let world = Fixture::new();
    let refused = |change: &dyn Fn(&mut ReleaseStatement)| {
        let mut statement = world.statement();
        change(&mut statement);
        match world.verify(&statement.sign(&world.publisher)) {
            Err(ReleaseError::Fault(fault)) => fault,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refused(&|s| s.name.clear()), StatementFault::Text("name"));
    assert_eq!(refused(&|s| s.version = "1\x1b[2J".into()), StatementFault::Text("version"));
    assert_eq!(refused(&|s| s.exports.push("x".repeat(129))), StatementFault::Text("exports"));
    assert_eq!(refused(&|s| s.imports = vec!["a".into(); 129]), StatementFault::TooMany("imports"));
    assert_eq!(refused(&|s| s.size = 0), StatementFault::Size);
    assert_eq!(refused(&|s| s.size = u64::MAX), StatementFault::Size);
    assert_eq!(refused(&|s| s.expires = s.not_before), StatementFault::Times);
}

#[test]
fn a_component_of_another_size_or_hash_is_refused() {
    let world = Fixture::new();
    let release = world.release();
    assert!(matches!(release.check_component(&WASM[1..]), Err(ComponentError::Size { .. })));
    let mut other = WASM.to_vec();
    other.push(0);
    assert!(matches!(release.check_component(other), Err(ComponentError::Size { .. })));
    let inconsistent = ReleaseStatement { sha256: [0; 32], ..world.statement() }.sign(&world.publisher);
    let inconsistent = world.verify(&inconsistent).unwrap();
    assert!(matches!(inconsistent.check_component(WASM), Err(ComponentError::Sha256 { .. })));
}

#[test]
fn unknown_fields_are_preserved_and_covered_by_the_signature() {
    let world = Fixture::new();
    let newer = with_unknown_key(&payload(&world.statement().sign(&world.publisher)));
    let bytes = dsse(RELEASE_PAYLOAD_TYPE, &newer, &[signed_by(&world.publisher, Domain::Release, &newer)]);
    let release = world.verify(&bytes).unwrap();
    assert_eq!((release.statement(), release.bytes()), (&world.statement(), bytes.as_slice()));
}

#[test]
fn a_release_round_trips_through_dsse_json() {
    let world = Fixture::new();
    let bytes = world.statement().sign(&world.publisher);
    let json = to_dsse_json(&bytes).unwrap();
    assert_eq!(from_dsse_json(&json).as_ref(), Ok(&bytes));
    assert!(json.contains("\"payloadType\": \"application/vnd.orbweave.release+cbor\""));
    assert!(matches!(from_dsse_json("{}"), Err(DsseError::Json(_))));
    assert!(matches!(from_dsse_json(&" ".repeat(100_000)), Err(DsseError::Wire(_))));
    let keyid = format!("\"keyid\": \"{}\",", world.publisher.public());
    assert!(json.contains(&keyid));
    for other in ["", "\"keyid\": \"\",", "\"keyid\": null,", "\"keyid\": \"build-key-7\","] {
        assert_eq!(from_dsse_json(&json.replace(&keyid, other)).as_ref(), Ok(&bytes), "{other}");
    }
    let no_release = r#"{"payloadType": "other", "payload": "", "signatures": [{"sig": ""}]}"#;
    assert!(matches!(from_dsse_json(no_release), Err(DsseError::Field { field: "keyid", .. })));
}

#[test]
fn every_rejection_has_a_distinct_message() {
    let world = Fixture::new();
    let mut guard = RollbackGuard::new();
    guard.note(&world.release());
    let error_message = |change: &dyn Fn(&mut ReleaseStatement), now, signer: &SecretKey| {
        let mut statement = world.statement();
        change(&mut statement);
        let bytes = statement.sign(signer);
        Release::verify(&bytes, &world.authority, &guard, now, &Strict).unwrap_err().to_string()
    };
    let mut tampered = WASM.to_vec();
    tampered[9] ^= 1;
    let messages = [
        ("unsigned", world.verify(&world.statement().unsigned()).unwrap_err().to_string()),
        ("malformed", world.verify(b"?").unwrap_err().to_string()),
        ("wrongly signed", error_message(&|_| {}, NOW, &world.untrusted_key)),
        (
            "not trusted",
            error_message(&|s| s.publisher = world.untrusted_key.public(), NOW, &world.untrusted_key),
        ),
        ("not yet valid", error_message(&|_| {}, NOW - HOUR, &world.publisher)),
        ("expired", error_message(&|_| {}, NOW + DAY * 91, &world.publisher)),
        ("rolled back", error_message(&|s| s.sequence = 1, NOW, &world.publisher)),
        ("tampered with", world.release().check_component(tampered).unwrap_err().to_string()),
    ];
    for (i, (word, _)) in messages.iter().enumerate() {
        for (j, (_, text)) in messages.iter().enumerate() {
            assert_eq!(text.contains(word), i == j, "{word:?} in {text:?}");
        }
    }
}
