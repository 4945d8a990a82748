//! Keeps this node's ledger equal to those of the other admitting nodes.

use super::transport::{self, OfferReplies};
use super::{LedgerError, TicketService};
use orbweave_api::ticket::UnreachedAdmitter;
use orbweave_core::Node;
use orbweave_core::cordon::Service;
use orbweave_dir::random_bytes;
use orbweave_model::{Hash, NodeId};
use orbweave_state::membership::MemberState;
use orbweave_trust::ledger::{Admitter, LedgerUpdateError, TicketLedger, TicketSummary};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Interval between periodic exchanges after a new link or a join. It then doubles up to the maximum.
const EXCHANGE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const EXCHANGE_INTERVAL_MAX: Duration = Duration::from_secs(64);

/// The outcome of an exchange with all other admitting nodes.
pub struct LedgerExchange {
    pub started_at: Instant,
    /// This node, and the nodes whose reply was verified.
    pub confirmed_nodes: BTreeSet<NodeId>,
    /// The nodes and zones that were addressed, and did not reply.
    pub silent_admitters: Vec<UnreachedAdmitter>,
    /// Whether a node replied to a probe that its ledger differs.
    ledgers_differ: bool,
}

impl TicketService {
    pub(super) async fn exchange_periodically(self: Arc<Self>) {
        let mut interval = EXCHANGE_INTERVAL_MIN;
        loop {
            // The node may have been given the admission key since it stored them.
            if let Err(error) = self.merge_snapshots(Vec::new()).await {
                tracing::warn!(%error, "cannot use the copies of other nodes' tickets");
            }
            sleep(EXCHANGE_INTERVAL_MIN).await;
            if let Err(LedgerError::Failed(error)) = self.exchange_if_different(Instant::now()).await {
                tracing::warn!(%error, "cannot store the tickets of other admitting nodes");
            }
            interval = match timeout(interval, self.exchange_signal.notified()).await {
                Ok(()) => EXCHANGE_INTERVAL_MIN,
                Err(_) => EXCHANGE_INTERVAL_MAX.min(2 * interval),
            };
        }
    }

    /// Exchanges ledgers with all other admitting nodes, unless an exchange has started after `since`.
    pub(super) async fn exchange_ledgers(
        self: &Arc<Self>,
        since: Instant,
    ) -> Result<Arc<LedgerExchange>, LedgerError> {
        let mut last = self.last_exchange.lock().await;
        if let Some(exchange) = last.as_ref().filter(|exchange| exchange.started_at > since) {
            return Ok(Arc::clone(exchange));
        }
        let exchange = self.send_and_merge(TicketLedger::encode_offer).await?;
        Ok(Arc::clone(last.insert(exchange)))
    }

    /// Like [`Self::exchange_ledgers`], but sends a probe first, and the ledger only if another node's differs.
    pub(super) async fn exchange_if_different(
        self: &Arc<Self>,
        since: Instant,
    ) -> Result<Arc<LedgerExchange>, LedgerError> {
        let mut last = self.last_probe.lock().await;
        if let Some(exchange) = last.as_ref().filter(|exchange| exchange.started_at > since) {
            return Ok(Arc::clone(exchange));
        }
        let mut exchange = self.send_and_merge(TicketLedger::encode_probe).await?;
        if exchange.ledgers_differ {
            exchange = self.exchange_ledgers(Instant::now()).await?;
        }
        Ok(Arc::clone(last.insert(exchange)))
    }

    async fn send_and_merge(
        self: &Arc<Self>,
        create_offer: fn(&TicketLedger, &Admitter<'_>, [u8; 32]) -> Vec<u8>,
    ) -> Result<Arc<LedgerExchange>, LedgerError> {
        let started_at = Instant::now();
        let nonce = random_bytes().map_err(|e| LedgerError::Failed(e.to_string()))?;
        let (offer, tickets) = self
            .update_ledger(move |ledger, me| (create_offer(ledger, me, nonce), ledger.tickets(me)))
            .await?;
        let holders: BTreeSet<NodeId> = tickets.into_iter().flat_map(|ticket| ticket.storing_nodes).collect();
        let (net, has_site_key) =
            (self.net.clone(), self.run_as_admitter(|this, _| this.has_site_key()).await?);
        let routes = self.actor.query_node(move |node| {
            if has_site_key {
                return Vec::new();
            }
            let mut routes = transport::routes_within_zone(node, &net, &holders);
            routes.extend(transport::routes_to_other_zones(node, &net, true));
            routes
        });
        let routes = routes.await.ok_or_else(|| LedgerError::Failed("the node is stopping".to_owned()))?;
        let OfferReplies { signed_replies: signed, unreached_recipients: unreached } =
            transport::send_offer(&self.net, routes, &offer).await;
        let offer = Hash::of(&offer);
        let merge = move |ledger: &mut TicketLedger, me: &Admitter<'_>| {
            signed.iter().map(|reply| ledger.merge_reply(me, offer, reply)).collect::<Vec<_>>()
        };
        let senders = self.update_ledger(merge).await?;
        let has_difference = senders.contains(&Err(LedgerUpdateError::LedgersDiffer));
        let confirmed = senders.into_iter().flatten().chain([self.actor.id()]).collect();
        let silent =
            unreached.into_iter().map(|u| UnreachedAdmitter { node: u.node, name: u.name }).collect();
        Ok(Arc::new(LedgerExchange {
            started_at,
            confirmed_nodes: confirmed,
            silent_admitters: silent,
            ledgers_differ: has_difference,
        }))
    }

    /// Returns the nodes and zones that may have missed an exchange. Each holder of `tickets` counts unless its
    /// signed reply has arrived, so a forwarding node cannot hide it.
    pub(super) async fn unreached_admitters(
        &self,
        exchange: &LedgerExchange,
        tickets: &[TicketSummary],
    ) -> Vec<UnreachedAdmitter> {
        let mut unreached = exchange.silent_admitters.clone();
        let holders = tickets.iter().flat_map(|ticket| ticket.storing_nodes.iter().copied());
        let unlisted: BTreeSet<NodeId> =
            holders.filter(|id| !unreached.iter().any(|u| u.node == Some(*id))).collect();
        for id in unlisted.difference(&exchange.confirmed_nodes).copied() {
            // `revoke` needs the whole ID of a node that it does not know.
            let name =
                self.actor.query_node(move |node| node.name(id)).await.filter(|name| *name != id.short());
            let name = name.unwrap_or_else(|| id.to_string());
            unreached.push(UnreachedAdmitter { node: Some(id), name });
        }
        unreached.retain(|u| u.node.is_none_or(|id| !exchange.confirmed_nodes.contains(&id)));
        // A node that was retired and stopped admits nobody.
        let is_retired = |node: &Node, id| {
            node.service(id) == Service::Drained
                && !node.is_drained_keeping_data(id)
                && node.member_state(id) == MemberState::Left
        };
        let ids: Vec<NodeId> = unreached.iter().filter_map(|u| u.node).collect();
        let retired =
            self.actor.query_node(move |node| ids.into_iter().filter(|id| is_retired(node, *id)).collect());
        let retired: Vec<NodeId> = retired.await.unwrap_or_default();
        unreached.retain(|u| u.node.is_none_or(|id| !retired.contains(&id)));
        unreached.sort();
        unreached.dedup();
        unreached
    }
}
