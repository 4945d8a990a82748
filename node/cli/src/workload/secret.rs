//! `secret`: manages confidential values. A node receives a secret only if the node is eligible to run a
//! workload whose manifest names that secret.

pub(super) mod changes;

use crate::args::{SecretCommand, SecretRemoveArgs, SecretSetArgs};
use crate::client::{get_json_if_supported, isolated_namespace_of};
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing;
use changes::{NextChange, fetch_changes};
use http::StatusCode;
use orbweave_api::certificate::CertificateView;
use orbweave_api::finding::Finding;
use orbweave_api::secret::{SecretChangeView, SecretCopies, SecretView, SetSecret};
use orbweave_api::types::{NodeView, Status};
use orbweave_api::{Client, ClientError};
use orbweave_core::secrets::certificates::SECRET_SUFFIX;
use orbweave_core::secrets::{SALT_BYTES, Secret, VALUE_BYTES_MAX};
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_input::manifest::model::Uses;
use orbweave_input::manifest::{self, NO_SECRET_NAME};
use orbweave_input::words;
use orbweave_model::isolation::{DEFAULT, full_name};
use orbweave_model::uses::{SITE_LABEL, is_plain_name};
use orbweave_model::{Hash, Label, PublicKey, Selector, WorkloadName, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use serde::Serialize;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECRETS_API_PATH: &str = "/v1/secrets";
/// Maximum time that `secret set` waits for the new value to be copied to other nodes.
const SECRET_REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
const SECRET_REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A row of `secret ls`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SecretRow {
    #[serde(flatten)]
    secret: SecretView,
    copies: Option<u32>,
    copies_wanted: Option<u32>,
    nodes: Vec<String>,
    /// The key whose revocation causes this secret to be withheld from workloads, if any.
    revoked: Option<PublicKey>,
    #[serde(skip_serializing_if = "Selector::is_empty")]
    requires: Selector,
    /// The concurrent changes that this version has overridden.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost_changes: Vec<SecretChangeView>,
}

/// Runs a `secret` subcommand.
pub async fn run(client: &Client, dir: &StateDir, command: SecretCommand) -> Result<(), Failure> {
    match command {
        // A full name may belong to another namespace than the selected one.
        SecretCommand::Set(args) => set_secret(&client.in_namespace(None), dir, args).await,
        SecretCommand::Ls(output) => list_secrets(client, output.format).await,
        SecretCommand::Rm(args) => remove_secret(client, dir, args).await,
    }
}

/// Fails if a manifest names a secret that is not set.
pub async fn check(client: &Client, user: &WorkloadName, uses: &Uses) -> Result<(), Failure> {
    for (name, used) in &uses.secrets {
        if used.is_per_site == Some(true) {
            output::note(&format!("each site needs its own secret: `orbweave secret set {name}-at-ZONE`"));
            continue;
        }
        check_field(client, user, "uses.secrets", name).await?;
    }
    Ok(())
}

/// Fails if the secret that one field of a manifest names is not set.
pub async fn check_field(
    client: &Client,
    user: &WorkloadName,
    field: &str,
    name: &str,
) -> Result<(), Failure> {
    let own = isolated_namespace_of(client, user.as_str()).await?;
    let name = &full_name(own.unwrap_or(DEFAULT), name);
    if let Some(certificate) = name.strip_suffix(SECRET_SUFFIX) {
        let all: Option<Vec<CertificateView>> = get_json_if_supported(client, "/v1/certificates").await?;
        if all.iter().flatten().any(|view| view.name == certificate) {
            return Err(Failure::new(format!(
                "the secret {name} holds the keys of a certificate, which no workload can read"
            ))
            .fix(format!("remove it from `{field}`; the ingress serves the certificate")));
        }
    }
    // The secrets of other namespaces are not listed.
    if isolated_namespace_of(client, name).await? == own && !is_secret_set(client, name).await? {
        return Err(Failure::new(format!(
            "the secret {name} is not set, but the manifest lists it in `{field}`"
        ))
        .fix(format!("run `orbweave secret set {name}`, which prompts for the value")));
    }
    Ok(())
}

/// Returns whether a secret with this name has a value.
pub async fn is_secret_set(client: &Client, name: &str) -> Result<bool, Failure> {
    Ok(find_secret(client, name).await?.is_some_and(|secret| !secret.deleted))
}

async fn set_secret(client: &Client, dir: &StateDir, args: SecretSetArgs) -> Result<(), Failure> {
    let name = &args.name;
    if !is_plain_name(name) {
        return Err(Failure::new(NO_SECRET_NAME));
    }
    if !args.value.is_empty() {
        return Err(Failure::new(
            "a secret's value is not accepted on the command line, where it stays in the shell's history \
             and is visible to other users",
        )
        .fix(format!(
            "run `orbweave secret set {name}` without the value: the command prompts for the value, or \
             reads it from a pipe or --file"
        )));
    }
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let before = find_secret(client, name).await?;
    let next = NextChange::fetch(client, name, before.as_ref()).await?;
    let requires = match (args.requires.clone(), &before) {
        (None, Some(_)) => fetch_secret_copy_counts(client)
            .await?
            .into_iter()
            .find(|of| of.name == *name)
            .map(|of| of.requires),
        (given, _) => given,
    };
    let requires = requires.unwrap_or_default();
    check_receiving_node(client, &requires).await?;
    let from = args.file.as_ref().map_or("the value".into(), |path| path.to_string_lossy());
    let bytes = read_secret_value(name, args.file.as_deref())
        .map_err(|e| Failure::new(format!("cannot read {from}: {e}")))?;
    let salt: [u8; SALT_BYTES] = random_bytes().map_err(Failure::new)?;
    let salted = [&salt, decode_secret_value(&bytes)?.as_bytes()].concat();
    let record = sign_secret_record(
        client,
        &operator,
        name,
        (before.as_ref(), &next),
        Some((Hash::of(&salted), requires)),
    )
    .await?;
    client.post_bytes(SECRETS_API_PATH, wire::encode(&SetSecret { record, salted }).into()).await?;
    let users = before.as_ref().map(format_dependent_workloads).filter(|users| !users.is_empty());
    let users = users.map(|users| format!("; it reaches {users} without a restart")).unwrap_or_default();
    let copies = wait_for_copies(client, name).await;
    let copies_text =
        copies.as_ref().map(|c| format!("; {} on {}", format_copy_count(c.copies), c.nodes.join(", ")));
    let (version, copies_text) = (next.version, copies_text.unwrap_or_default());
    output::print(&format!("Set the secret {name}, version {version}{copies_text}{users}\n"))?;
    match copies {
        Some(copies) if copies.copies < copies.wanted => output::warn(&format!(
            "only {} of {} copies exist so far; the mesh keeps trying: see `orbweave secret ls`",
            copies.copies, copies.wanted
        )),
        Some(copies) if copies.copies == 1 => output::note(
            "The secret is lost if this node is lost, because no other node has a copy yet. The mesh makes \
             up to 3 copies when nodes join",
        ),
        _ => {}
    }
    Ok(())
}

/// The node that receives a value keeps it, so it must meet the conditions too.
pub(super) async fn check_receiving_node(client: &Client, requires: &Selector) -> Result<(), Failure> {
    if requires.is_empty() {
        return Ok(());
    }
    // An earlier version lacks this route, and would ignore the conditions.
    client.get_bytes("/v1/access").await?;
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let is_allowed = |node: &NodeView| {
        // The listing omits the label of the site.
        let labels = node.labels.iter().chain([(SITE_LABEL, node.zone.as_str())]);
        requires.matches(&labels.map(|(key, value)| Label { key: key.into(), value: value.into() }).collect())
    };
    let Some(node) = nodes.iter().find(|node| node.this && !is_allowed(node)) else {
        return Ok(());
    };
    Err(Failure::new(format!(
        "the node {} may not receive this secret, which requires {requires}",
        node.name
    ))
    .fix("run the command on a node with these labels, or select one with a context and --via NODE"))
}

fn format_copy_count(copies: u32) -> String {
    if copies == 1 { "1 copy".to_owned() } else { format!("{copies} copies") }
}

/// Fetches the replication status of every secret. Returns an empty list if the node runs an earlier release
/// that does not report it.
async fn fetch_secret_copy_counts(client: &Client) -> Result<Vec<SecretCopies>, Failure> {
    match client.get("/v1/secrets/copies").await {
        Err(ClientError::Refused(error)) if error.status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        copies => Ok(copies?),
    }
}

/// Waits until a new value has been copied to other nodes, or the timeout expires. Returns `None` if the node
/// does not report copies.
pub(super) async fn wait_for_copies(client: &Client, name: &str) -> Option<SecretCopies> {
    let deadline = Instant::now() + SECRET_REPLICATION_TIMEOUT;
    loop {
        let found =
            fetch_secret_copy_counts(client).await.ok()?.into_iter().find(|copies| copies.name == name)?;
        if found.copies >= found.wanted || Instant::now() >= deadline {
            return Some(found);
        }
        sleep(SECRET_REPLICATION_POLL_INTERVAL).await;
    }
}

async fn remove_secret(client: &Client, dir: &StateDir, args: SecretRemoveArgs) -> Result<(), Failure> {
    let name = &args.name;
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let has_value = fetch_secret_copy_counts(client).await?.iter().any(|copies| copies.name == *name);
    let existing = find_secret(client, name).await?;
    let next = NextChange::fetch(client, name, existing.as_ref()).await?;
    let Some(existing) = existing.filter(|existing| !existing.deleted || has_value || next.ends_conflict)
    else {
        return Err(Failure::new(format!("no secret is called {name}")).fix("see `orbweave secret ls`"));
    };
    if !existing.used_by.is_empty() && !args.force {
        return Err(Failure::new(format!(
            "the secret {name} is used by {}",
            format_dependent_workloads(&existing)
        ))
        .fix(
            "first remove the secret from the manifest and deploy, or add --force; to change only its value, use \
             `orbweave secret set`",
        ));
    }
    let record = sign_secret_record(client, &operator, name, (Some(&existing), &next), None).await?;
    client.post_bytes("/v1/records", record.into()).await?;
    output::print(&format!("Deleted the secret {name}\n"))
}

async fn list_secrets(client: &Client, format: Format) -> Result<(), Failure> {
    let (existing, copies) =
        (client.get::<Vec<SecretView>>(SECRETS_API_PATH).await?, fetch_secret_copy_counts(client).await?);
    let (mut secrets, changes) = (Vec::new(), fetch_changes(client).await?.unwrap_or_default());
    for secret in existing {
        let (name, copies) = (&secret.name, copies.iter().find(|copies| copies.name == secret.name));
        let revoked = copies.and_then(|copies| copies.revoked);
        let lost_changes =
            changes.iter().find(|of| of.name == *name).map(|of| of.lost.clone()).unwrap_or_default();
        let is_deleted = secret.deleted && revoked.is_none();
        if !lost_changes.is_empty() {
            let (version, changed_ms, set_on) = (secret.version, secret.changed_ms, secret.set_on.clone());
            let current = SecretChangeView { version, deleted: is_deleted, changed_ms, set_on };
            let Finding { what, fix, .. } = current.conflict_finding(name, &lost_changes);
            output::warn(&output::sanitise_for_terminal(&format!("{what}; {}", fix.unwrap_or_default())));
        }
        if let Some(key) = revoked {
            output::warn(&format!(
                "workloads do not get the secret {name} because the key {} was revoked: `orbweave secret set {name}` \
                 replaces it, and `orbweave revoke {key} --resign` restores it",
                key.short()
            ));
        } else if secret.deleted {
            if !secret.used_by.is_empty() {
                output::warn(&format!(
                    "the secret {name} is deleted, but is still referenced by {}",
                    format_dependent_workloads(&secret)
                ));
            }
            if lost_changes.is_empty() {
                continue;
            }
        }
        secrets.push(SecretRow {
            copies: copies.map(|copies| copies.copies),
            copies_wanted: copies.map(|copies| copies.wanted),
            nodes: copies.map(|copies| copies.nodes.clone()).unwrap_or_default(),
            revoked,
            requires: copies.map(|copies| copies.requires.clone()).unwrap_or_default(),
            lost_changes,
            secret: SecretView { deleted: is_deleted, ..secret },
        });
    }
    let row = |listed: &SecretRow| {
        let secret = &listed.secret;
        let copies = match listed.copies.zip(listed.copies_wanted) {
            Some((copies, wanted)) if copies < wanted => {
                cell(format!("{copies} of {wanted}"), Some(TextColour::Yellow))
            }
            Some((0, 0)) | None => cell("-", None),
            Some((copies, _)) => cell(copies.to_string(), None),
        };
        let here = match (listed.revoked, secret.here) {
            (Some(_), _) => "withheld",
            (None, _) if secret.deleted => "deleted",
            (None, true) => "yes",
            (None, false) => "no",
        };
        vec![
            cell(&secret.name, None),
            cell(secret.version.to_string(), None),
            cell(words::age(output::now_ms().saturating_sub(secret.changed_ms)), None),
            cell(&secret.set_on, None),
            cell(here, None),
            copies,
            cell(format_dependent_workloads(secret), None),
        ]
    };
    match format {
        Format::Json => output::print_json(&secrets),
        Format::Text if secrets.is_empty() => {
            output::note("There are no secrets: create one with `orbweave secret set NAME`");
            Ok(())
        }
        Format::Text => {
            let header = ["NAME", "VERSION", "AGE", "SET ON", "ON THIS NODE", "COPIES", "USED BY"];
            output::print(&format_table(&header, secrets.iter().map(row).collect()))
        }
    }
}

pub(super) async fn find_secret(client: &Client, name: &str) -> Result<Option<SecretView>, Failure> {
    Ok(client.get::<Vec<SecretView>>(SECRETS_API_PATH).await?.into_iter().find(|secret| secret.name == name))
}

async fn sign_secret_record(
    client: &Client,
    operator: &SecretKey,
    name: &str,
    (before, next): (Option<&SecretView>, &NextChange),
    value: Option<(Hash, Selector)>,
) -> Result<Vec<u8>, Failure> {
    let status: Status = client.get("/v1/status").await?;
    let zone = status.settings.map(|settings| settings.zone).unwrap_or_default();
    let (hash, requires) = value.unzip();
    let body = Secret { version: next.version, hash, origin: status.node, zone }.encode();
    let body = next.add_to(Secret::restrict_holders(body, requires.unwrap_or_default()))?;
    let hlc = crate::client::timestamps::after(client, before.map(|secret| secret.changed_ms)).await?;
    Ok(Record::sign(operator, status.mesh, RecordKind::SECRET, name, hlc, body))
}

fn format_dependent_workloads(secret: &SecretView) -> String {
    secret.used_by.iter().map(WorkloadName::as_str).collect::<Vec<_>>().join(", ")
}

fn read_secret_value(name: &str, file: Option<&Path>) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = match file.filter(|path| *path != "-") {
        Some(path) => Box::new(std::fs::File::open(path)?),
        None if io::stdin().is_terminal() => return prompt_for_value(name),
        None => Box::new(io::stdin()),
    };
    let mut bytes = Vec::new();
    source.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads one line from the terminal without echoing it.
fn prompt_for_value(name: &str) -> io::Result<Vec<u8>> {
    let prompt = format!("Value of {name} (one line; for several lines use --file): ");
    orbweave_platform::read_hidden_line(&prompt).map(String::into_bytes)
}

/// Decodes a secret's value from any Unicode encoding. If the value is a single line, removes the line ending
/// that `echo` and editors add.
fn decode_secret_value(bytes: &[u8]) -> Result<String, Failure> {
    let too_long = || {
        Failure::new(format!(
            "a secret's value cannot be larger than {}",
            words::bytes(VALUE_BYTES_MAX as u64)
        ))
    };
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(too_long());
    }
    let text = match str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) {
        Some(text) => text.trim_start_matches('\u{feff}').to_owned(),
        // Discard the decoder's error, which would quote the value.
        None => manifest::decode(bytes).map_err(|_| {
            Failure::new("the secret's value is not UTF-8 or UTF-16 text").fix(
                "save the secret's value as UTF-8, or encode it: `base64 -w0 FILE | orbweave secret set \
                     NAME`",
            )
        })?,
    };
    match text.trim_end_matches(['\r', '\n']) {
        _ if text.len() > VALUE_BYTES_MAX => Err(too_long()),
        "" => Err(Failure::new("the value is empty")
            .fix("pass the secret's value on standard input, or with --file")),
        line if !line.contains('\n') => Ok(line.to_owned()),
        _ => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_as_shells_and_editors_write_it() {
        for saved in [&b" ab"[..], b" ab\n", b"\xef\xbb\xbf ab\r\n", b"\xff\xfe \0a\0b\0\r\0\n\0"] {
            assert_eq!(decode_secret_value(saved).unwrap(), " ab");
        }
        assert_eq!(decode_secret_value(b"a\r\nb\n").unwrap(), "a\r\nb\n");
        for (bytes, why) in
            [(&b"\n"[..], "empty"), (b"battery\xe9", "base64"), (&[b'a'; 40_000], "larger than")]
        {
            let error = decode_secret_value(bytes).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("battery"), "{error}");
        }
    }
}
