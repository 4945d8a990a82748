//! Keeps this node's ledger equal to those of the other admitting nodes.

use super::transport::{self, OfferReplies, Route};
use super::{LedgerError, TicketService};
use orbweave_api::ticket::UnreachedAdmitter;
use orbweave_core::Node;
use orbweave_core::cordon::Service;
use orbweave_dir::random_bytes;
use orbweave_model::limit::MEMBERS_MAX;
use orbweave_model::{Hash, NodeId};
use orbweave_net::Net;
use orbweave_state::membership::MemberState;
use orbweave_trust::ledger::{Admitter, LedgerUpdateError, TicketLedger, TicketSummary};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Interval between periodic exchanges after a new link or a join. It then doubles up to the maximum.
const EXCHANGE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const EXCHANGE_INTERVAL_MAX: Duration = Duration::from_secs(64);
/// Interval between the periodic exchanges of a leaf with other zones. Hubs start none with leaves.
const LEAF_EXCHANGE_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// Time for which a running node lets a newly linked one start the exchange, so that only one of them sends its ledger.
const NEWCOMER_HEAD_START: Duration = Duration::from_secs(5);
/// Maximum number of changed tickets that are offered one by one. Probes find the others.
const CHANGED_TICKETS_MAX: usize = 8;

/// The outcome of an exchange with other admitting nodes.
pub struct LedgerExchange {
    pub started_at: Instant,
    /// This node, and the nodes whose reply was verified.
    pub confirmed_nodes: BTreeSet<NodeId>,
    /// The nodes and zones that were addressed, and did not reply.
    pub silent_admitters: Vec<UnreachedAdmitter>,
    /// The next hops of each route on which a node replied to a probe that its ledger differs.
    differing_routes: Vec<Vec<NodeId>>,
    /// The next hops of the routes on which all addressed nodes replied.
    responding_hops: Vec<NodeId>,
}

impl LedgerExchange {
    /// Returns the other leaves in which no node has confirmed the exchange.
    pub fn unconfirmed_leaves(&self, node: &Node) -> Vec<UnreachedAdmitter> {
        let silent = node.zone_statuses().into_iter().filter(|(_, (_, status))| {
            status.is_leaf && !status.nodes.iter().any(|of| self.confirmed_nodes.contains(&of.id))
        });
        silent.map(|(name, _)| UnreachedAdmitter { node: None, name }).collect()
    }
}

#[derive(Clone, Copy)]
pub enum Offering {
    Probe,
    Ticket(Hash),
    Ledger,
}

pub enum Recipients {
    OwnZone,
    /// This zone and the hubs.
    All,
    /// Also the linked leaves that hold tickets.
    AllWithLinkedLeaves,
    /// Also those that other gateways carry.
    AllWithLeaves,
    /// Those whose route starts at one of these peers.
    Via(Vec<NodeId>),
}

/// The reasons for the next periodic exchange.
#[derive(Default)]
pub struct Pending {
    changed_tickets: BTreeSet<Hash>,
    /// When the probe of each new link is due.
    new_links: BTreeMap<NodeId, Instant>,
    /// The gateway that carried this leaf at the last check.
    carrier: Option<NodeId>,
}

impl Pending {
    /// Returns the peers to probe. A leaf's new uplink counts as a new link: the leaf may have known no route to the
    /// hubs until then, and its next periodic exchange is hours away.
    fn due_links(&mut self, now: Instant, carrier: Option<NodeId>) -> Vec<NodeId> {
        if std::mem::replace(&mut self.carrier, carrier) != carrier {
            self.new_links.extend(carrier.map(|gateway| (gateway, now)));
        }
        self.new_links.retain(|_, due_at| now < *due_at + EXCHANGE_INTERVAL_MAX);
        self.new_links.iter().filter(|(_, due_at)| **due_at <= now).map(|(peer, _)| *peer).collect()
    }
}

impl TicketService {
    /// Schedules a probe, because the new link may lead to an admitting node that has missed changes.
    pub fn handle_new_link(&self, peer: NodeId) {
        let is_running = self.started_at.elapsed() > NEWCOMER_HEAD_START;
        let mut pending = self.lock_pending();
        if pending.new_links.len() < MEMBERS_MAX {
            pending.new_links.insert(peer, Instant::now() + NEWCOMER_HEAD_START * u32::from(is_running));
        }
        self.exchange_signal.notify_one();
    }

    /// Schedules an offer of one ticket to the other admitting nodes.
    pub(super) fn announce_change(&self, ticket: Hash) {
        let mut pending = self.lock_pending();
        if pending.changed_tickets.len() < CHANGED_TICKETS_MAX {
            pending.changed_tickets.insert(ticket);
        }
        self.exchange_signal.notify_one();
    }

    fn lock_pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn exchange_periodically(self: Arc<Self>) {
        let (mut interval, mut probed_at, mut crossed_at) =
            (EXCHANGE_INTERVAL_MIN, Instant::now(), Instant::now());
        loop {
            // The node may have been given the admission key since it stored them.
            if let Err(error) = self.merge_snapshots(Vec::new()).await {
                tracing::warn!(%error, "cannot use the copies of other nodes' tickets");
            }
            sleep(EXCHANGE_INTERVAL_MIN).await;
            let mut result = self.exchange_pending().await;
            if probed_at.elapsed() >= EXCHANGE_INTERVAL_MAX {
                let is_leaf =
                    self.actor.query_node(|node| node.uplink_report().is_some()).await == Some(true);
                probed_at = Instant::now();
                let recipients = if is_leaf && crossed_at.elapsed() < LEAF_EXCHANGE_INTERVAL {
                    Recipients::OwnZone
                } else {
                    crossed_at = probed_at;
                    Recipients::All
                };
                result = self.reconcile(recipients).await.and(result);
            }
            if let Err(LedgerError::Failed(error)) = result {
                tracing::warn!(%error, "cannot store the tickets of other admitting nodes");
            }
            let pause = interval.min(EXCHANGE_INTERVAL_MAX.saturating_sub(probed_at.elapsed()));
            interval = match timeout(pause, self.exchange_signal.notified()).await {
                Ok(()) => EXCHANGE_INTERVAL_MIN,
                Err(_) => EXCHANGE_INTERVAL_MAX.min(2 * interval),
            };
        }
    }

    async fn exchange_pending(self: &Arc<Self>) -> Result<(), LedgerError> {
        let carrier = self.actor.query_node(|node| node.uplink_report()?.gateway).await.flatten();
        let now = Instant::now();
        let (tickets, peers) = {
            let mut pending = self.lock_pending();
            (std::mem::take(&mut pending.changed_tickets), pending.due_links(now, carrier))
        };
        for ticket in tickets {
            let offered = self.send_and_merge(Offering::Ticket(ticket), Recipients::All).await?;
            self.send_ledger_where_different(offered).await?;
        }
        if !peers.is_empty() {
            let responding = self.reconcile(Recipients::Via(peers)).await?.responding_hops;
            self.lock_pending().new_links.retain(|peer, due_at| *due_at > now || !responding.contains(peer));
        }
        Ok(())
    }

    /// Exchanges one ticket with all other admitting nodes. Concurrent callers share an exchange of the whole ledger.
    pub(super) async fn exchange_ticket(
        self: &Arc<Self>,
        id: Hash,
    ) -> Result<Arc<LedgerExchange>, LedgerError> {
        let Ok(_guard) = self.last_exchange.try_lock() else {
            return self.exchange_ledgers(Instant::now()).await;
        };
        let offered = self.send_and_merge(Offering::Ticket(id), Recipients::All).await?;
        Ok(Arc::new(self.send_ledger_where_different(offered).await?))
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
        let exchange = self.send_and_merge(Offering::Ledger, Recipients::All).await?;
        Ok(Arc::clone(last.insert(Arc::new(exchange))))
    }

    /// Like [`Self::exchange_ledgers`], but with [`Self::reconcile`].
    pub(super) async fn exchange_if_different(
        self: &Arc<Self>,
        since: Instant,
    ) -> Result<Arc<LedgerExchange>, LedgerError> {
        let mut last = self.last_probe.lock().await;
        if let Some(exchange) = last.as_ref().filter(|exchange| exchange.started_at > since) {
            return Ok(Arc::clone(exchange));
        }
        Ok(Arc::clone(last.insert(Arc::new(self.reconcile(Recipients::All).await?))))
    }

    /// Sends a probe, and the ledger only to the nodes whose own differs.
    pub(super) async fn reconcile(
        self: &Arc<Self>,
        recipients: Recipients,
    ) -> Result<LedgerExchange, LedgerError> {
        let probed = self.send_and_merge(Offering::Probe, recipients).await?;
        // If this node is behind, one reply brings it up to date, and the others need not repeat it.
        if let [first, _, ..] = &probed.differing_routes[..] {
            self.send_and_merge(Offering::Ledger, Recipients::Via(first.clone())).await?;
        }
        self.send_ledger_where_different(probed).await
    }

    async fn send_ledger_where_different(
        self: &Arc<Self>,
        mut exchange: LedgerExchange,
    ) -> Result<LedgerExchange, LedgerError> {
        let hops = std::mem::take(&mut exchange.differing_routes).concat();
        if !hops.is_empty() {
            exchange.responding_hops.retain(|hop| !hops.contains(hop));
            let sent = self.send_and_merge(Offering::Ledger, Recipients::Via(hops)).await?;
            exchange.confirmed_nodes.extend(sent.confirmed_nodes);
            exchange.silent_admitters.extend(sent.silent_admitters);
            exchange.responding_hops.extend(sent.responding_hops);
        }
        Ok(exchange)
    }

    pub(super) async fn send_and_merge(
        self: &Arc<Self>,
        offering: Offering,
        recipients: Recipients,
    ) -> Result<LedgerExchange, LedgerError> {
        let started_at = Instant::now();
        let nonce = random_bytes().map_err(|e| LedgerError::Failed(e.to_string()))?;
        let encode = move |ledger: &mut TicketLedger, me: &Admitter<'_>| {
            let offer = match offering {
                Offering::Probe => ledger.encode_probe(me, nonce),
                Offering::Ticket(id) => ledger.encode_partial_offer(me, nonce, &id),
                Offering::Ledger => ledger.encode_offer(me, nonce),
            };
            (offer, ledger.tickets(me))
        };
        let (offer, tickets) = self.update_ledger(encode).await?;
        let holders: BTreeSet<NodeId> = tickets.into_iter().flat_map(|ticket| ticket.storing_nodes).collect();
        let (net, has_site_key) =
            (self.net.clone(), self.run_as_admitter(|this, _| this.has_site_key()).await?);
        let routes = self.actor.query_node(move |node| match has_site_key {
            true => Vec::new(),
            false => recipients.routes(node, &net, &holders),
        });
        let routes = routes.await.ok_or_else(|| LedgerError::Failed("the node is stopping".to_owned()))?;
        let hops: Vec<Vec<NodeId>> = routes.iter().map(|route| route.next_hops.clone()).collect();
        let replies = transport::send_offer(&self.net, routes, &offer).await;
        let offer = Hash::of(&offer);
        self.update_ledger(move |ledger, me| {
            let (mut confirmed_nodes, mut all) = (BTreeSet::from([me.node]), OfferReplies::default());
            let (mut differing_routes, mut responding_hops) = (Vec::new(), Vec::new());
            for (hops, mut replies) in hops.into_iter().zip(replies) {
                let merge = |reply: minicbor::bytes::ByteVec| ledger.merge_reply(me, offer, &reply);
                let senders: Vec<_> = replies.signed_replies.drain(..).map(merge).collect();
                responding_hops.extend(hops.iter().filter(|_| replies.unreached_recipients.is_empty()));
                differing_routes
                    .extend(senders.contains(&Err(LedgerUpdateError::LedgersDiffer)).then_some(hops));
                confirmed_nodes.extend(senders.into_iter().flatten());
                all = all.and(replies);
            }
            let silent = all.unreached_recipients.into_iter();
            let silent_admitters = silent.map(|u| UnreachedAdmitter { node: u.node, name: u.name }).collect();
            LedgerExchange {
                started_at,
                confirmed_nodes,
                silent_admitters,
                differing_routes,
                responding_hops,
            }
        })
        .await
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

impl Recipients {
    fn routes(&self, node: &Node, net: &Net, holders: &BTreeSet<NodeId>) -> Vec<Route> {
        let mut routes = transport::routes_within_zone(node, net, holders);
        if !matches!(self, Self::OwnZone) {
            routes.extend(transport::routes_to_other_zones(node, net, true));
        }
        if matches!(self, Self::AllWithLinkedLeaves | Self::AllWithLeaves | Self::Via(_)) {
            routes.extend(transport::routes_to_leaves(
                node,
                net,
                holders,
                matches!(self, Self::AllWithLeaves),
            ));
        }
        if let Self::Via(peers) = self {
            routes.retain(|route| route.next_hops.iter().any(|hop| peers.contains(hop)));
        }
        routes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_probed_for_a_minute_and_for_another_once_it_is_the_uplink() {
        let (start, gateway) = (Instant::now(), NodeId([1; 32]));
        let mut pending = Pending { new_links: [(gateway, start)].into(), ..Pending::default() };
        let mut due = |seconds, carrier| pending.due_links(start + Duration::from_secs(seconds), carrier);
        assert_eq!(due(60, None), [gateway]);
        assert_eq!(due(70, None), []);
        assert_eq!(due(600, Some(gateway)), [gateway]);
        assert_eq!(due(660, Some(gateway)), [gateway]);
        assert_eq!(due(670, Some(gateway)), []);
    }
}
