//! A remote user's credentials, and their text forms.

use data_encoding::BASE32_NOPAD;
use orbweave_failure::Failure;
use orbweave_model::{Hash, MeshId, Namespace, WorkloadName};
use orbweave_trust::SecretKey;
use serde::{Deserialize, Serialize};

const INVITATION_PREFIX: &str = "owi1";
const CREDENTIALS_PREFIX: &str = "owc1";
const CHECKSUM_BYTES: usize = 4;

/// The content of a context, of `ORBWEAVE_CREDENTIALS` or of an invitation.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Credentials {
    pub mesh: MeshId,
    pub user: WorkloadName,
    pub namespace: Option<Namespace>,
    /// The addresses of some nodes, each `HOST:PORT`.
    pub addresses: Vec<String>,
    /// The bytes of the secret key.
    pub secret_key: Hash,
    /// In an invitation, the ID of its grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invitation: Option<Hash>,
}

impl Credentials {
    pub fn key(&self) -> SecretKey {
        SecretKey::from_bytes(self.secret_key.0)
    }

    pub fn to_text(&self) -> String {
        let Self { mesh, user, namespace, addresses, secret_key, invitation } = self;
        let mut bytes =
            orbweave_model::wire::encode(&(mesh, user, namespace, addresses, secret_key, invitation));
        bytes.extend(&Hash::of(&bytes).0[..CHECKSUM_BYTES]);
        let prefix = if invitation.is_some() { INVITATION_PREFIX } else { CREDENTIALS_PREFIX };
        format!("{prefix}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }

    /// Parses either text form. Mail programs may have wrapped it, and editors may have added a byte order mark.
    pub fn from_text(text: &str) -> Result<Self, Failure> {
        let text: String =
            text.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase();
        let Some(encoded) = text.strip_prefix(INVITATION_PREFIX).or(text.strip_prefix(CREDENTIALS_PREFIX))
        else {
            return Err(Failure::new(format!(
                "an invitation starts with {INVITATION_PREFIX} and credentials with {CREDENTIALS_PREFIX}, but this does not"
            ))
            .fix("use the output of `orbweave invite` or `orbweave accept --print`; a ticket is for `orbweave join`"));
        };
        let decode = || {
            let bytes = BASE32_NOPAD.decode(encoded.to_ascii_uppercase().as_bytes()).ok()?;
            let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
            let (mesh, user, namespace, addresses, secret_key, invitation) =
                orbweave_model::wire::decode_open("credentials", body, body.len()).ok()?;
            let decoded = Self { mesh, user, namespace, addresses, secret_key, invitation };
            Hash::of(body).0.starts_with(checksum).then_some(decoded)
        };
        decode()
            .ok_or_else(|| Failure::new("the text is damaged or incomplete").fix("copy it again, in full"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_stable_survives_wrapping_and_detects_damage() {
        let (user, addresses) = ("ci".parse().unwrap(), vec!["mesh.example.com:8081".to_owned()]);
        let (mesh, secret_key, invitation) = (MeshId([1; 32]), Hash([2; 32]), Some(Hash([3; 32])));
        let text = Credentials { mesh, user, namespace: None, addresses, secret_key, invitation }.to_text();
        orbweave_golden::assert_generated("node/cli/src/remote/invitation.txt", &format!("{text}\n"));
        let mailed = format!("\u{feff}{}\r\n> {}", &text[..70], text[70..].to_uppercase());
        assert_eq!(Credentials::from_text(&mailed).unwrap().to_text(), text);
        assert!((0..text.len()).all(|end| Credentials::from_text(&text[..end]).is_err()));
        assert!(Credentials::from_text(&text.replacen("aiba", "aibb", 1)).is_err());
    }
}
