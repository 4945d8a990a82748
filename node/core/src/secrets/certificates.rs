//! TLS certificates of the mesh.
//!
//! A certificate is a secret whose record also has [`CertificateSettings`], and whose value holds the private keys.
//! An ACME certificate keeps its keys when it is renewed, so a renewal changes no secret and needs no operator. The
//! node that orders publishes the chain, or the failure, as [`Progress`]. That is signed with a key which is derived
//! from the secret's value, so members without the value cannot forge it.

mod ordering;
mod state;

pub use ordering::{CLAIM_DELAY, ORDER_TIMEOUT, OrderTimers, Position, RETRY_AFTER_MAX};
pub use state::CertificateState;
pub(crate) use state::SubmissionError;

use crate::common::concat_cbor_maps;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, Hlc, MeshId, NodeId, PublicKey, Wall, WorkloadName, limit};
use orbweave_state::record::{Opener, Record, RecordError, RecordKind};
use orbweave_trust::SecretKey;
use std::time::Duration;

/// The record kind for a node's [`Progress`] with the certificate whose secret the key names. Signed by the node;
/// never expires.
pub const PROGRESS_KIND: RecordKind = RecordKind(133);
/// The end of the name of a certificate's secret.
pub const SECRET_SUFFIX: &str = ".tls";
/// Maximum number of hosts of a certificate.
pub const HOSTS_MAX: usize = 100;
/// Maximum size of a certificate chain from a CA, and of the roots that its server is verified with.
pub const PEM_BYTES_MAX: usize = 24 * 1024;
const HOST_BYTES_MAX: usize = 253;
/// Maximum length of a URL, an email address, an account's ID and an error.
const TEXT_BYTES_MAX: usize = 1_024;

/// The public part of a certificate's secret.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct CertificateSettings {
    /// The hosts for which the certificate is served, each a name in lower case or `*.` and a domain.
    #[n(0)]
    pub hosts: Vec<String>,
    /// The validity of a certificate that a user supplied.
    #[n(1)]
    pub validity: Option<Period>,
    /// How to order the certificate, unless a user supplied it.
    #[n(2)]
    pub acme: Option<AcmeSettings>,
    /// Which private key the certificate has, and since when.
    #[n(3)]
    pub key: Option<KeyOrigin>,
}

/// Identifies a private key, and the time from which nodes may have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct KeyOrigin {
    /// A public key that is derived from the private key.
    #[n(0)]
    pub id: PublicKey,
    /// The time at which the private key was given to the mesh.
    #[n(1)]
    pub added_at: Wall,
}

/// The CA and the account with which a certificate is ordered.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AcmeSettings {
    /// The URL of the CA's directory.
    #[n(0)]
    pub directory: String,
    /// The PEM certificates that replace the system's roots for connections to the CA.
    #[n(1)]
    pub roots: Option<String>,
    /// The account's contact.
    #[n(2)]
    pub email: Option<String>,
    /// The key identifier of an external account binding. Its key is in the secret's value.
    #[n(3)]
    pub external_account: Option<String>,
    /// Whether the user agreed to the CA's terms of service.
    #[n(4)]
    pub agrees_to_terms: bool,
    /// The thumbprint of the account's key (RFC 7638), which is all that a node needs to answer a challenge.
    #[n(5)]
    pub thumbprint: String,
    /// The key that signs [`Progress`].
    #[n(6)]
    pub signer: PublicKey,
    /// The number of times that a user has requested an early renewal.
    #[n(7)]
    pub early_renewals: u64,
}

/// The time in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Period {
    /// Its start.
    #[n(0)]
    pub begins: Wall,
    /// Its end.
    #[n(1)]
    pub ends: Wall,
}

/// The latest certificate that a node knew of when it last ordered, and its attempt to replace that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Progress {
    /// The certificate.
    #[n(0)]
    pub issued: Option<Issued>,
    /// The attempt, unless it succeeded.
    #[n(1)]
    pub attempt: Option<Attempt>,
}

/// A certificate that a CA has issued.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Issued {
    /// The chain, as PEM.
    #[n(0)]
    pub chain: String,
    /// The validity of its first certificate.
    #[n(1)]
    pub validity: Period,
    /// The time at which it was received.
    #[n(2)]
    pub at: Wall,
    /// The node that ordered it.
    #[n(3)]
    pub node: NodeId,
    /// Identifies the hosts, the CA and the early renewal for which it was ordered.
    #[n(4)]
    pub order: Hash,
}

/// An order that is in progress or has failed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Attempt {
    /// The version of the secret. A user's change ends the backoff.
    #[n(0)]
    pub version: u64,
    /// The number of attempts in a row, including this one.
    #[n(1)]
    pub number: u32,
    /// The time at which it started.
    #[n(2)]
    pub at: Wall,
    /// The node that made it.
    #[n(3)]
    pub node: NodeId,
    /// The time before which no node tries again.
    #[n(4)]
    pub retry_at: Wall,
    /// Whether its outcome is still unknown.
    #[n(5)]
    pub is_running: bool,
    /// Why it failed or, while it runs, why the previous one did.
    #[n(6)]
    pub error: Option<String>,
}

/// The reason why a certificate's settings or progress are invalid. No state was changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum InvalidCertificate {
    #[error("a certificate needs 1 to {HOSTS_MAX} hosts: select them with --host")]
    HostCount,
    #[error("{0:?} is not a host: write it in ASCII without a scheme, port or path, or as `*.` and a domain")]
    Host(String),
    #[error(
        "{0} cannot be ordered, because an HTTP challenge proves only DNS names without a wildcard: list each \
         host, or obtain the certificate yourself and run `orbweave cert add`"
    )]
    CannotBeOrdered(String),
    #[error("the directory must be an https:// URL of a server outside the mesh, without a login")]
    Directory,
    #[error("{0} is too long or has characters that are not allowed")]
    Text(&'static str),
    #[error("the certificate has no source that this node knows: upgrade the node")]
    Source,
    #[error("the signed progress of an order belongs to another certificate")]
    ForeignProgress,
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Wire(#[from] WireError),
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct SettingsField {
    #[n(13)]
    settings: CertificateSettings,
}

/// The body of a record of [`PROGRESS_KIND`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ProgressBody {
    /// The author's zone.
    #[n(0)]
    pub zone: String,
    /// The author's certificate of membership.
    #[n(1)]
    pub membership: ByteVec,
    /// A record of the same kind and key, whose body is the [`Progress`] and whose author is
    /// [`AcmeSettings::signer`].
    #[n(2)]
    pub signed: ByteVec,
}

/// A record of [`PROGRESS_KIND`] whose inner signature is verified.
pub(crate) struct OpenedProgress {
    pub zone: String,
    pub membership: ByteVec,
    signer: PublicKey,
    progress: Progress,
}

impl CertificateSettings {
    /// Adds the settings to the body of a secret's record.
    pub fn add_to(self, body: &[u8]) -> Vec<u8> {
        concat_cbor_maps(body, &wire::encode(&SettingsField { settings: self }))
    }

    /// Returns the settings in the body of a secret's record, if it is a certificate's.
    pub fn of(body: &[u8]) -> Option<Self> {
        let field = wire::decode_open::<SettingsField>("a certificate", body, limit::RECORD_BYTES_MAX);
        field.ok().map(|field| field.settings)
    }

    /// Checks the settings by themselves.
    pub fn validate(&self) -> Result<(), InvalidCertificate> {
        if !(1..=HOSTS_MAX).contains(&self.hosts.len()) {
            return Err(InvalidCertificate::HostCount);
        }
        if let Some(host) = self.hosts.iter().find(|host| !is_host(host)) {
            return Err(InvalidCertificate::Host(host.chars().take(HOST_BYTES_MAX).collect()));
        }
        match (&self.acme, self.validity) {
            (None, Some(_)) => Ok(()),
            (Some(acme), None) => {
                let is_address = |host: &str| host.parse::<std::net::Ipv4Addr>().is_ok();
                match self.hosts.iter().find(|host| host.starts_with('*') || is_address(host)) {
                    Some(host) => Err(InvalidCertificate::CannotBeOrdered(host.clone())),
                    None => acme.validate(),
                }
            }
            _ => Err(InvalidCertificate::Source),
        }
    }
}

impl AcmeSettings {
    fn validate(&self) -> Result<(), InvalidCertificate> {
        let is_word = |text: &str| text.len() <= TEXT_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic());
        let server =
            self.directory.strip_prefix("https://").and_then(|rest| rest.split(['/', '?', '#']).next());
        let server = server.unwrap_or_default().to_ascii_lowercase();
        // A request to a `.mesh` host would reach the internal routes of other namespaces.
        let host = server.split(':').next().unwrap_or_default().trim_end_matches('.');
        if host.is_empty() || host.ends_with(".mesh") || server.contains('@') || !is_word(&self.directory) {
            return Err(InvalidCertificate::Directory);
        }
        let is_base64 = |b: u8| b.is_ascii_alphanumeric() || b"-_".contains(&b);
        let checks = [
            ("the email address", self.email.as_deref().is_none_or(is_word)),
            ("the ID of the external account", self.external_account.as_deref().is_none_or(is_word)),
            ("the file of root certificates", self.roots.as_ref().is_none_or(|of| of.len() <= PEM_BYTES_MAX)),
            ("the account's thumbprint", is_word(&self.thumbprint) && self.thumbprint.bytes().all(is_base64)),
        ];
        checks
            .into_iter()
            .find(|(_, is_valid)| !is_valid)
            .map_or(Ok(()), |(what, _)| Err(InvalidCertificate::Text(what)))
    }
}

impl Period {
    /// Returns the length of the period.
    pub fn length(self) -> Duration {
        Duration::from_millis(self.ends.0.saturating_sub(self.begins.0))
    }
}

impl Progress {
    /// Signs the progress with a certificate's own key, for [`ProgressBody::signed`].
    pub fn sign(&self, signer: &SecretKey, mesh: MeshId, secret: &str) -> ByteVec {
        Record::sign(signer, mesh, PROGRESS_KIND, secret, Hlc::default(), wire::encode(self)).into()
    }
}

impl OpenedProgress {
    pub fn of(
        record: &Record,
        mesh: MeshId,
        opener: &dyn Opener,
    ) -> Result<std::sync::Arc<Self>, InvalidCertificate> {
        const WHAT: &str = "the progress of an order";
        record.read(|body| {
            let ProgressBody { zone, membership, signed } =
                wire::decode_open(WHAT, body, limit::RECORD_BYTES_MAX)?;
            let signed = Record::open(&signed, mesh, opener)?;
            if (signed.id().kind, &signed.id().key) != (PROGRESS_KIND, &record.id().key) {
                return Err(InvalidCertificate::ForeignProgress);
            }
            let progress: Progress = wire::decode_open(WHAT, signed.body(), limit::RECORD_BYTES_MAX)?;
            let error = progress.attempt.as_ref().and_then(|attempt| attempt.error.as_deref());
            if error.is_some_and(|error| error != printable(error))
                || progress.issued.as_ref().is_some_and(|issued| issued.chain.len() > PEM_BYTES_MAX)
            {
                return Err(InvalidCertificate::Text(WHAT));
            }
            Ok(Self { zone, membership, signer: signed.id().author, progress })
        })
    }
}

/// Returns the action, subject and details of a change of a certificate, for the audit log.
pub(crate) fn describe_change(
    record: &Record,
    before: Option<&Record>,
) -> Option<(&'static str, String, String)> {
    let (secret, withheld) = super::Secret::decode_including_withheld(record.body()).ok()?;
    let name = record.id().key.strip_suffix(SECRET_SUFFIX).filter(|_| withheld.is_none())?.to_owned();
    let earlier = before.and_then(|before| CertificateSettings::of(before.body()));
    if secret.hash.is_none() {
        return earlier.map(|_| ("cert rm", name, String::new()));
    }
    let CertificateSettings { hosts, acme, .. } = CertificateSettings::of(record.body())?;
    let (hosts, earlier) = (hosts.join(", "), earlier.and_then(|earlier| earlier.acme));
    let Some(acme) = acme else { return Some(("cert add", name, printable(&hosts))) };
    let is_renewal = earlier.is_some_and(|earlier| earlier.early_renewals < acme.early_renewals);
    let details = printable(&format!("{hosts} from {}", acme.directory));
    Some((if is_renewal { "cert renew" } else { "cert order" }, name, details))
}

fn is_host(host: &str) -> bool {
    let mut labels = host.strip_prefix("*.").unwrap_or(host).split('.');
    host.len() <= HOST_BYTES_MAX && labels.all(|label| label.parse::<WorkloadName>().is_ok())
}

/// Shortens a CA's text, and replaces its control characters.
fn printable(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ")
}
