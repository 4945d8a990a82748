//! The implementation of the admin API's backend for a running node.

use super::NodeHandle;
use crate::admin::{routes, submission};
use crate::peers::network;
use crate::queries::{self, jobs, logs, migration, replicas};
use crate::view::{self, explain, queues, sky, uses, zones};
use crate::{diagnostics, disk, ingress, secrets};
use bytes::Bytes;
use futures::TryFutureExt;
use orbweave_api::backend::{Backend, Elsewhere, Pieces, RevocationStopReasons, Source};
use orbweave_api::error::ApiError;
use orbweave_api::event::NodeEvent;
use orbweave_api::finding::Finding;
use orbweave_api::job::JobView;
use orbweave_api::log::LogEntry;
use orbweave_api::message::{MessageStorageView, QueueDetails, QueueView};
use orbweave_api::paths::Paths;
use orbweave_api::secret::{SecretView, SetSecret};
use orbweave_api::sites::Sites;
use orbweave_api::sky::{LinkView, Sky};
use orbweave_api::types::{
    CallRequest, CallResponse, InstanceView, NodeView, Plan, QuotaDetails, QuotaView, RouteConflict, Status,
    Why, WorkloadDetails, WorkloadRollout, WorkloadView, ZoneContent, ZoneView,
};
use orbweave_api::uses::MigrationView;
use orbweave_api::voters::GroupView;
use orbweave_api::zone_reports::Coverage;
use orbweave_core::WorkloadSpec;
use orbweave_core::copies::{CopyReport, Ledger};
use orbweave_core::interface::Input;
use orbweave_model::{Hash, NodeId, Selector, WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::timeout;

const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of recent events that `orbweave describe` shows for a workload.
const DESCRIBE_COMMAND_EVENTS_MAX: usize = 50;
/// Maximum time that the admin API waits for a command to be written to disk. A disk that takes longer is
/// likely to block other commands too.
const DISK_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

impl Backend for NodeHandle {
    async fn status(&self) -> Status {
        let id = self.id();
        let query = self.ask(move |node| {
            let batches = diagnostics::contacts::count_batches(node);
            (node.name(id), view::member_counts(node), node.record_count(), node.messages_given_up(), batches)
        });
        let (name, members, records, abandoned, (assigned, late)) = query.await.unwrap_or_default();
        let mut findings = diagnostics::findings(&self.0.diagnostics).await;
        findings.retain(Finding::is_wrong);
        let conflicts = self.routes().conflicts().into_iter().map(RouteConflict::from).collect();
        let parts = &self.0;
        let mut counters = self.status_counters();
        counters.insert("records".to_owned(), records as u64);
        counters.insert("messages.givenUp".to_owned(), abandoned);
        counters.insert("contacts.assignedBatches".to_owned(), assigned);
        counters.insert("contacts.lateBatches".to_owned(), late);
        Status {
            node: self.id(),
            name,
            mesh: self.mesh(),
            mesh_name: parts.mesh_name.clone(),
            version: orbweave_api::version::current().to_owned(),
            pid: std::process::id(),
            uptime_ms: u64::try_from(parts.started_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            peers: network::peers_with_working_path(&self.0.network).len() as u32,
            members,
            ports: orbweave_api::types::Ports {
                https: parts.ports.https.or(parts.ingress.https_listener().and_then(Result::ok)),
                ..parts.ports
            },
            settings: Some(self.settings().clone()),
            memory_bytes: orbweave_platform::resident_bytes(),
            conflicts,
            findings,
            counters,
        }
    }

    async fn findings(&self) -> Vec<Finding> {
        diagnostics::run_all_checks(&self.0.diagnostics).await
    }

    async fn nodes(&self) -> Vec<NodeView> {
        self.ask(view::node_views).await.unwrap_or_default()
    }

    async fn paths(&self) -> Paths {
        network::report_paths(&self.0.network).await
    }

    fn extra_routes(&self) -> orbweave_api::backend::Routes {
        let (parts, tickets) = (&self.0, self.gate().tickets());
        routes::of(
            &parts.drain_queries,
            &parts.provider_queries,
            &parts.diagnostics.activity,
            &parts.store_driver,
            &parts.diagnostics.certificates,
            tickets,
            self.gate().large_files(),
        )
    }

    fn ingress_traffic(&self) -> Option<&orbweave_ingress::Traffic> {
        Some(self.0.local_replicas.traffic())
    }

    async fn zones(&self) -> Vec<ZoneView> {
        self.ask(zones::zone_views).await.unwrap_or_default()
    }

    async fn quotas(&self) -> Vec<QuotaView> {
        self.ask(view::quota_views).await.unwrap_or_default()
    }

    async fn quota_details(&self) -> Vec<QuotaDetails> {
        let details = |node: &orbweave_core::Node, quota: QuotaView| {
            let (data_bounds, storage_bytes) = node.data_quota(&quota.namespace);
            QuotaDetails { quota, data_bounds, storage_bytes }
        };
        let all = self
            .ask(move |node| view::quota_views(node).into_iter().map(|quota| details(node, quota)).collect());
        all.await.unwrap_or_default()
    }

    async fn workloads(&self) -> Vec<WorkloadView> {
        let routes = self.0.routes.clone();
        self.ask(move |node| view::workload_views(node, &routes.current())).await.unwrap_or_default()
    }

    async fn workloads_of_application(&self, application: WorkloadName) -> Vec<WorkloadView> {
        let routes = self.routes();
        let views = self.ask(move |node| {
            view::views_of_workloads(node, &routes, node.workloads_of_application(&application))
        });
        views.await.unwrap_or_default()
    }

    async fn instances(&self) -> Vec<InstanceView> {
        let mut instances = replicas::list_known_replicas(&self.0.replica_queries).await;
        self.0.ingress.annotate_ejected(&mut instances);
        instances
    }

    async fn instances_everywhere(&self) -> Vec<InstanceView> {
        let mut instances = self.instances().await;
        replicas::fetch_replica_details_from_nodes(&self.0.replica_queries, None, &mut instances).await;
        instances
    }

    async fn sky(&self) -> Sky {
        sky::compute_orbital_view(&self.0.actor, &self.0.clock).await
    }

    async fn beyond(&self) -> Vec<ZoneContent> {
        queries::zones::cached_remote_zone_reports(&self.0.zone_queries)
    }

    async fn links(&self) -> Vec<LinkView> {
        self.ask(sky::link_views).await.unwrap_or_default()
    }

    async fn rollouts(&self) -> Vec<WorkloadRollout> {
        self.ask(explain::rollout_views).await.unwrap_or_default()
    }

    async fn messages(&self) -> Vec<QueueView> {
        self.ask(queues::queue_views).await.unwrap_or_default()
    }

    async fn queue_details(&self) -> Vec<QueueDetails> {
        self.ask(queues::queue_details).await.unwrap_or_default()
    }

    async fn database_metrics(&self) -> Vec<orbweave_api::databases::DatabaseMetrics> {
        let databases = self.0.diagnostics.databases.clone();
        self.ask(move |node| diagnostics::databases::metrics(&databases, node)).await.unwrap_or_default()
    }

    async fn message_storage(&self) -> MessageStorageView {
        self.ask(queues::storage_view).await.unwrap_or_default()
    }

    #[expect(deprecated, reason = "a released method")]
    async fn describe(&self, workload: &WorkloadName) -> Option<orbweave_api::types::Describe> {
        self.details(workload, false).await.map(Into::into)
    }

    #[expect(deprecated, reason = "a released method")]
    async fn describe_everywhere(&self, workload: &WorkloadName) -> Option<orbweave_api::types::Describe> {
        self.details(workload, true).await.map(Into::into)
    }

    async fn details(&self, workload: &WorkloadName, everywhere: bool) -> Option<WorkloadDetails> {
        let (name, routes) = (workload.clone(), self.0.routes.clone());
        let mut described = self
            .ask(move |node| {
                let report = node.workload(&name)?;
                Some(WorkloadDetails {
                    workload: view::workload_view(node, &report, &routes.current().conflicts()),
                    requires: report.spec.requires.clone(),
                    need: report.spec.need,
                    call_time_ms: report.spec.call_time_ms,
                    concurrency: report.spec.concurrency,
                    env: report.spec.env.clone(),
                    partition: report.spec.partition,
                    messages: queues::topics_view(node, &name),
                    uses: uses::allowed_resources_view(node, &name),
                    exclusive: view::groups::exclusive_workload_view(node, &name),
                    stores: view::groups::workload_stores_view(node, &name),
                    rollout: explain::rollout_view(node, &name, &report.spec),
                    release: report.release.as_ref().ok().map(view::release_view),
                    instances: view::instance_views(node, &report),
                    functions: Vec::new(),
                    verdicts: explain::explain_placement_per_node(node, &name),
                    events: Vec::new(),
                })
            })
            .await??;
        described.functions = self.functions(workload);
        replicas::add_local_failure_details(&self.0.replica_queries, &mut described.instances);
        self.0.ingress.annotate_ejected(&mut described.instances);
        let events = self.0.events.matching_events(|e| e.workload.as_ref() == Some(workload));
        described.events = events.into_iter().rev().take(DESCRIBE_COMMAND_EVENTS_MAX).rev().collect();
        if !everywhere {
            return Some(described);
        }
        let functions = replicas::fetch_replica_details_from_nodes(
            &self.0.replica_queries,
            Some(workload),
            &mut described.instances,
        )
        .await;
        if described.functions.is_empty() {
            described.functions = functions;
        }
        Some(described)
    }

    async fn store_voters(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let name = workload.clone();
        self.ask(move |node| node.choose_store_voters(&name)).await.unwrap_or_default()
    }

    async fn select_initial_voters(
        &self,
        workload: &WorkloadName,
        across_zones: bool,
        requires: Selector,
    ) -> Vec<NodeId> {
        // A node that has just started knows too few nodes to choose from, and would refuse the new stores.
        while self.ask(|node| node.has_awaited_peers()).await == Some(false) {
            tokio::time::sleep(STARTUP_POLL_INTERVAL).await;
        }
        let name = workload.clone();
        self.ask(move |node| node.choose_voters_by_labels(&name, across_zones, &requires))
            .await
            .unwrap_or_default()
    }

    async fn copy_reports(&self) -> Vec<CopyReport> {
        crate::diagnostics::copies::reports(&self.0.secrets).await
    }

    async fn certificates(&self) -> Vec<orbweave_api::certificate::CertificateView> {
        self.0.diagnostics.certificates.views().await
    }

    async fn uplink(&self) -> orbweave_api::uplink::UplinkView {
        let carried_leaves = self.ask(|node| node.carried_leaf_count()).await.unwrap_or_default();
        self.0.network.state.uplink.view(&self.0.net, carried_leaves, self.0.clock.corrected_wall_time())
    }

    async fn sites(&self) -> Sites {
        self.ask(view::sites::all).await.unwrap_or_default()
    }

    async fn zones_without_leaves(&self) -> (Vec<ZoneView>, usize) {
        self.ask(zones::without_leaves).await.unwrap_or_default()
    }

    async fn fleet(&self) -> orbweave_api::fleet::Fleet {
        self.ask(|node| view::fleet::fleet_view(node, None)).await.unwrap_or_default()
    }

    async fn voter_groups(&self) -> Vec<GroupView> {
        self.ask(view::groups::monitored_voter_groups).await.unwrap_or_default()
    }

    async fn revocation_stop_reasons(&self) -> RevocationStopReasons {
        self.ask(view::revocation_stop_reasons).await.unwrap_or_default()
    }

    async fn migration(&self, workload: &WorkloadName) -> Vec<MigrationView> {
        migration::query_migration_progress(&self.0.provider_queries, workload).await
    }

    async fn secrets(&self) -> Vec<SecretView> {
        secrets::list_secrets(&self.0.secrets).await
    }

    async fn set_secret(&self, secret: SetSecret) -> Result<(), ApiError> {
        with_write_timeout(secrets::set_secret(&self.0.secrets, secret)).await
    }

    async fn why(&self, workload: &WorkloadName, slot: u32) -> Option<Why> {
        let name = workload.clone();
        let mut why = self.ask(move |node| explain::explain_slot(node, &name, slot)).await??;
        replicas::add_local_failure_details(&self.0.replica_queries, &mut why.claims);
        Some(why)
    }

    async fn plan(&self, workload: &WorkloadName, spec: WorkloadSpec) -> Option<Plan> {
        let (name, routes) = (workload.clone(), self.0.routes.clone());
        self.ask(move |node| explain::plan_deployment(node, &routes.current(), &name, &spec)).await
    }

    fn route_conflict(&self, workload: &WorkloadName, body: &[u8]) -> Option<String> {
        view::routes::planned_conflict(&self.0.routes.current(), workload, body)
    }

    async fn spec(&self, workload: &WorkloadName) -> Option<Vec<u8>> {
        let name = workload.clone();
        self.ask(move |node| node.spec_of(&name)).await?
    }

    async fn submit(&self, record: Vec<u8>) -> Result<(), ApiError> {
        // The node reports a record that cannot be opened.
        let opened = Record::open(&record, self.mesh(), &orbweave_trust::Strict).ok();
        if let Some(opened) = &opened {
            submission::check_policies(&self.0.actor, &self.0.diagnostics.policies, opened).await?;
        }
        // Serialize submissions, so that the second of two records with the same host sees the first. Jobs
        // are exempt: a job waits for its coordinators, and names nothing that could conflict.
        if Record::peek_kind(&record) == Some(RecordKind::JOB) {
            self.0.actor.submit_record(record).await?;
            self.0.diagnostics.audit.append(&self.gate().authority().load(), opened.into_iter().collect());
            self.0.actor.send_input(Input::LedgerChanged { ledger: Ledger::Audit }).await;
            return Ok(());
        }
        let _guard = self.0.submission_lock.lock().await;
        submission::check_submission(&self.0.actor, &self.0.routes, self.net(), &record).await?;
        with_write_timeout(self.0.actor.submit_record(record).err_into()).await
    }

    async fn jobs(&self, job: Option<&WorkloadName>) -> Vec<JobView> {
        jobs::query_job_statuses(&self.0.job_queries, job).await
    }

    async fn job_ticket(&self, job: &WorkloadName) -> Option<Bytes> {
        jobs::newest_ticket(&self.0.job_queries, job).await
    }

    async fn output_in_pieces(&self, job: &WorkloadName, lot: u32) -> Result<Pieces, ApiError> {
        jobs::batch_output(&self.0.job_queries, job, lot).await
    }

    async fn add_blob(&self, bytes: Bytes) -> Result<Hash, ApiError> {
        if bytes.len() as u64 > limit::COMPONENT_BYTES_MAX {
            return Err(ApiError::bad_request("the component is too large"));
        }
        let dir = self.gate().large_files();
        disk::check_free_space_for_upload(&dir, bytes.len() as u64)?;
        self.net().add_blob(bytes).await.map_err(|e| ApiError::internal(e.to_string()))
    }

    async fn create_ticket(&self, uses: u32, ttl: Duration) -> Result<String, ApiError> {
        let tickets = self.gate().tickets().ok_or_else(|| ApiError::unavailable("the node is starting"))?;
        let addresses = network::ticket_addresses(&self.0.network).await;
        Ok(tickets.create(addresses, uses, ttl, Default::default()).await?.to_string())
    }

    async fn call(&self, request: CallRequest) -> Result<CallResponse, ApiError> {
        let CallRequest { workload, function, args, deadline_ms } = request;
        let deadline = Duration::from_millis(deadline_ms);
        match ingress::call(&self.0.ingress, &workload, &function, &args, deadline).await {
            Ok((result, node)) => Ok(CallResponse { result, node: Some(node) }),
            Err(failure) => Err(ApiError::of_call(&failure, &workload)),
        }
    }

    fn log_entries(&self, workload: Option<&WorkloadName>) -> (Vec<LogEntry>, broadcast::Receiver<LogEntry>) {
        self.0.logs.subscribe(workload)
    }

    #[expect(deprecated, reason = "a released method")]
    fn events(&self) -> (Vec<orbweave_api::event::Event>, broadcast::Receiver<orbweave_api::event::Event>) {
        orbweave_api::backend::convert_stream(self.node_events())
    }

    fn node_events(&self) -> (Vec<NodeEvent>, broadcast::Receiver<NodeEvent>) {
        self.0.events.subscribe_with_restored()
    }

    fn respond_with_events(&self, query: orbweave_api::line::EventQuery) -> axum::response::Response {
        query.respond(self.node_events())
    }

    async fn elsewhere(&self, what: Source, workload: &WorkloadName, follow: bool) -> Elsewhere {
        self.elsewhere_in(what, workload, follow, &Coverage::Hubs).await
    }

    async fn elsewhere_in(
        &self,
        what: Source,
        name: &WorkloadName,
        follow: bool,
        zones: &Coverage,
    ) -> Elsewhere {
        logs::query_remote_entries(&self.0.log_queries, what, name, follow, zones).await
    }

    async fn name_in_own_zone(&self, workload: &WorkloadName, coverage: &Coverage) -> Option<WorkloadName> {
        let name = workload.clone();
        let is_covered = queries::coverage::includes(coverage, &self.0.zone_queries.own_zone_name);
        self.ask(move |node| view::zone_reports::name_in_zone(node, &name, node.zone()))
            .await
            .filter(|_| is_covered)
    }

    async fn shutdown(&self) {
        self.shut_down_after_delay().await;
    }

    fn shutdown_delay(&self) -> Duration {
        self.configured_shutdown_delay()
    }
}

/// Waits for a disk write, with a timeout in case the disk hangs.
async fn with_write_timeout(write: impl Future<Output = Result<(), ApiError>>) -> Result<(), ApiError> {
    timeout(DISK_WRITE_TIMEOUT, write).await.unwrap_or_else(|_| {
        Err(ApiError::unavailable(
            "the node has not yet written the change to its disk; the change takes effect once it is \
             written",
        )
        .fix("check the disk with `orbweave doctor`, then see `orbweave get` for the current state"))
    })
}
