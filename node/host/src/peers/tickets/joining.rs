//! Serves join requests: issues a certificate if this node may admit, and otherwise forwards the request.

use super::transport::{self, ForwardedJoin, JOIN_QUERY, JoinVerdict};
use super::{LedgerError, TicketService};
use crate::peers::query;
use crate::state_dir::admission_grants::AdmissionGrants;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use orbweave_api::handshake::{
    JOIN_DOCUMENTS_MAX, JoinRequest, JoinResponse, JoinZone, TRY_AGAIN_SUFFIX, is_temporary_refusal,
};
use orbweave_model::{Hash, Labels, NodeId};
use orbweave_trust::ledger::{Admitter, TicketCredential, TicketProof, TicketRefusal};
use orbweave_trust::{Certificate, CertificateError, Strict};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time after startup during which a join waits for the ticket's other holders. This node may have missed a
/// removal or a use, and needs that long to establish its links.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
const STARTUP_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Age up to which an exchange shows that a ticket is unknown. It limits the exchanges that unauthenticated peers
/// can cause.
const UNKNOWN_TICKET_CACHE_TIME: Duration = Duration::from_secs(1);
/// Number of admitting nodes to which a join request is forwarded concurrently. It takes only one use.
const FORWARDING_FAN_OUT: usize = 3;

/// A joining node's evidence that it holds a ticket.
#[derive(Clone)]
enum TicketEvidence {
    Token([u8; 32]),
    Proof(TicketProof),
}

impl TicketEvidence {
    fn as_ticket_claim(&self) -> TicketCredential<'_> {
        match self {
            Self::Token(token) => TicketCredential::Token(token),
            Self::Proof(proof) => TicketCredential::Proof(proof),
        }
    }
}

/// The outcome of a join request that this node was able to decide: the response, or the reason for refusing.
type JoinDecision = Result<Vec<u8>, String>;

impl TicketService {
    /// Handles the join request of `peer`, whose key the connection has authenticated.
    pub async fn handle_join(self: &Arc<Self>, peer: NodeId, bytes: &[u8]) -> JoinDecision {
        let request = JoinRequest::decode(bytes).map_err(|e| e.to_string())?;
        self.check_zone_limits(bytes).await?;
        let decided = match (request.certificate, TicketProof::decode(bytes)) {
            (Some(old), _) => match self.renew(peer, old.into()).await {
                Err(LedgerError::MayNotAdmit(_)) => return self.forward_join(peer, bytes).await,
                decided => decided,
            },
            (None, Ok(proof)) => match self.redeem(peer, request.name, TicketEvidence::Proof(proof)).await {
                Err(LedgerError::MayNotAdmit(_)) => return self.forward_join(peer, bytes).await,
                decided => decided,
            },
            (None, Err(_)) => self.redeem(peer, request.name, TicketEvidence::Token(request.token)).await,
        };
        self.add_admission_grants(decided.unwrap_or_else(refuse_temporarily)?).await
    }

    /// Refuses a node that would add one zone too many, before its ticket is used.
    async fn check_zone_limits(&self, request: &[u8]) -> Result<(), String> {
        let Some(zone) = JoinZone::of_request(request) else { return Ok(()) };
        let refusal = self.actor.query_node(move |node| {
            let is_known = || {
                node.zone_statuses().contains_key(&zone.name)
                    || node.zones().iter().any(|of| of.name == zone.name)
            };
            zone.refusal_if_new(node.zone_counts()).filter(|_| !is_known())
        });
        refusal.await.flatten().map_or(Ok(()), Err)
    }

    /// Handles a join request that a member has forwarded. Only a proof or an old certificate is accepted, because
    /// they name `node`.
    pub(super) async fn handle_forwarded_join(self: &Arc<Self>, node: NodeId, bytes: &[u8]) -> JoinDecision {
        let decided = match JoinRequest::decode(bytes).ok().and_then(|request| request.certificate) {
            Some(old) => self.renew(node, old.into()).await,
            None => {
                let proof = TicketProof::decode(bytes).map_err(|e| e.to_string())?;
                self.redeem(node, proof.node_name.clone(), TicketEvidence::Proof(proof)).await
            }
        };
        self.add_admission_grants(decided.unwrap_or_else(refuse_temporarily)?).await
    }

    /// Adds the records that the joining node needs to start to this node's own response.
    async fn add_admission_grants(&self, response: Vec<u8>) -> JoinDecision {
        let response = JoinResponse::decode(&response).map_err(|e| e.to_string())?;
        let grants = self.actor.query_node(AdmissionGrants::of_node).await;
        Ok(grants.ok_or_else(|| format!("the node is stopping{TRY_AGAIN_SUFFIX}"))?.encode_with(response))
    }

    /// Replaces the certificate of a member that no node of its zone has renewed.
    async fn renew(self: &Arc<Self>, node: NodeId, old: Vec<u8>) -> Result<JoinDecision, LedgerError> {
        self.run_as_admitter(move |this, me| {
            let verified = Certificate::verify_without_dates(&old, me.authority, me.now, &Strict);
            let draft = verified.and_then(|old| old.successor(me.authority, me.key.public(), me.now));
            this.issue_certificate(me, node, draft, Certificate::labels_unchecked(&old))
        })
        .await
    }

    /// Admits a new node. The response is returned only after the ticket's use is persisted and confirmed.
    async fn redeem(
        self: &Arc<Self>,
        node: NodeId,
        name: String,
        evidence: TicketEvidence,
    ) -> Result<JoinDecision, LedgerError> {
        // Validate the name and the key first, so that an invalid request takes no use.
        let issue = |labels| {
            let name = name.clone();
            self.run_as_admitter(move |this, me| {
                let draft =
                    Certificate::draft(me.authority, node, &name, me.key.public(), me.now, None, me.now.0);
                this.issue_certificate(me, node, draft, labels)
            })
        };
        let verdict = issue(Labels::default()).await?;
        if verdict.is_err() {
            return Ok(verdict);
        }
        let id = evidence.as_ticket_claim().ticket_id();
        let reserve = || {
            let evidence = evidence.clone();
            self.update_ledger(move |ledger, me| ledger.reserve_use(me, evidence.as_ticket_claim(), node))
        };
        let mut reserved = reserve().await?;
        if reserved == Err(TicketRefusal::Unknown) {
            let now = Instant::now();
            let since = now.checked_sub(UNKNOWN_TICKET_CACHE_TIME).unwrap_or(now);
            let exchange = self.exchange_if_different(since).await?;
            reserved = reserve().await?;
            if reserved == Err(TicketRefusal::Unknown) && !exchange.silent_admitters.is_empty() {
                return Ok(Err(format!(
                    "the ticket is unknown to all reachable nodes that can admit new \
                     members{TRY_AGAIN_SUFFIX}"
                )));
            }
        }
        if reserved.is_ok() {
            self.publish_reservation(id).await?;
            reserved = self.update_ledger(move |ledger, me| ledger.confirm_use(me, &id, node)).await?;
            self.announce_change(id);
        }
        Ok(match reserved {
            Ok(()) => match self.find_by_prefix(&id.to_string()).await?.pop() {
                Some(ticket) => issue(ticket.labels).await?,
                None => Err(TicketRefusal::Expired.to_string()),
            },
            Err(refusal @ TicketRefusal::NeedsToken) => Err(format!("{refusal}{TRY_AGAIN_SUFFIX}")),
            Err(refusal) => Err(refusal.to_string()),
        })
    }

    /// Exchanges ledgers after a reservation. Nodes that cannot be reached are skipped, except during startup.
    async fn publish_reservation(self: &Arc<Self>, id: Hash) -> Result<(), LedgerError> {
        loop {
            let exchange = self.exchange_ticket(id).await?;
            if exchange.started_at >= self.started_at + STARTUP_GRACE {
                return Ok(());
            }
            let tickets = self.find_by_prefix(&id.to_string()).await?;
            if tickets
                .iter()
                .flat_map(|ticket| &ticket.storing_nodes)
                .all(|id| exchange.confirmed_nodes.contains(id))
            {
                return Ok(());
            }
            sleep(STARTUP_RETRY_INTERVAL).await;
        }
    }

    fn issue_certificate(
        &self,
        me: &Admitter<'_>,
        node: NodeId,
        draft: Result<Certificate, CertificateError>,
        labels: Labels,
    ) -> JoinDecision {
        let certificate = draft.map_err(|e| e.to_string())?;
        if certificate.node != node {
            return Err("the certificate prepared for the joining node belongs to another node".to_owned());
        }
        if me.authority.is_revoked(&node.into()) {
            return Err("the joining node's key was revoked".to_owned());
        }
        let documents =
            me.authority.documents().take(JOIN_DOCUMENTS_MAX).map(|d| d.to_vec().into()).collect();
        Ok(JoinResponse {
            genesis: self.genesis.clone(),
            certificate: certificate.issue_with_labels(me.key, labels),
            documents,
        }
        .encode())
    }

    /// Forwards a request with a proof or an old certificate to admitting nodes of this zone, and returns the first final verdict.
    async fn forward_join(&self, node: NodeId, request: &[u8]) -> JoinDecision {
        let _permit = self
            .forwarding_permits
            .try_acquire()
            .map_err(|_| format!("the member is busy{TRY_AGAIN_SUFFIX}"))?;
        let net = self.net.clone();
        let routes =
            self.actor.query_node(move |node| transport::routes_within_zone(node, &net, &BTreeSet::new()));
        let admitters = routes.await.unwrap_or_default().into_iter().flat_map(|route| route.next_hops);
        let message = ForwardedJoin { node, request: request.to_vec().into() };
        let mut calls = FuturesUnordered::new();
        for admitter in admitters.take(FORWARDING_FAN_OUT) {
            calls.push(query::call::<JoinVerdict>(&self.net, admitter, JOIN_QUERY, &message));
        }
        let mut reason = format!(
            "the member may not admit nodes, and reaches none in its zone that may{TRY_AGAIN_SUFFIX}"
        );
        while let Some(outcome) = calls.next().await {
            match outcome {
                Ok(Some(JoinVerdict { refusal: None, response })) => return Ok(response.into()),
                Ok(Some(JoinVerdict { refusal: Some(why), .. })) if is_temporary_refusal(&why) => {
                    reason = why
                }
                Ok(Some(JoinVerdict { refusal: Some(why), .. })) => return Err(why),
                Ok(None) | Err(_) => {}
            }
        }
        Err(reason)
    }
}

/// Refuses a request that another node, or this node later, may accept. The peer is not authenticated, so paths and
/// other details go only to the log.
fn refuse_temporarily(error: LedgerError) -> JoinDecision {
    Err(match error {
        LedgerError::MayNotAdmit(_) => format!("the node has no valid admission key{TRY_AGAIN_SUFFIX}"),
        LedgerError::Failed(error) => {
            tracing::warn!(%error, "cannot record the use of a ticket");
            format!("the node cannot record the use of the ticket on its disk{TRY_AGAIN_SUFFIX}")
        }
    })
}
