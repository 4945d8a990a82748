use super::*;
use crate::secrets::certificates::{AcmeSettings, CertificateSettings, PROGRESS_KIND, Period, Progress};
use orbweave_model::uses::SITE_LABEL;
use std::time::Duration;

const NAME: &str = "shop.tls";
const SIGNER: u8 = 50;

fn settings(directory: &str) -> CertificateSettings {
    let acme = AcmeSettings {
        directory: directory.into(),
        roots: None,
        email: None,
        external_account: None,
        agrees_to_terms: true,
        thumbprint: "a".into(),
        signer: key(SIGNER).public(),
        early_renewals: 0,
    };
    CertificateSettings { hosts: vec!["shop.example".into()], validity: None, acme: Some(acme), key: None }
}

impl Fixture {
    fn with_certificate(requires: &str) -> Self {
        let mut fixture = Self::new();
        let secret =
            Secret { version: 1, hash: Some(HASH), origin: key(ORIGIN).node_id(), zone: "hub".into() };
        let body = Secret::restrict_holders(secret.encode(), requires.parse().unwrap());
        let operator = SecretKey::from_bytes(fixture.credentials.operator.to_bytes());
        fixture.insert(&operator, RecordKind::SECRET, settings("https://ca.example").add_to(&body));
        fixture
    }

    fn insert(&mut self, author: &SecretKey, kind: RecordKind, body: Vec<u8>) {
        let record = self.credentials.sign_record(author, kind, NAME, body);
        self.store.merge(Record::open(&record, self.credentials.mesh, &AcceptAllSignatures).unwrap());
    }
}

#[test]
fn the_keys_reach_no_released_node_and_only_selected_leaves() {
    for (requires, is_current, is_in_leaf, gets_keys) in [
        ("", true, false, true),
        ("", false, false, false),
        ("", true, true, false),
        ("tier=edge", true, true, true),
        ("tier=edge", false, false, false),
        ("tier=cloud", true, false, false),
    ] {
        let fixture = Fixture::with_certificate(requires);
        let labels = [("tier", "edge"), (SITE_LABEL, "north")].into_iter().take(1 + usize::from(is_current));
        let labels = labels.map(|(key, value)| Label { key: key.into(), value: value.into() }).collect();
        let request = fixture.request(2, &NodeInfo { labels, ..fixture.info(2, "edge") });
        let recipient =
            Secrets { is_in_leaf, ..fixture.secrets() }.recipient(&Request { name: NAME.into(), ..request });
        assert_eq!(recipient.is_some(), gets_keys, "{requires:?} {is_current} {is_in_leaf}");
    }
}

#[test]
fn progress_counts_only_if_it_is_signed_with_the_key_of_that_certificate() {
    for (signer, name, counts) in [(SIGNER, NAME, true), (2, NAME, false), (SIGNER, "other.tls", false)] {
        let mut fixture = Fixture::with_certificate("");
        let (state, now) = (fixture.secrets().certificate(NAME).unwrap(), START_TIME.wall);
        let validity = Period { begins: now, ends: now + Duration::from_secs(3_600) };
        let progress: Progress =
            state.after_success(state.start_attempt(key(2).node_id(), now), "chain".into(), validity, now);
        let signed = progress.sign(&key(signer), fixture.credentials.mesh, name);
        let (body, _) = fixture.secrets().next_progress_record(NAME, signed);
        fixture.insert(&key(2), PROGRESS_KIND, body);
        assert_eq!(
            fixture.secrets().certificate(NAME).unwrap().current().is_some(),
            counts,
            "{signer} {name}"
        );
    }
}

#[test]
fn a_node_empties_its_progress_once_the_certificate_is_removed() {
    let mut fixture = Fixture::with_certificate("");
    let attempt =
        fixture.secrets().certificate(NAME).unwrap().start_attempt(key(1).node_id(), START_TIME.wall);
    let signed =
        Progress { issued: None, attempt: Some(attempt) }.sign(&key(SIGNER), fixture.credentials.mesh, NAME);
    let (body, _) = fixture.secrets().next_progress_record(NAME, signed);
    fixture.insert(&key(1), PROGRESS_KIND, body);
    assert_eq!(fixture.secrets().obsolete_progress(), None);
    let deleted = Secret { version: 2, hash: None, origin: key(ORIGIN).node_id(), zone: "hub".into() };
    let operator = SecretKey::from_bytes(fixture.credentials.second_operator.to_bytes());
    fixture.insert(&operator, RecordKind::SECRET, deleted.encode());
    assert_eq!(fixture.secrets().obsolete_progress().as_deref(), Some(NAME));
}

#[test]
fn a_directory_is_an_https_server_outside_the_mesh() {
    assert!(settings("https://ca.example:8443/acme/directory").validate().is_ok());
    for url in
        ["http://ca.example", "https://", "https://api.MESH.:443/", "https://a@ca.example", "https://a/\n"]
    {
        assert!(settings(url).validate().is_err(), "{url}");
    }
}
