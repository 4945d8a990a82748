//! Loads, signs and verifies the parts of a workload, and finds the workloads that have parts.

use super::releases::read_release;
use crate::client::workloads::fetch_spec;
use crate::output;
use crate::signing::{self, parts::PartList};
use orbweave_api::Client;
use orbweave_api::trust::KeyReport;
use orbweave_api::types::{Status, WorkloadView};
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_input::component::compose::{Part, Role};
use orbweave_input::component::registry::PlainHttp;
use orbweave_input::component::{Component, source};
use orbweave_input::manifest::model::ManifestFile;
use orbweave_model::{Hash, MeshId, PublicKey, Wall, WorkloadName};
use orbweave_trust::{Release, ReleaseError, SecretKey, Strict};
use std::path::Path;

/// The keys that may publish in a mesh. Nodes verify only a composed component's release, so the command that
/// signs it must verify the releases of its inputs.
pub struct Publishers {
    /// The mesh's id.
    pub mesh: MeshId,
    keys: Vec<PublicKey>,
}

/// The location of a part, and the name and version that it must have.
pub struct PartRequest<'a> {
    /// The part's name.
    pub name: &'a WorkloadName,
    /// The part's version.
    pub version: &'a str,
    /// The part's file or image.
    pub component: &'a Path,
    /// The file with the part's release, unless a new one is to be signed.
    pub release: Option<&'a Path>,
}

impl Publishers {
    /// Fetches the keys from the node.
    pub async fn fetch(client: &Client) -> Result<Self, Failure> {
        let status: Status = client.get("/v1/status").await?;
        // The report lists the publishers that remain without the given key, and nobody has this one.
        let report: KeyReport = client.get(&format!("/v1/keys/{}", PublicKey([0; 32]))).await?;
        let mut keys = report.publishers;
        // Only deployers get the report, and the node checks the namespace when the workload is submitted.
        keys.extend(signing::user_key().map(SecretKey::public));
        Ok(Self { mesh: status.mesh, keys })
    }

    /// Returns whether `key` may publish now.
    pub fn contains(&self, key: &PublicKey) -> bool {
        self.keys.contains(key)
    }

    /// Fails unless `key` may publish now.
    pub fn check(&self, key: &SecretKey) -> Result<(), Failure> {
        if self.contains(&key.public()) {
            return Ok(());
        }
        Err(Failure::new(format!("the key {} has no right to publish in this mesh", key.public().short()))
            .fix("pass a publisher key with --key FILE"))
    }

    /// Reads a part. Verifies its release, or signs one with `key`.
    pub async fn load_part(
        &self,
        request: PartRequest<'_>,
        key: &SecretKey,
        plain_http: &PlainHttp,
    ) -> Result<Part, Failure> {
        let PartRequest { name, version, component: path, release } = request;
        let component = Component::read(path, plain_http).await?;
        component.tell();
        let release = match release {
            Some(file) => self.read_verified(file, name, version, &component.bytes)?,
            None => signing::sign_part(key, &component.bytes, name.as_str(), version, self.mesh, path)?,
        };
        Ok(Part { name: name.clone(), version: version.to_owned(), release, bytes: component.bytes })
    }

    /// Reads a release, and checks that it describes the given component and is valid in this mesh.
    pub fn read_verified(
        &self,
        file: &Path,
        name: &WorkloadName,
        version: &str,
        bytes: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let release = read_release(file)?;
        let refused = |why: &dyn std::fmt::Display| {
            Failure::new(format!("{}: {why}", file.display())).fix(format!(
                "create a release with `orbweave sign FILE --name {name} --version {version} --out RELEASE`"
            ))
        };
        let found = Release::read(&release, &Strict).map_err(|e| refused(&e))?;
        let fields = [
            ("name", found.name.clone(), name.to_string()),
            ("version", found.version.clone(), version.to_owned()),
            ("component hash", found.blake3.to_string(), Hash::of(bytes).to_string()),
        ];
        if let Some((field, found, wanted)) = fields.iter().find(|(_, found, wanted)| found != wanted) {
            return Err(refused(&format!("the release has the {field} {found}, but must have {wanted}")));
        }
        let (name, now) = (found.name, Wall(output::now_ms()));
        let error = match found.mesh {
            Some(other) if other != self.mesh => {
                ReleaseError::OtherMesh { name, expected: self.mesh, found: other }
            }
            _ if !self.contains(&found.publisher) => {
                ReleaseError::UntrustedPublisher { name, publisher: found.publisher }
            }
            _ if now < found.not_before => {
                ReleaseError::NotYetValid { name, not_before: found.not_before, now }
            }
            _ if found.expires <= now => ReleaseError::Expired { name, expires: found.expires, now },
            _ => return Ok(release),
        };
        Err(refused(&error))
    }
}

/// Returns whether a manifest lists any parts.
pub(super) fn has_parts(file: &ManifestFile) -> bool {
    let compose = &file.manifest.spec.compose;
    !compose.middleware.is_empty() || !compose.dependencies.is_empty()
}

/// Plugs the parts of a manifest into its main component. `main_release` is the file with the release of the
/// main component alone, if there is one.
pub(super) async fn compose(
    client: &Client,
    file: &ManifestFile,
    (main, main_release): (Component, Option<&Path>),
    key: &SecretKey,
    plain_http: &PlainHttp,
) -> Result<Component, Failure> {
    let publishers = Publishers::fetch(client).await?;
    let (manifest, compose) = (&file.manifest, &file.manifest.spec.compose);
    if let Some(release) = main_release {
        let signed = main.clone().with_files_and_migrations(&manifest.spec.uses, file.folder())?;
        publishers.read_verified(
            release,
            &manifest.metadata.name,
            &manifest.spec.version.0,
            &signed.bytes,
        )?;
    }
    let mut parts = Vec::new();
    for (role, sources) in
        [(Role::Middleware, &compose.middleware), (Role::Dependency, &compose.dependencies)]
    {
        for part in sources {
            let component = source::within(file.folder(), part.component.file());
            let release = part.component.release().map(|release| file.folder().join(release));
            let request = PartRequest {
                name: &part.name,
                version: &part.version.0,
                component: &component,
                release: release.as_deref(),
            };
            let loaded = publishers.load_part(request, key, plain_http).await;
            parts.push((role, loaded.map_err(|failure| failure.about(format!("the part {}", part.name)))?));
        }
    }
    main.with_parts(parts)
}

/// Compares the parts that a workload runs with those of its new component. Fails if the component would
/// bring back a part that `part update` replaced in this workload, and warns if it did so in another one.
pub(super) async fn review_changes(
    client: &Client,
    workload: &WorkloadName,
    running: &PartList,
    component: &[u8],
) -> Result<(), Failure> {
    let wanted = PartList::of_component(component, &PartList::default())?;
    for before in running.parts.iter().filter(|part| wanted.find(&part.name).is_none()) {
        output::note(&format!(
            "the manifest removes the part {} {} from {workload}",
            before.name, before.version
        ));
    }
    let is_running = |hash: Hash| running.parts.iter().any(|part| part.hash == hash);
    let added: Vec<_> = wanted.parts.iter().filter(|part| !is_running(part.hash)).collect();
    for part in &added {
        let (name, version) = (&part.name, &part.version);
        let current = running.find(name).map(|current| &current.version);
        if running.replaced.contains(&part.hash) {
            let failure = Failure::new(format!(
                "the manifest would bring back the part {name} {version} ({}), which `orbweave part update` \
                 replaced in {workload}",
                part.hash.short()
            ));
            return Err(failure.fix(match current {
                Some(current) => format!(
                    "change the manifest to the file of version {current}; to go back on purpose, first run \
                     `orbweave part update {name} FILE --version {version} --only {workload}`"
                ),
                None => format!("change the manifest to its replacement: see `orbweave part ls {name}`"),
            }));
        }
        if let Some(current) = current {
            output::note(&format!(
                "the manifest changes the part {name} of {workload} from {current} to {version}"
            ));
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    let others = fetch_all_specs(client).await?;
    let others: Vec<_> =
        others.iter().map(|(name, spec)| (name, PartList::of_release(&spec.release))).collect();
    for part in added {
        if let Some((other, _)) = others.iter().find(|(_, list)| list.replaced.contains(&part.hash)) {
            let (name, version) = (&part.name, &part.version);
            output::warn(&format!(
                "{workload} gets the part {name} {version}, which `orbweave part update` replaced in {other}: \
                 see `orbweave part ls {name}`"
            ));
        }
    }
    Ok(())
}

/// Fetches the specifications of all workloads that are not deleted.
pub async fn fetch_all_specs(client: &Client) -> Result<Vec<(WorkloadName, WorkloadSpec)>, Failure> {
    let mut specs = Vec::new();
    for view in client.get::<Vec<WorkloadView>>("/v1/workloads").await? {
        if !view.deleted
            && let Some(spec) = fetch_spec(client, &view.name).await?
        {
            specs.push((view.name, spec));
        }
    }
    Ok(specs)
}
