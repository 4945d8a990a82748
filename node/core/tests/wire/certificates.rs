//! Golden tests for the records of TLS certificates.

use super::with_unknown_key;
use orbweave_core::secrets::Secret;
use orbweave_core::secrets::certificates::{
    AcmeSettings, Attempt, CertificateSettings, Issued, KeyOrigin, Period, Progress, ProgressBody,
};
use orbweave_golden::pinned;
use orbweave_model::wire::{decode_open, encode};
use orbweave_model::{Hash, MeshId, NodeId, PublicKey, Wall};
use orbweave_state::record::Record;
use orbweave_trust::{SecretKey, Strict};

const VALIDITY: Period = Period { begins: Wall(1_000), ends: Wall(9_000) };
const NODE: NodeId = NodeId([2; 32]);

#[test]
fn the_settings_of_a_certificate_extend_a_secret() {
    let acme = AcmeSettings {
        directory: "https://ca.example/directory".into(),
        roots: Some("roots".into()),
        email: Some("ada@shop.example".into()),
        external_account: Some("team".into()),
        agrees_to_terms: true,
        thumbprint: "thumb".into(),
        signer: PublicKey([3; 32]),
        early_renewals: 4,
    };
    let settings = CertificateSettings {
        hosts: vec!["shop.example".into()],
        validity: Some(VALIDITY),
        acme: Some(acme),
        key: None,
    };
    let secret = Secret { version: 1, hash: Some(Hash([1; 32])), origin: NODE, zone: "north".into() };
    let newer =
        with_unknown_key(&pinned!("certificate-settings", &settings.clone().add_to(&secret.encode())), 0);
    assert_eq!(
        (Secret::decode(&newer), CertificateSettings::of(&newer)),
        (Ok(secret), Some(settings.clone()))
    );
    let settings = CertificateSettings {
        key: Some(KeyOrigin { id: PublicKey([3; 32]), added_at: Wall(500) }),
        ..settings
    };
    let newer =
        with_unknown_key(&pinned!("certificate-settings-with-key", &settings.clone().add_to(&[0xa0])), 0);
    assert_eq!(CertificateSettings::of(&newer), Some(settings));
}

#[test]
fn the_progress_of_an_order_is_signed_inside_its_record() {
    let (at, error, mesh) = (Wall(2_000), Some("refused".to_owned()), MeshId([9; 32]));
    let progress = Progress {
        issued: Some(Issued {
            chain: "chain".into(),
            validity: VALIDITY,
            at,
            node: NODE,
            order: Hash([5; 32]),
        }),
        attempt: Some(Attempt {
            version: 1,
            number: 2,
            at,
            node: NODE,
            retry_at: Wall(3_000),
            is_running: true,
            error,
        }),
    };
    let signed = progress.sign(&SecretKey::from_bytes([7; 32]), mesh, "shop.tls");
    let body = ProgressBody { zone: "north".into(), membership: vec![1, 2].into(), signed };
    let newer = with_unknown_key(&pinned!("certificate-progress", &encode(&body)), 0);
    assert_eq!(decode_open("a body", &newer, newer.len()), Ok(body.clone()));
    let newer = with_unknown_key(Record::open(&body.signed, mesh, &Strict).unwrap().body(), 0);
    assert_eq!(decode_open("progress", &newer, newer.len()), Ok(progress));
}
