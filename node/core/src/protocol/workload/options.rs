//! What a workload's record says beside its [`WorkloadSpec`]. Nodes of the first release keep and pass it on, and
//! do not know it: a program that reads a specification to change it hands these options in again with it.

use super::WorkloadSpec;
use crate::common::joined;
use crate::messaging::Topics;
use crate::protocol::register::StoreVoters;
use minicbor::{Decode, Encode};
use orbweave_model::limit;
use orbweave_model::uses::Uses;
use orbweave_model::wire::{self, WireError};

/// See the [module](self). Begin with the default, which says nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct WorkloadOptions {
    /// The topics that it may publish and subscribe to.
    #[n(21)]
    pub topics: Option<Topics>,
    /// What it may use of the world outside the mesh.
    #[n(22)]
    pub uses: Option<Uses>,
    /// Who keeps the stores that its replicas share. It stays when the workload is deleted.
    #[n(23)]
    pub stores: Option<StoreVoters>,
    /// Of one that is deleted: whether its stores are deleted too.
    #[n(24)]
    pub drops_stores: Option<bool>,
    /// Whether the voters of its stores are to be in different zones, even if one zone has enough nodes.
    #[n(25)]
    pub across_zones: Option<bool>,
}

impl WorkloadOptions {
    /// What the body of a workload's record says.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let options: Self = wire::decode_open("the options of a workload", body, limit::RECORD_BYTES_MAX)?;
        let topics = || options.topics.as_ref().and_then(Topics::beyond);
        let uses = || options.uses.as_ref().and_then(Uses::beyond);
        let stores = || options.stores.as_ref().and_then(|stores| stores.voters.beyond(0));
        match topics().or_else(uses).or_else(stores) {
            None => Ok(options),
            Some((what, max)) => Err(WireError::Malformed {
                what: "the options of a workload",
                why: format!("more than {max} {what}"),
            }),
        }
    }
}

/// The options without what it may use.
#[derive(Default, Decode)]
#[cbor(map)]
struct WithoutUses {
    #[n(21)]
    topics: Option<Topics>,
    #[n(23)]
    stores: Option<StoreVoters>,
    #[n(24)]
    drops_stores: Option<bool>,
    #[n(25)]
    across_zones: Option<bool>,
}

impl WorkloadOptions {
    /// What can be read of them. A later version may name something to use that this one does not know: its
    /// workload has its topics nonetheless.
    pub(crate) fn readable(body: &[u8]) -> Self {
        Self::decode(body).unwrap_or_else(|_| {
            let rest = wire::decode_open("the options of a workload", body, limit::RECORD_BYTES_MAX);
            let WithoutUses { topics, stores, drops_stores, across_zones } = rest.unwrap_or_default();
            let topics = topics.filter(|topics| topics.beyond().is_none());
            let stores = stores.filter(|stores| stores.voters.beyond(0).is_none());
            Self { topics, uses: None, stores, drops_stores, across_zones }
        })
    }
}

impl WorkloadSpec {
    /// The bytes of a record's body that says this too.
    pub fn encode_with(&self, options: &WorkloadOptions) -> Vec<u8> {
        joined(&self.encode(), &wire::encode(options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As a later version may write it.
    #[derive(Encode)]
    #[cbor(map)]
    struct Later {
        #[n(21)]
        topics: Topics,
        #[n(22)]
        uses: LaterUses,
    }

    #[derive(Encode)]
    #[cbor(map)]
    struct LaterUses {
        #[n(1)]
        http: Vec<String>,
    }

    #[test]
    fn topics_are_read_also_where_a_later_kind_of_destination_is_not() {
        let of = |host: &str| {
            let uses = LaterUses { http: vec![host.to_owned()] };
            wire::encode(&Later { topics: Topics::default(), uses })
        };
        // What is not written is nothing.
        let known = WorkloadOptions::decode(&of("api.example.com")).unwrap();
        assert_eq!(known.uses.unwrap().http.len(), 1);
        let unknown = of("unix:/run/socket");
        assert!(WorkloadOptions::decode(&unknown).is_err());
        let read = WorkloadOptions::readable(&unknown);
        assert_eq!((read.topics, read.uses), (Some(Topics::default()), None));
    }
}
