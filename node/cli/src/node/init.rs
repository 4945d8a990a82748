//! `init`: creates a mesh's genesis document, its keys, and the certificate of its first node.

use crate::args::InitArgs;
use crate::output::{self, Format, hints};
use orbweave_dir::{KeyFile, StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_host::state_dir::membership::node_name;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::{MeshId, NodeId, Wall, WorkloadName};
use orbweave_trust::{Authority, Certificate, Genesis, Grant, Roles, SecretKey, Strict};
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `init --partition`.
const PARTITION_MAX_DEFAULT: Span = Span(Duration::from_secs(7 * 24 * 3_600));

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CreatedMesh {
    mesh: MeshId,
    mesh_name: WorkloadName,
    node: NodeId,
    name: WorkloadName,
    dir: PathBuf,
}

/// Creates a mesh in an empty state directory, and prints a summary.
pub fn run(dir: &StateDir, args: InitArgs) -> Result<(), Failure> {
    let format = args.output.format;
    let (created, keys) = create_mesh(dir, args.mesh, args.name, args.partition)?;
    match format {
        Format::Json => output::print_json(&created),
        Format::Text => output::print(&format_created_mesh_summary(&created, &keys)),
    }
}

/// Creates a mesh with the defaults of `init`, for a node that starts immediately afterwards.
pub(super) fn create_default_mesh(
    dir: &StateDir,
    mesh: WorkloadName,
    name: Option<WorkloadName>,
) -> Result<(), Failure> {
    let (created, _) = create_mesh(dir, mesh, name, PARTITION_MAX_DEFAULT)?;
    output::note(&format!(
        "created the mesh {} ({}); its keys are in {}: move root.key off this machine after setup",
        created.mesh_name,
        created.mesh,
        dir.path().display()
    ));
    Ok(())
}

fn create_mesh(
    dir: &StateDir,
    mesh_name: WorkloadName,
    name: Option<WorkloadName>,
    partition: Span,
) -> Result<(CreatedMesh, MeshSigningKeys), Failure> {
    dir.create()?;
    // Check first without the lock, which a running node would hold. Check again with it, in case a mesh was
    // created in between.
    ensure_not_member(dir)?;
    let _lock = dir.lock()?;
    ensure_not_member(dir)?;
    let node = dir.key_or_new(KeyFile::Node)?;
    let name = name.unwrap_or_else(|| node_name(node.node_id()));
    let keys = MeshSigningKeys::load_or_generate(dir)?;
    let (mesh, genesis, certificate) =
        create_genesis(&mesh_name, &name, node.node_id(), &keys, partition.millis())?;
    dir.write(&dir.certificate(), &certificate)?;
    // Write the genesis document last, because it marks the directory as a member's. An earlier crash leaves
    // no member.
    dir.write_new(&dir.genesis(), &genesis)?;
    let created = CreatedMesh { mesh, mesh_name, node: node.node_id(), name, dir: dir.path().to_owned() };
    Ok((created, keys))
}

pub(crate) fn ensure_not_member(dir: &StateDir) -> Result<(), Failure> {
    // A lost genesis document can be fetched again, so also check for the database of a node that has run.
    if !dir.has(&dir.genesis())? && !dir.has(&dir.database())? {
        return Ok(());
    }
    Err(Failure::new(format!("{} already belongs to a mesh", dir.path().display()))
        .fix("start the existing node with `orbweave up`, or pass another --dir"))
}

struct MeshSigningKeys {
    root: SecretKey,
    admission: SecretKey,
    publisher: SecretKey,
    operator: SecretKey,
}

impl MeshSigningKeys {
    fn load_or_generate(dir: &StateDir) -> Result<Self, Failure> {
        Ok(Self {
            root: dir.key_or_new(KeyFile::Root)?,
            admission: dir.key_or_new(KeyFile::Admission)?,
            publisher: dir.key_or_new(KeyFile::Publisher)?,
            operator: dir.key_or_new(KeyFile::Operator)?,
        })
    }
}

/// Creates the genesis document and the first node's certificate, and verifies both as other nodes will.
fn create_genesis(
    mesh: &WorkloadName,
    name: &WorkloadName,
    node: NodeId,
    keys: &MeshSigningKeys,
    partition_max_ms: u64,
) -> Result<(MeshId, Vec<u8>, Vec<u8>), Failure> {
    let now = Wall(output::now_ms());
    let grant = |key: &SecretKey, roles| Grant { key: key.public(), roles };
    let salt = random_bytes().map_err(|e| Failure::new(format!("cannot generate random bytes: {e}")))?;
    let genesis = Genesis {
        name: mesh.to_string(),
        roots: vec![keys.root.public()],
        threshold: 1,
        grants: vec![
            grant(&keys.admission, Roles::ADMIT),
            grant(&keys.publisher, Roles::PUBLISH),
            grant(&keys.operator, Roles::OPERATE),
        ],
        partition_max_ms,
        created: now,
        salt,
    };
    let document = genesis.sign(&[&keys.root]);
    let (mesh, genesis) = Genesis::verify(&document, None, &Strict).map_err(Failure::new)?;
    let authority = Authority::new(mesh, genesis);
    let issuer = &keys.admission;
    let draft = Certificate::draft(&authority, node, name.as_str(), issuer.public(), now, None, 1);
    let certificate = draft.map_err(Failure::new)?.issue(issuer);
    Certificate::verify(&certificate, &authority, now, &Strict).map_err(Failure::new)?;
    Ok((mesh, document, certificate))
}

fn format_created_mesh_summary(created: &CreatedMesh, keys: &MeshSigningKeys) -> String {
    let CreatedMesh { mesh, mesh_name, node, name, dir } = created;
    let dir = dir.display();
    format!(
        "Created the mesh {mesh_name} ({mesh})\nThis node is {name} ({node})\nKeys in {dir}, readable only \
         by you:\n  root.key       {root}  grants and revokes roles; move it off this machine after setup\n  \
         admission.key  {admission}  admits nodes\n  publisher.key  {publisher}  signs releases\n  \
         operator.key   {operator}  signs workloads\nNext: {next}\n",
        root = keys.root.public().short(),
        admission = keys.admission.public().short(),
        publisher = keys.publisher.public().short(),
        operator = keys.operator.public().short(),
        next = hints::with_dir_flag("orbweave up -d"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_creates_a_mesh_and_certifies_its_first_node() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        let output = crate::args::OutputArg { format: Format::Json };
        let args = |name: &str| InitArgs {
            mesh: name.parse().unwrap(),
            name: Some("first".parse().unwrap()),
            partition: "7d".parse().unwrap(),
            output,
        };
        create_default_mesh(&dir, "fleet".parse().unwrap(), "first".parse().ok()).unwrap();
        assert!(dir.is_member());
        let (mesh, genesis) = Genesis::verify(&dir.read(&dir.genesis()).unwrap(), None, &Strict).unwrap();
        assert_eq!(genesis.name, "fleet");
        let command = <InitArgs as clap::Args>::augment_args(clap::Command::new("init"));
        assert_eq!(
            command.get_matches_from(["init", "a"]).get_one("partition"),
            Some(&PARTITION_MAX_DEFAULT)
        );
        let authority = Authority::new(mesh, genesis);
        let bytes = dir.read(&dir.certificate()).unwrap();
        let certificate = Certificate::verify(&bytes, &authority, Wall(output::now_ms()), &Strict).unwrap();
        assert_eq!(certificate.name, "first");
        assert_eq!(certificate.node, dir.read_key(KeyFile::Node).unwrap().node_id());
        let now = Wall(output::now_ms());
        for (key, role) in [
            (KeyFile::Admission, Roles::ADMIT),
            (KeyFile::Publisher, Roles::PUBLISH),
            (KeyFile::Operator, Roles::OPERATE),
        ] {
            assert!(authority.may(&dir.read_key(key).unwrap().public(), role, now), "{key:?}");
        }
        let again = run(&dir, args("other")).unwrap_err().to_string();
        assert!(again.contains("already belongs to a mesh"), "{again}");
    }
}
