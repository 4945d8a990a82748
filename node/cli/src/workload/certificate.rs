//! `cert`: manages the TLS certificates of the mesh. Each is a secret that no workload can read.

use super::secret::changes::NextChange;
use super::secret::{check_receiving_node, find_secret, wait_for_copies};
use crate::args::certificate::{AddArgs, CertificateCommand, ChangeArgs, HolderArgs, OrderArgs, RenewArgs};
use crate::client::get_json_if_supported;
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use orbweave_api::Client;
use orbweave_api::certificate::{CertificateCondition as Condition, CertificateView, LocalCertificateUse};
use orbweave_api::finding::format_names;
use orbweave_api::secret::SetSecret;
use orbweave_api::types::Status;
use orbweave_core::secrets::certificates::{
    AcmeSettings, CertificateSettings, KeyOrigin, ORDER_TIMEOUT, PEM_BYTES_MAX, SECRET_SUFFIX,
};
use orbweave_core::secrets::{SALT_BYTES, Secret, VALUE_BYTES_MAX};
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_host::certificates::CertificateKeys;
use orbweave_ingress::certificate::CertificateFiles;
use orbweave_model::uses::is_plain_name;
use orbweave_model::{Hash, Hlc, PublicKey, Selector, Wall, WorkloadName, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Covers an order, and the turns of a few nodes that do not start it.
const WAIT_TIMEOUT: Duration = ORDER_TIMEOUT.saturating_mul(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A change of one certificate, and its state before.
struct Change<'a> {
    client: &'a Client,
    name: WorkloadName,
    secret_name: String,
    operator: SecretKey,
    status: Status,
    /// The secret, even if it is deleted.
    timestamp: Hlc,
    next: NextChange,
    existing: Option<Existing>,
}

struct Existing {
    view: CertificateView,
    secret: Secret,
    settings: CertificateSettings,
}

/// Runs a `cert` subcommand.
pub async fn run(client: &Client, dir: &StateDir, command: CertificateCommand) -> Result<(), Failure> {
    // A full name may belong to another namespace than the selected one.
    let anywhere = &client.in_namespace(None);
    match command {
        CertificateCommand::Order(args) => {
            order(Change::start(anywhere, dir, &args.change).await?, args).await
        }
        CertificateCommand::Add(args) => add(Change::start(anywhere, dir, &args.change).await?, args).await,
        CertificateCommand::Renew(args) => {
            renew(Change::start(anywhere, dir, &args.change).await?, args).await
        }
        CertificateCommand::Rm(args) => remove(Change::start(anywhere, dir, &args).await?).await,
        CertificateCommand::Ls(output) => list(client, output.format).await,
    }
}

async fn order(change: Change<'_>, args: OrderArgs) -> Result<(), Failure> {
    let roots = args.ca_root.as_deref().map(read_roots).transpose()?;
    let binding_key = args.eab_key_file.as_deref().map(read_binding_key).transpose()?;
    let now = output::now_ms();
    let usable = change.existing.as_ref().filter(|existing| existing.secret.hash.is_some());
    let is_in_use = usable.is_some_and(|existing| existing.view.expires_ms.is_some_and(|end| end > now));
    // The keys stay, unless the key of a binding must be added to them.
    let kept = usable
        .and_then(|existing| existing.settings.acme.as_ref())
        .filter(|before| args.eab_id.is_none() || (is_in_use && before.external_account == args.eab_id));
    let (keys, thumbprint, signer) = match kept {
        Some(before) => (None, before.thumbprint.clone(), before.signer),
        None if is_in_use => {
            let name = &change.name;
            return Err(Failure::new(format!(
                "{name} is in use, and this order needs new keys, so nothing would be served until it succeeds"
            ))
            .fix(format!("order it under another name, and then run `orbweave cert rm {name}`")));
        }
        None => {
            let keys = CertificateKeys::generate(binding_key.as_deref()).map_err(Failure::new)?;
            let (thumbprint, signer) = (keys.thumbprint().map_err(Failure::new)?, keys.signer().public());
            (Some(keys), thumbprint, signer)
        }
    };
    let acme = AcmeSettings {
        directory: args.directory,
        roots,
        email: args.email,
        external_account: args.eab_id.or(kept.and_then(|before| before.external_account.clone())),
        agrees_to_terms: args.agree_tos,
        thumbprint,
        signer,
        early_renewals: kept.map_or(0, |before| before.early_renewals),
    };
    let key = Some(change.key_origin(signer));
    let settings =
        CertificateSettings { hosts: normalise(args.hosts), validity: None, acme: Some(acme), key };
    change.submit(settings, change.requires(args.holders), keys).await?;
    change.finish(!args.no_wait).await
}

async fn add(change: Change<'_>, args: AddArgs) -> Result<(), Failure> {
    let files =
        CertificateFiles { key: args.tls_key.unwrap_or(args.tls_cert.clone()), certificate: args.tls_cert };
    let (certificate, chain, key) = files.read_with_pem().map_err(Failure::new)?;
    let (path, validity, now) =
        (files.certificate.display(), CertificateKeys::validity(&certificate), output::now_ms());
    if !(validity.begins.0..validity.ends.0).contains(&now) {
        let what = format!("{path} is valid only from {} to {} UTC", validity.begins, validity.ends);
        return Err(Failure::new(what).fix("add a current certificate, or check this machine's clock"));
    }
    let hosts = normalise(if args.hosts.is_empty() { certificate.dns_names() } else { args.hosts });
    if hosts.is_empty() {
        return Err(Failure::new(format!("{path} has no DNS name in its subjectAltName"))
            .fix("have it issued with the service's names, or start the node with --tls-cert"));
    }
    if let Some(host) = hosts.iter().find(|host| !certificate.covers(host)) {
        return Err(Failure::new(format!("{path} is not valid for {host}"))
            .fix(format!("select among its names: {}", format_names(&certificate.dns_names()))));
    }
    let keys = CertificateKeys::supplied(chain, key);
    let key = Some(change.key_origin(keys.signer().public()));
    let settings = CertificateSettings { hosts, validity: Some(validity), acme: None, key };
    change.submit(settings, change.requires(args.holders), Some(keys)).await?;
    change.finish(true).await
}

async fn renew(change: Change<'_>, args: RenewArgs) -> Result<(), Failure> {
    let (name, Existing { view, secret, settings }) = (&change.name, change.existing()?);
    let mut settings = settings.clone();
    let Some(acme) = settings.acme.as_mut().filter(|_| secret.hash.is_some()) else {
        return Err(Failure::new(format!(
            "the mesh does not renew {name}, which was added by hand or is withheld"
        ))
        .fix(format!("replace it with `orbweave cert add {name}` or `orbweave cert order {name}`")));
    };
    acme.early_renewals = acme.early_renewals.saturating_add(1);
    change.submit(settings, view.requires.clone(), None).await?;
    change.finish(!args.no_wait).await
}

async fn remove(change: Change<'_>) -> Result<(), Failure> {
    let version = change.next.version;
    let deleted = Secret { version, hash: None, ..change.existing()?.secret.clone() };
    change.client.post_bytes("/v1/records", change.sign(deleted.encode())?.into()).await?;
    output::print(&format!("Removed the certificate {}\n", change.name))
}

impl<'a> Change<'a> {
    async fn start(client: &'a Client, dir: &StateDir, args: &ChangeArgs) -> Result<Self, Failure> {
        let (name, secret_name) = (args.name.clone(), format!("{}{SECRET_SUFFIX}", args.name));
        if !is_plain_name(&secret_name) {
            return Err(
                Failure::new(format!("the name {name} is too long for a certificate")).fix("shorten it")
            );
        }
        let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
        let decode = |view: CertificateView| {
            let body = BASE64.decode(view.record.as_bytes()).ok()?;
            Some(Existing {
                secret: Secret::decode(&body).ok()?,
                settings: CertificateSettings::of(&body)?,
                view,
            })
        };
        let secret = find_secret(client, &secret_name).await?;
        let next = NextChange::fetch(client, &secret_name, secret.as_ref()).await?;
        let existing = find(client, &name).await?.and_then(decode);
        Ok(Self {
            client,
            name,
            secret_name,
            operator,
            status: client.get("/v1/status").await?,
            timestamp: crate::client::timestamps::after(
                client,
                secret.as_ref().map(|secret| secret.changed_ms),
            )
            .await?,
            next,
            existing,
        })
    }

    fn existing(&self) -> Result<&Existing, Failure> {
        let unknown =
            || Failure::new(format!("no certificate is called {}", self.name)).fix("see `orbweave cert ls`");
        self.existing.as_ref().ok_or_else(unknown)
    }

    fn requires(&self, args: HolderArgs) -> Selector {
        args.requires
            .or(self.existing.as_ref().map(|existing| existing.view.requires.clone()))
            .unwrap_or_default()
    }

    /// Returns the origin of the private key `id`, which is now unless the certificate already has that key.
    fn key_origin(&self, id: PublicKey) -> KeyOrigin {
        let before = self.existing.as_ref().and_then(|existing| existing.settings.key);
        before.filter(|before| before.id == id).unwrap_or(KeyOrigin { id, added_at: Wall(output::now_ms()) })
    }

    /// Submits the next version. Without `keys`, it has those of the existing one.
    async fn submit(
        &self,
        settings: CertificateSettings,
        requires: Selector,
        keys: Option<CertificateKeys>,
    ) -> Result<(), Failure> {
        settings.validate().map_err(Failure::new)?;
        let version = self.next.version;
        let sign = |secret: Secret| {
            self.sign(settings.add_to(&Secret::restrict_holders(secret.encode(), requires.clone())))
        };
        let zone = self.status.settings.as_ref().map(|settings| settings.zone.clone()).unwrap_or_default();
        let Some(value) = keys.map(|keys| keys.encode()) else {
            let Existing { secret, view, .. } = self.existing()?;
            // A node of the zone that renews the certificate must keep its keys.
            if view.requires != requires {
                if secret.zone != zone {
                    let what =
                        format!("the certificate {} is renewed by the zone {}", self.name, secret.zone);
                    return Err(Failure::new(what).fix(
                        "change --requires on a node of that zone, or order the hosts under another name",
                    ));
                }
                check_receiving_node(self.client, &requires).await?;
            }
            let record = sign(Secret { version, ..secret.clone() })?;
            return Ok(self.client.post_bytes("/v1/records", record.into()).await.map(drop)?);
        };
        if value.len() > VALUE_BYTES_MAX {
            let limit = output::bytes(VALUE_BYTES_MAX as u64);
            return Err(Failure::new(format!("the chain and its key are larger than {limit}"))
                .fix("keep only the certificate and its intermediate certificates in the file"));
        }
        check_receiving_node(self.client, &requires).await?;
        let salted = [&random_bytes::<SALT_BYTES>().map_err(Failure::new)?, value.as_bytes()].concat();
        let record = sign(Secret { version, hash: Some(Hash::of(&salted)), origin: self.status.node, zone })?;
        self.client.post_bytes("/v1/secrets", wire::encode(&SetSecret { record, salted }).into()).await?;
        if let Some(copies) =
            wait_for_copies(self.client, &self.secret_name).await.filter(|of| of.copies < of.wanted)
        {
            output::warn(&format!(
                "only {} of {} copies of the keys exist so far: see `orbweave secret ls`",
                copies.copies, copies.wanted
            ));
        }
        Ok(())
    }

    fn sign(&self, body: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let timestamp = self.timestamp;
        let body = self.next.add_to(body)?;
        Ok(Record::sign(
            &self.operator,
            self.status.mesh,
            RecordKind::SECRET,
            &self.secret_name,
            timestamp,
            body,
        ))
    }

    /// Waits until the certificate is issued, and served if this node is meant to.
    async fn finish(&self, waits: bool) -> Result<(), Failure> {
        let (name, deadline) = (&self.name, Instant::now() + WAIT_TIMEOUT);
        if !waits {
            return output::print(&format!(
                "Requested the certificate {name}; `orbweave cert ls` shows the outcome\n"
            ));
        }
        let view = loop {
            let view = find(self.client, name).await?;
            let view =
                view.ok_or_else(|| Failure::new(format!("the certificate {name} was removed meanwhile")))?;
            let is_settled = view.here != LocalCertificateUse::Waiting;
            let is_unserved = view.problems.iter().any(|problem| problem.code == "tls-unserved");
            match view.state {
                Condition::Valid | Condition::Expiring if is_settled => break view,
                Condition::Ordering if Instant::now() < deadline => {}
                Condition::Valid | Condition::Expiring if !is_unserved && Instant::now() < deadline => {}
                _ => return Err(failure(view)),
            }
            sleep(POLL_INTERVAL).await;
        };
        view.problems.iter().for_each(|problem| output::warn(&problem.what));
        let (hosts, end) = (format_names(&view.hosts), output::moment(view.expires_ms.unwrap_or_default()));
        let renewal =
            view.next_order_ms.map(|at| format!("; the mesh renews it on {} UTC", output::moment(at)));
        let renewal = renewal.unwrap_or_default();
        output::print(&format!("The certificate {name} for {hosts} is valid until {end} UTC{renewal}\n"))
    }
}

fn failure(view: CertificateView) -> Failure {
    let Some(problem) = view.problems.into_iter().min_by_key(|problem| problem.code == "tls-expiry") else {
        return Failure::new(format!(
            "the certificate {} is not ready yet; the mesh keeps trying",
            view.name
        ))
        .fix("see `orbweave cert ls` and `orbweave doctor`");
    };
    Failure::new(output::sanitise_for_terminal(&problem.what)).fix(problem.fix.unwrap_or_default())
}

async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let mut all = fetch_all(client).await?;
    all.iter_mut().for_each(|view| view.record.clear());
    if format == Format::Json {
        return output::print_json(&all);
    }
    if all.is_empty() {
        output::note("There are no certificates: get one with `orbweave cert order` or `orbweave cert add`");
        return Ok(());
    }
    let word = |value: serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let time = |ms: Option<u64>| cell(ms.map_or("-".to_owned(), output::moment), None);
    let row = |view: &CertificateView| {
        let ca = view.directory.as_deref().and_then(|url| url.split('/').nth(2));
        vec![
            cell(&view.name, None),
            cell(format_names(&view.hosts), None),
            cell(ca.unwrap_or("-"), None),
            cell(
                word(serde_json::json!(view.state)),
                (!view.problems.is_empty()).then_some(TextColour::Yellow),
            ),
            time(view.expires_ms),
            time(view.next_order_ms),
            cell(word(serde_json::json!(view.here)), None),
        ]
    };
    let header = ["NAME", "HOSTS", "CA", "STATE", "EXPIRES (UTC)", "NEXT ORDER (UTC)", "THIS NODE"];
    output::print(&format_table(&header, all.iter().map(row).collect()))?;
    for problem in all.iter().flat_map(|view| &view.problems) {
        let text = format!("{}; {}", problem.what, problem.fix.as_deref().unwrap_or_default());
        output::warn(&output::sanitise_for_terminal(&text));
    }
    Ok(())
}

async fn fetch_all(client: &Client) -> Result<Vec<CertificateView>, Failure> {
    get_json_if_supported(client, "/v1/certificates").await?.ok_or_else(|| {
        Failure::new("the node runs an earlier release, which has no certificates of the mesh")
            .fix("upgrade and restart it")
    })
}

async fn find(client: &Client, name: &WorkloadName) -> Result<Option<CertificateView>, Failure> {
    Ok(fetch_all(client).await?.into_iter().find(|view| view.name == name.as_str()))
}

fn normalise(hosts: Vec<String>) -> Vec<String> {
    let hosts = hosts.iter().map(|host| host.trim_end_matches('.').to_ascii_lowercase());
    hosts.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

fn read_text(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(PEM_BYTES_MAX as u64 + 1).read_to_string(&mut text));
    read.map(|_| text).map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))
}

/// The roots become part of a record, which all members can read.
fn read_roots(path: &Path) -> Result<String, Failure> {
    let is_roots =
        |text: &String| text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY");
    Some(read_text(path)?).filter(is_roots).ok_or_else(|| {
        Failure::new(format!("{} must contain PEM certificates and no key", path.display()))
            .fix("pass the CA's root certificate to --ca-root")
    })
}

fn read_binding_key(path: &Path) -> Result<Vec<u8>, Failure> {
    let text = read_text(path)?.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64URL_NOPAD.decode(text.as_bytes()).ok().filter(|key| !key.is_empty()).ok_or_else(|| {
        Failure::new(format!("{} contains no key in base64url", path.display()))
            .fix("save the HMAC key exactly as the CA shows it")
    })
}
