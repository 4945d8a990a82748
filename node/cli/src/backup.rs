//! `backup` and `restore`: a whole mesh in one encrypted file, as specified in `docs/operate/BACKUP.md`.
//!
//! The plaintext has the format of `store export`. Its first section is the container [`MESH_SECTION`]. Each further
//! section is a store or container, named `WORKLOAD/STORE`. A database is a container with the parts of its file.

pub(crate) mod create;
mod encryption;
pub(crate) mod restore;

use orbweave_core::backup::open_records;
use orbweave_failure::Failure;
use orbweave_host::backup::MeshState;
use orbweave_state::record::Record;
use orbweave_trust::{Authority, Genesis, Strict};

const MESH_SECTION: &str = "mesh";

/// The names of the objects in [`MESH_SECTION`], or their prefixes, in the order in which they are written.
mod object {
    pub const BLOB: &str = "blobs/";
    pub const KEY: &str = "keys/";
    pub const SECRET: &str = "secrets/";
    pub const SLOTS: &str = "slots/";
    pub const STATE: &str = "state";
}

/// The state of a mesh, with its verified records and the trust that follows from them.
struct OpenedMesh {
    state: MeshState,
    authority: Authority,
    records: Vec<Record>,
}

impl OpenedMesh {
    fn open(bytes: &[u8]) -> Result<Self, Failure> {
        let state = MeshState::decode_bytes(bytes).map_err(Failure::new)?;
        let (mesh, genesis) = Genesis::verify(&state.genesis, None, &Strict).map_err(Failure::new)?;
        let mut authority = Authority::new(mesh, genesis);
        let mut records = open_records(&state.contents.records, &mut authority);
        records.extend(state.contents.site_records());
        Ok(Self { state, authority, records })
    }
}
