//! Join tickets on a running node: drives the [ticket ledger](orbweave_trust::ledger) with the disk and the network.
//!
//! A node that may admit exchanges a ticket with all others for every change and join. Periodically and
//! for a listing, it compares digests first. Other members forward, and some keep [snapshots].

mod exchange;
mod file;
mod joining;
mod snapshots;
mod transport;

pub use snapshots::{TicketSnapshot, save_snapshots};
pub use transport::{JOIN_QUERY, OFFER_QUERY};

use super::peer_limits::PeerSemaphores;
use super::query::{CALL_BYTES_MAX, QUERY_STEP_TIMEOUT};
use crate::clock::{MeshClock, wall_now};
use crate::inbox::ActorHandle;
use arc_swap::ArcSwap;
use exchange::{LedgerExchange, Offering, Pending, Recipients};
use file::LedgerFile;
use orbweave_api::ApiError;
use orbweave_api::ticket::{TicketList, TicketRemoval, TicketState, TicketView};
use orbweave_core::Node;
use orbweave_dir::{KeyFile, StateDir, random_bytes};
use orbweave_ingress::frame;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_model::{Hash, Labels, NodeId};
use orbweave_net::{Net, RecvStream, SendStream};
use orbweave_trust::ledger::{self, Admitter, TicketLedger, TicketProof, TicketRefusal, TicketSummary};
use orbweave_trust::{Authority, CERTIFICATE_BYTES_MAX, Ticket, TicketError};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{Instant, timeout};
use transport::{ForwardedJoin, JoinVerdict, Offer, OfferReplies, Scope};

/// Maximum number of offers that are served concurrently, in total and for one peer.
const CONCURRENT_OFFERS_MAX: usize = 8;
const OFFERS_PER_PEER_MAX: usize = 3;
/// Maximum number of join requests that this node forwards concurrently, and that it serves for one peer.
const FORWARDED_JOINS_MAX: usize = 32;
/// Maximum number of addresses of each other admitting node in a ticket.
const ADDRESSES_PER_ADMITTER_MAX: usize = 2;
/// Minimum number of digits that identify a ticket. `ticket ls` shows this many.
const ID_DIGITS_MIN: usize = 10;

/// A node's ticket service.
pub struct TicketService {
    dir: StateDir,
    genesis: Vec<u8>,
    authority: Arc<ArcSwap<Authority>>,
    actor: ActorHandle,
    net: Net,
    clock: MeshClock,
    ledger_file: LedgerFile,
    /// The snapshots of other admitting nodes, once they are loaded. It is locked while they change.
    snapshots: Mutex<Option<Vec<TicketSnapshot>>>,
    started_at: Instant,
    /// The latest exchange. It is locked during an exchange, so that concurrent callers share the next one.
    last_exchange: Mutex<Option<Arc<LedgerExchange>>>,
    /// The same for exchanges that start with a probe.
    last_probe: Mutex<Option<Arc<LedgerExchange>>>,
    exchange_signal: Notify,
    pending: std::sync::Mutex<Pending>,
    offer_permits: (PeerSemaphores, Semaphore),
    forwarded_join_permits: PeerSemaphores,
    forwarding_permits: Semaphore,
}

/// The reason why this node cannot use its ledger. The ledger is unchanged.
#[derive(Debug, thiserror::Error)]
enum LedgerError {
    #[error("this node cannot admit new members ({0})")]
    MayNotAdmit(String),
    #[error("{0}")]
    Failed(String),
}

impl From<LedgerError> for ApiError {
    fn from(error: LedgerError) -> Self {
        match error {
            LedgerError::MayNotAdmit(_) => Self::refused(error.to_string())
                .fix("run this command on a node that holds a valid admission.key"),
            LedgerError::Failed(why) => Self::internal(why).fix("check the disk with `orbweave doctor`"),
        }
    }
}

impl TicketService {
    /// Creates the service, and starts its periodic exchanges, which end with the node.
    pub fn start(
        dir: StateDir,
        genesis: Vec<u8>,
        authority: Arc<ArcSwap<Authority>>,
        (actor, net, clock): (ActorHandle, Net, MeshClock),
    ) -> Arc<Self> {
        let stopped = actor.wait_until_stopped();
        let tickets = Arc::new(Self {
            ledger_file: LedgerFile::new(dir.clone(), actor.clone()),
            snapshots: Mutex::default(),
            dir,
            genesis,
            authority,
            actor,
            net,
            clock,
            started_at: Instant::now(),
            last_exchange: Mutex::default(),
            last_probe: Mutex::default(),
            exchange_signal: Notify::new(),
            pending: Default::default(),
            offer_permits: (PeerSemaphores::new(OFFERS_PER_PEER_MAX), Semaphore::new(CONCURRENT_OFFERS_MAX)),
            forwarded_join_permits: PeerSemaphores::new(FORWARDED_JOINS_MAX),
            forwarding_permits: Semaphore::new(FORWARDED_JOINS_MAX),
        });
        let exchanging = Arc::clone(&tickets).exchange_periodically();
        tokio::spawn(async move {
            tokio::select! {
                () = exchanging => {}
                () = stopped => {}
            }
        });
        tickets
    }

    /// Creates a ticket, and copies it to the admitting nodes that can be reached. The addresses of those in this
    /// zone are appended to `addresses`.
    pub async fn create(
        self: &Arc<Self>,
        mut addresses: Vec<SocketAddr>,
        uses: u32,
        ttl: Duration,
        labels: Labels,
    ) -> Result<Ticket, ApiError> {
        for address in self.actor.query_node(other_admitters_addresses).await.unwrap_or_default() {
            if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let this = Arc::clone(self);
        let issued =
            tokio::task::spawn_blocking(move || this.issue_locally(addresses, uses, ttl, labels)).await;
        let ticket = issued.map_err(|e| ApiError::internal(e.to_string()))??;
        // The ticket already works here, and periodic exchanges make up for a failure.
        let id = Hash::of(&ticket.token);
        let _ = self.exchange_ticket(id).await;
        // The others do not know yet which nodes hold it.
        self.announce_change(id);
        Ok(ticket)
    }

    /// Creates a ticket and persists it on this node. Blocks on the disk.
    pub fn issue_locally(
        &self,
        addresses: Vec<SocketAddr>,
        uses: u32,
        ttl: Duration,
        labels: Labels,
    ) -> Result<Ticket, ApiError> {
        if !labels.is_empty() && self.has_site_key() {
            return Err(ApiError::refused(
                "this node's admission key belongs to one site, and gives no trusted labels",
            )
            .fix("create the ticket on a node with the mesh's admission key"));
        }
        let token = random_bytes().map_err(|e| ApiError::internal(e.to_string()))?;
        let expires = wall_now() + ttl;
        let issue = |me: &Admitter<'_>| {
            self.ledger_file
                .update(me, |ledger| ledger.issue_with_labels(me, &token, (uses, expires), labels))
        };
        match self.with_admission_key(issue)?.map_err(LedgerError::Failed)? {
            Ok(()) => Ok(Ticket {
                mesh: self.actor.mesh_id(),
                issuer: self.actor.id(),
                addresses,
                token,
                expires,
                uses,
            }),
            Err(TicketError::TooMany) => Err(ApiError::refused("the mesh has too many unexpired tickets")
                .fix("remove some with `orbweave ticket rm`, or wait until some expire")),
            Err(error) => Err(ApiError::refused(error.to_string())),
        }
    }

    /// Lists the unexpired tickets of all admitting nodes that can be reached.
    pub async fn list(self: &Arc<Self>) -> Result<TicketList, ApiError> {
        let exchange = self.reconcile(Recipients::AllWithLinkedLeaves).await?;
        let mut tickets = self.unexpired_tickets().await?;
        tickets.sort_by_key(|ticket| ticket.expires);
        let unreached = self.unreached_admitters(&exchange, &tickets).await;
        let views = move |node: &Node| tickets.into_iter().map(|ticket| ticket_view(node, ticket)).collect();
        let tickets = self.actor.query_node(views).await;
        Ok(TicketList {
            tickets: tickets.ok_or_else(|| ApiError::unavailable("the node is stopping"))?,
            unreached,
        })
    }

    /// Removes the ticket whose ID starts with `prefix`, here and on the admitting nodes that can be reached.
    /// Removing a ticket again is not an error.
    pub async fn remove(self: &Arc<Self>, prefix: &str) -> Result<TicketRemoval, ApiError> {
        const LIST_TICKETS_HINT: &str = "see `orbweave ticket ls`";
        if prefix.len() < ID_DIGITS_MIN || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let error = format!("a ticket's ID has at least {ID_DIGITS_MIN} hexadecimal digits");
            return Err(ApiError::bad_request(error).fix(LIST_TICKETS_HINT));
        }
        let prefix = prefix.to_ascii_lowercase();
        let mut matching = self.find_by_prefix(&prefix).await?;
        if matching.is_empty() {
            let exchange = self.exchange_ledgers(Instant::now()).await?;
            matching = self.find_by_prefix(&prefix).await?;
            if matching.is_empty() && !exchange.silent_admitters.is_empty() {
                let error = format!("no admitting node that could be reached knows the ticket {prefix}");
                return Err(ApiError::unavailable(error).fix(LIST_TICKETS_HINT));
            }
        }
        let id = match matching.as_slice() {
            [ticket] => ticket.id,
            [] => {
                return Err(ApiError::not_found(format!("no unexpired ticket has the ID {prefix}"))
                    .fix(LIST_TICKETS_HINT));
            }
            _ => {
                return Err(ApiError::bad_request(format!("the IDs of several tickets start with {prefix}"))
                    .fix("pass the full ID, from `orbweave ticket ls -o json`"));
            }
        };
        self.update_ledger(move |ledger, _| ledger.remove(&id)).await?;
        let exchange = self.send_and_merge(Offering::Ledger, Recipients::AllWithLeaves).await?;
        // A holder of any ticket may have received this one too, in an exchange whose reply was lost.
        let mut unreached = self.unreached_admitters(&exchange, &self.unexpired_tickets().await?).await;
        if self.update_ledger(move |ledger, _| ledger.has_unlisted_holders(&id)).await? {
            let silent = self.actor.query_node(move |node| exchange.unconfirmed_leaves(node)).await;
            unreached.extend(silent.ok_or_else(|| ApiError::unavailable("the node is stopping"))?);
        }
        Ok(TicketRemoval { id, unreached })
    }

    /// Returns whether this node may admit, and knows an unexpired ticket with this ID.
    pub async fn knows_ticket(self: &Arc<Self>, id: Hash) -> bool {
        self.unexpired_tickets().await.is_ok_and(|tickets| tickets.iter().any(|ticket| ticket.id == id))
    }

    /// Serves a member's query of the kind [`OFFER_QUERY`] or [`JOIN_QUERY`].
    pub async fn serve_query(
        self: &Arc<Self>,
        peer: NodeId,
        kind: u8,
        send: &mut SendStream,
        recv: &mut RecvStream,
    ) -> io::Result<()> {
        let response = if kind == JOIN_QUERY {
            let _permit =
                self.forwarded_join_permits.for_peer(peer).try_acquire_owned().map_err(io::Error::other)?;
            let read = frame::read_head(
                "a forwarded join",
                recv,
                2 * TicketProof::BYTES_MAX.max(CERTIFICATE_BYTES_MAX),
            );
            let ForwardedJoin { node, request } = timeout(QUERY_STEP_TIMEOUT, read).await??;
            let verdict = match self.handle_forwarded_join(node, &request).await {
                Ok(response) => JoinVerdict { response: response.into(), refusal: None },
                Err(reason) => JoinVerdict { response: Vec::new().into(), refusal: Some(reason) },
            };
            frame::head_bytes(&verdict, CALL_BYTES_MAX)
        } else {
            let (per_peer, total) = &self.offer_permits;
            let acquire = async { (per_peer.for_peer(peer).acquire_owned().await, total.acquire().await) };
            let _permits = timeout(QUERY_STEP_TIMEOUT, acquire).await?;
            let read = frame::read_head("a ticket offer", recv, CALL_BYTES_MAX);
            let offer = self.check_before_forwarding(timeout(QUERY_STEP_TIMEOUT, read).await??).await?;
            frame::head_bytes(&self.handle_offer(offer).await, CALL_BYTES_MAX)
        };
        let response = response.ok_or_else(|| io::Error::other("the response is too long"))?;
        timeout(QUERY_STEP_TIMEOUT, send.write_all(&response)).await??;
        send.finish()
    }

    /// Rejects an offer that is to be passed on unless an admitting node signed it. Otherwise, any member could
    /// have its data copied to every zone.
    async fn check_before_forwarding(&self, offer: Offer) -> io::Result<Offer> {
        if offer.forwarding_scope == Scope::RecipientOnly {
            return Ok(offer);
        }
        let (authority, now) = (self.authority.load_full(), self.clock.corrected_wall_time());
        let check =
            move || ledger::is_authorised_update(&authority, now, &offer.signed_update).then_some(offer);
        let checked = tokio::task::spawn_blocking(check).await?;
        checked.ok_or_else(|| io::Error::other(ledger::LedgerUpdateError::Unauthorised))
    }

    /// Passes an offer on within its scope, and merges it if this node is an addressee that may admit.
    async fn handle_offer(
        self: &Arc<Self>,
        Offer { forwarding_scope: scope, signed_update: signed, destination }: Offer,
    ) -> OfferReplies {
        let (net, signed) = (self.net.clone(), Arc::new(signed));
        let plan = self.actor.query_node(move |node| {
            let destination = destination.filter(|to| to.zone != node.zone());
            let is_addressee = destination.is_none() && scope != Scope::OtherZones;
            let routes = match (scope, destination) {
                (Scope::RecipientOnly, _) => Vec::new(),
                (_, Some(leaf)) => vec![transport::route_towards(node, &net, leaf)],
                (Scope::Zone, None) => transport::routes_within_zone(node, &net, &BTreeSet::new()),
                (Scope::OtherZones, None) => transport::routes_to_other_zones(node, &net, false),
            };
            (routes, is_addressee, node.has_admission_key(node.id()) == Some(true), node.name(node.id()))
        });
        let (routes, is_addressee, should_admit, name) = plan.await.unwrap_or_default();
        let forwarding = async {
            let replies = transport::send_offer(&self.net, routes, &signed).await;
            replies.into_iter().fold(OfferReplies::default(), OfferReplies::and)
        };
        if !is_addressee {
            return forwarding.await;
        }
        let offer = Arc::clone(&signed);
        let merge = move |ledger: &mut TicketLedger, me: &Admitter<'_>| {
            (!me.authority.is_site_key(&me.key.public(), me.now))
                .then(|| ledger.merge_offer(me, &offer))
                .transpose()
        };
        let (mut replies, own) = tokio::join!(forwarding, self.update_ledger(merge));
        match own {
            Ok(Ok(reply)) => replies.signed_replies.extend(reply.map(Into::into)),
            Err(LedgerError::MayNotAdmit(_)) if !should_admit => {}
            failed => {
                tracing::debug!(
                    "cannot merge the tickets of another node: {:?}",
                    failed.map(|reply| reply.err())
                );
                replies
                    .unreached_recipients
                    .push(transport::UnreachedRecipient { node: Some(self.actor.id()), name });
            }
        }
        replies
    }

    async fn find_by_prefix(self: &Arc<Self>, prefix: &str) -> Result<Vec<TicketSummary>, LedgerError> {
        let mut tickets = self.unexpired_tickets().await?;
        tickets.retain(|ticket| ticket.id.to_string().starts_with(prefix));
        Ok(tickets)
    }

    async fn unexpired_tickets(self: &Arc<Self>) -> Result<Vec<TicketSummary>, LedgerError> {
        self.update_ledger(|ledger, me| {
            ledger.tickets(me).into_iter().filter(|t| me.now < t.expires).collect()
        })
        .await
    }

    /// Runs `change` on the ledger and persists the result, if this node may admit.
    async fn update_ledger<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut TicketLedger, &Admitter<'_>) -> T + Send + 'static,
    ) -> Result<T, LedgerError> {
        self.run_as_admitter(|this, me| this.ledger_file.update(me, |ledger| change(ledger, me)))
            .await?
            .map_err(LedgerError::Failed)
    }

    /// Runs `work` on a thread that may block, if this node may admit.
    async fn run_as_admitter<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &Admitter<'_>) -> T + Send + 'static,
    ) -> Result<T, LedgerError> {
        let this = Arc::clone(self);
        let task = tokio::task::spawn_blocking(move || this.with_admission_key(|me| work(&this, me)));
        task.await.map_err(|e| LedgerError::Failed(e.to_string()))?
    }

    /// Returns whether this node may admit only to its site. Its tickets then stay on this node. Blocks on the disk.
    fn has_site_key(&self) -> bool {
        self.with_admission_key(|me| me.authority.is_site_key(&me.key.public(), me.now)).unwrap_or(false)
    }

    /// Runs `work` if this node may admit. The key is read every time, so that it can be added or removed while
    /// the node runs.
    fn with_admission_key<T>(&self, work: impl FnOnce(&Admitter<'_>) -> T) -> Result<T, LedgerError> {
        let key =
            self.dir.read_key(KeyFile::Admission).map_err(|e| LedgerError::MayNotAdmit(e.to_string()))?;
        let (node, authority, now) =
            (self.actor.id(), self.authority.load_full(), self.clock.corrected_wall_time());
        if authority.is_revoked(&node.into()) {
            return Err(LedgerError::MayNotAdmit("it was revoked".to_owned()));
        }
        if !authority.may_admit(&key.public(), now) {
            let why = "its admission.key was revoked, has expired or never had the role `admit`";
            return Err(LedgerError::MayNotAdmit(why.to_owned()));
        }
        Ok(work(&Admitter { node, key: &key, authority: &authority, now }))
    }
}

fn other_admitters_addresses(node: &Node) -> Vec<SocketAddr> {
    let admits = |id: NodeId| id != node.id() && node.has_admission_key(id) == Some(true);
    let admitters =
        node.members().into_iter().filter(|member| admits(member.node) && !member.info.is_scheduled());
    admitters
        .flat_map(|member| member.info.socket_addresses().into_iter().take(ADDRESSES_PER_ADMITTER_MAX))
        .collect()
}

fn ticket_view(node: &Node, ticket: TicketSummary) -> TicketView {
    let TicketSummary { id, issuer, expires, max_uses: uses, joined_nodes: joined, refusal, .. } = ticket;
    let state = match refusal {
        None => TicketState::Valid,
        Some(TicketRefusal::UsedUp(_)) => TicketState::UsedUp,
        Some(TicketRefusal::Removed) => TicketState::Removed,
        Some(_) => TicketState::Untrusted,
    };
    TicketView { id, state, issuer, issuer_name: node.name(issuer), expires_ms: expires.0, uses, joined }
}
