//! Reports failing external providers, and probes them so that a recovery is detected without traffic.

use super::{NodeProviders, WorkloadProviders};
use crate::health::{Outage, ProviderHealth};
use futures::future::{BoxFuture, FutureExt, join_all};
use std::sync::Arc;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The key that is read to probe a failing key-value store. The key does not need to exist.
const PROBE_KEY: &str = "orbweave-probe";

#[doc(hidden)]
impl NodeProviders {
    /// Returns the current outages of the providers that services use on this node.
    pub fn outages(&self) -> Vec<Outage> {
        self.all_workloads().iter().flat_map(|workload| workload.outages()).collect()
    }

    /// Sends one probe request to each failing provider.
    pub async fn probe_outages(&self) {
        let workloads = self.all_workloads();
        let probes = workloads.iter().flat_map(|workload| {
            workload.outages().into_iter().filter_map(|outage| self.probe_provider(workload, &outage))
        });
        join_all(probes.collect::<Vec<_>>()).await;
    }

    fn all_workloads(&self) -> Vec<Arc<WorkloadProviders>> {
        self.lock_workloads().values().cloned().collect()
    }

    fn probe_provider(
        &self,
        workload: &WorkloadProviders,
        outage: &Outage,
    ) -> Option<BoxFuture<'static, ()>> {
        let grants = workload.granted_resources.load();
        Some(match outage.provider_name.split_once('.')? {
            ("keyvalue", name) => grants
                .stores
                .get(name)?
                .current_store()
                .get(vec![PROBE_KEY.to_owned()], PROBE_TIMEOUT)
                .map(drop)
                .boxed(),
            (_, name) => {
                let (used, network) = (
                    grants.declared_uses.containers.get(name)?,
                    (&workload.retained_state.egress, &self.0.tls_client),
                );
                let bucket = self.0.container_backends.open_bucket(
                    name,
                    used,
                    network,
                    &self.0.credential_files_dir,
                )?;
                async move { drop(tokio::time::timeout(PROBE_TIMEOUT, bucket.check_bucket_exists()).await) }
                    .boxed()
            }
        })
    }
}

impl WorkloadProviders {
    fn outages(&self) -> Vec<Outage> {
        let (grants, egress) = (self.granted_resources.load(), &self.retained_state.egress);
        let stores = grants.declared_uses.stores.iter().map(|(name, used)| ("keyvalue", name, &used.url));
        let containers =
            grants.declared_uses.containers.iter().map(|(name, used)| ("blobstore", name, &used.s3));
        let outage = |(kind, name, url): (&str, &String, &Option<String>)| {
            ProviderHealth::find(&egress.provider_health, &format!("{kind}.{name}"), url.as_ref()?)?
                .current_outage(&egress.workload_name)
        };
        stores.chain(containers).filter_map(outage).collect()
    }
}
