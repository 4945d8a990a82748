//! Reports the external providers that fail, and probes them so that a recovery is noticed without traffic.

use super::{NodeProviders, Workload};
use crate::health::{Health, Outage};
use futures::future::{BoxFuture, FutureExt, join_all};
use std::sync::Arc;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// It is only read, and need not exist.
const PROBE_KEY: &str = "orbweave-probe";

#[doc(hidden)]
impl NodeProviders {
    /// The providers of services that fail on this node.
    pub fn outages(&self) -> Vec<Outage> {
        self.all_workloads().iter().flat_map(|workload| workload.outages()).collect()
    }

    /// Sends one request to each of them.
    pub async fn probe_outages(&self) {
        let workloads = self.all_workloads();
        let probes = workloads.iter().flat_map(|workload| {
            workload.outages().into_iter().filter_map(|outage| self.probe(workload, &outage))
        });
        join_all(probes.collect::<Vec<_>>()).await;
    }

    fn all_workloads(&self) -> Vec<Arc<Workload>> {
        self.workloads().values().cloned().collect()
    }

    fn probe(&self, workload: &Workload, outage: &Outage) -> Option<BoxFuture<'static, ()>> {
        let granted = workload.granted.load();
        Some(match outage.name.split_once('.')? {
            ("keyvalue", name) => granted
                .stores
                .get(name)?
                .current()
                .get(vec![PROBE_KEY.to_owned()], PROBE_TIMEOUT)
                .map(drop)
                .boxed(),
            (_, name) => {
                let (used, network) =
                    (granted.uses.containers.get(name)?, (&workload.lasting.exit, &self.0.tls));
                let bucket = self.0.blobs.bucket(name, used, network, &self.0.secrets)?;
                async move { drop(tokio::time::timeout(PROBE_TIMEOUT, bucket.probe()).await) }.boxed()
            }
        })
    }
}

impl Workload {
    fn outages(&self) -> Vec<Outage> {
        let (granted, exit) = (self.granted.load(), &self.lasting.exit);
        let stores = granted.uses.stores.iter().map(|(name, used)| ("keyvalue", name, &used.url));
        let containers = granted.uses.containers.iter().map(|(name, used)| ("blobstore", name, &used.s3));
        let outage = |(kind, name, url): (&str, &String, &Option<String>)| {
            Health::find(&exit.providers, &format!("{kind}.{name}"), url.as_ref()?)?.outage(&exit.workload)
        };
        stores.chain(containers).filter_map(outage).collect()
    }
}
