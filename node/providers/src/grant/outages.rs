//! Reports failing external providers, and probes them so that a recovery is detected without traffic.

use super::{NodeProviders, WorkloadProviders};
use crate::broker::{self, BrokerDialer};
use crate::health::{Outage, ProviderHealth};
use futures::future::{BoxFuture, FutureExt, join_all};
use orbweave_model::isolation::JOB_PREFIX;
use orbweave_model::uses::MqttBridge;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The key that is read to probe a failing key-value store. The key does not need to exist.
const PROBE_KEY: &str = "orbweave-probe";
/// Time for which an outage is reported after the batch that met it has ended.
const JOB_OUTAGE_TTL: Duration = Duration::from_secs(300);
/// Maximum number of such outages.
const JOB_OUTAGES_MAX: usize = 16;

/// The outages that the batches of jobs have met.
#[derive(Default)]
pub(super) struct JobOutages {
    running: Mutex<Vec<Weak<WorkloadProviders>>>,
    /// The latest outage of each provider, with the end of its batch. The newest is last.
    of_ended_batches: Mutex<Vec<(Instant, Outage)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl JobOutages {
    pub(super) fn watch(self: &Arc<Self>, batch: &Arc<WorkloadProviders>) {
        batch.job_outages.get_or_init(|| Arc::clone(self));
        let mut running = lock(&self.running);
        running.retain(|batch| batch.strong_count() > 0);
        running.push(Arc::downgrade(batch));
    }

    fn on_batch_ended(&self, outages: Vec<Outage>) {
        let mut ended = lock(&self.of_ended_batches);
        for outage in outages {
            ended.retain(|(_, known)| known.provider_url != outage.provider_url);
            ended.push((Instant::now(), outage));
        }
        let surplus = ended.len().saturating_sub(JOB_OUTAGES_MAX);
        ended.drain(..surplus);
    }

    /// Returns one outage for each provider, under the name of a job that met it.
    fn recent(&self) -> Vec<Outage> {
        let running: Vec<_> = lock(&self.running).iter().filter_map(Weak::upgrade).collect();
        let mut all: Vec<Outage> = running.iter().flat_map(|batch| batch.outages()).collect();
        let ended = lock(&self.of_ended_batches).clone().into_iter();
        all.extend(ended.filter(|(at, _)| at.elapsed() < JOB_OUTAGE_TTL).map(|(_, outage)| outage));
        all.sort_by(|one, other| one.provider_url.cmp(&other.provider_url));
        all.dedup_by(|one, other| one.provider_url == other.provider_url);
        for outage in &mut all {
            outage.workload_name = outage.workload_name.trim_start_matches(JOB_PREFIX).to_owned();
            outage.reason.push_str(" (in a job)");
        }
        all
    }
}

impl Drop for WorkloadProviders {
    fn drop(&mut self) {
        self.job_outages.get().into_iter().for_each(|all| all.on_batch_ended(self.outages()));
    }
}

#[doc(hidden)]
impl NodeProviders {
    /// Returns the current outages of the providers that services use on this node, and the recent ones of jobs.
    pub fn outages(&self) -> Vec<Outage> {
        self.all_workloads()
            .iter()
            .flat_map(|workload| workload.outages())
            .chain(self.0.job_outages.recent())
            .collect()
    }

    /// Returns a workload's access to its MQTT broker. The broker's outages are reported while that is held.
    pub fn broker_dialer(&self, workload: &str, settings: &MqttBridge) -> Option<BrokerDialer> {
        let workload = Arc::clone(self.lock_workloads().get(workload)?);
        Some(BrokerDialer::new(settings, &workload.retained_state.egress, &self.0.tls_client))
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
            ("postgres", name) => grants.postgres.probe(name)?,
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
        let stores = grants.declared_uses.keyvalue_stores().map(|(name, used)| ("keyvalue", name, &used.url));
        let containers =
            grants.declared_uses.containers.iter().map(|(name, used)| ("blobstore", name, &used.s3));
        let outage = |(kind, name, url): (&str, &String, &Option<String>)| {
            ProviderHealth::find(&egress.provider_health, &format!("{kind}.{name}"), url.as_ref()?)?
                .current_outage(&egress.workload_name)
        };
        let of_broker = grants.declared_uses.mqtt.as_ref().and_then(|bridge| {
            ProviderHealth::find(&egress.provider_health, broker::PROVIDER_NAME, &bridge.url())?
                .current_outage(&egress.workload_name)
        });
        stores
            .chain(containers)
            .filter_map(outage)
            .chain(of_broker)
            .chain(grants.postgres.outages())
            .collect()
    }
}
