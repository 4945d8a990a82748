//! The bodies of records as this version reads them. Each is read once, however many
//! nodes of one process hold the record; and what was verified of it is kept beside,
//! where it depends on its bytes alone.

use crate::claim::Claim;
use crate::messaging::Topics;
use crate::node_info::{Life, NodeInfo};
use crate::protocol::register::StoreVoters;
use crate::protocol::support::has_support;
use crate::workload::{SpecError, WorkloadOptions, WorkloadSpec};
use orbweave_model::Hash;
use orbweave_model::uses::Uses;
use orbweave_model::wire::WireError;
use orbweave_state::record::Record;
use orbweave_trust::{Certificate, Release};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// What a node record says.
#[derive(Debug)]
pub(crate) struct NodeBody {
    pub info: Arc<NodeInfo>,
    pub life: Option<Life>,
    /// Whether its author takes part in elections of voters.
    pub has_rosters: bool,
    /// Its addresses that are well-formed.
    pub addresses: Arc<[SocketAddr]>,
    certificate: OnceLock<Arc<Certificate>>,
}

impl NodeBody {
    pub fn of(record: &Record) -> Result<Arc<Self>, WireError> {
        record.read(|body| {
            let info = NodeInfo::decode(body)?;
            let addresses = info.socket_addresses().into();
            Ok(Self {
                info: Arc::new(info),
                life: Life::decode(body)?,
                has_rosters: has_support(body),
                addresses,
                certificate: OnceLock::new(),
            })
        })
    }

    /// One copy of the certificate in it, for whoever verified it.
    pub fn share(&self, certificate: Certificate) -> Arc<Certificate> {
        self.certificate.get_or_init(|| Arc::new(certificate)).clone()
    }
}

/// What a workload's record says.
#[derive(Debug)]
pub(crate) struct WorkloadBody {
    pub spec: Arc<WorkloadSpec>,
    pub run_key: Hash,
    pub topics: Arc<Topics>,
    pub uses: Arc<Uses>,
    pub stores: Option<Arc<StoreVoters>>,
    pub drops_stores: bool,
    pub across_zones: bool,
    release: OnceLock<Release>,
}

impl WorkloadBody {
    pub fn of(record: &Record) -> Result<Arc<Self>, SpecError> {
        record.read(|body| {
            let spec = Arc::new(WorkloadSpec::decode(body)?);
            // Nodes of the first release keep a record whatever its options say, and stores are to hold the same: what
            // cannot be read of them is not refused, and gives no right.
            let WorkloadOptions { topics, uses, stores, drops_stores, across_zones } =
                WorkloadOptions::readable(body);
            Ok(Self {
                run_key: spec.run_key(),
                spec,
                topics: Arc::new(topics.unwrap_or_default()),
                uses: Arc::new(uses.unwrap_or_default()),
                stores: stores.map(Arc::new),
                drops_stores: drops_stores.unwrap_or(false),
                across_zones: across_zones.unwrap_or(false),
                release: OnceLock::new(),
            })
        })
    }

    /// One copy of the release in it, for whoever verified it.
    pub fn share(&self, release: Release) -> Release {
        self.release.get_or_init(|| release).clone()
    }
}

/// What a claim says.
pub(crate) fn claim(record: &Record) -> Result<Arc<Claim>, WireError> {
    record.read(Claim::decode)
}
