//! Gives each change to a secret its lineage, by which nodes recognise concurrent changes.

use crate::client::get_json_if_supported;
use data_encoding::BASE64;
use orbweave_api::Client;
use orbweave_api::secret::{SecretChanges, SecretView};
use orbweave_core::lineage::with_lineage;
use orbweave_core::secrets::changes::first_lineage;
use orbweave_dir::random_bytes;
use orbweave_failure::Failure;

/// The position of a secret's next change in its history.
pub struct NextChange {
    pub version: u64,
    /// Whether the change ends a conflict.
    pub ends_conflict: bool,
    /// `None` if the node runs an earlier release.
    lineage: Option<Vec<u8>>,
}

impl NextChange {
    pub async fn fetch(client: &Client, name: &str, before: Option<&SecretView>) -> Result<Self, Failure> {
        let version = before.map_or(0, |secret| secret.version).saturating_add(1);
        let Some(all) = fetch_changes(client).await? else {
            return Ok(Self { version, ends_conflict: false, lineage: None });
        };
        Ok(match all.into_iter().find(|of| of.name == name) {
            Some(known) => Self {
                version: version.max(known.next_version),
                ends_conflict: !known.lost.is_empty(),
                lineage: Some(BASE64.decode(known.next_lineage.as_bytes()).map_err(|_| invalid_lineage())?),
            },
            None => {
                let branch = u64::from_be_bytes(random_bytes().map_err(Failure::new)?);
                Self { version, ends_conflict: false, lineage: Some(first_lineage(branch)) }
            }
        })
    }

    /// Adds the lineage to the body of the change's record.
    pub fn add_to(&self, body: Vec<u8>) -> Result<Vec<u8>, Failure> {
        match &self.lineage {
            Some(lineage) => with_lineage(&body, lineage).ok_or_else(invalid_lineage),
            None => Ok(body),
        }
    }
}

/// Returns `None` if the node runs an earlier release.
pub async fn fetch_changes(client: &Client) -> Result<Option<Vec<SecretChanges>>, Failure> {
    get_json_if_supported(client, "/v1/secrets/changes").await
}

fn invalid_lineage() -> Failure {
    Failure::new("the node sent an invalid history of the secret, so nothing was changed")
        .fix("run the command on another node")
}
