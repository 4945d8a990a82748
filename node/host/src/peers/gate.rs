//! Authorization of links, joins and blob fetches. Makes the node's trust state available to the network
//! layer.

use super::network::OTHER_MESH_REFUSAL_PREFIX;
use super::tickets::TicketService;
use crate::clock::{MeshClock, wall_now};
use crate::inbox::{ActorHandle, Message};
use crate::state_dir::admission_grants::AdmissionGrants;
use arc_swap::ArcSwap;
use orbweave_api::handshake::{Hello, JoinRequest, JoinResponse, TRY_AGAIN_SUFFIX};
use orbweave_core::ZoneMembers;
use orbweave_core::interface::Input;
use orbweave_dir::{KeyFile, StateDir};
use orbweave_model::limit::MEMBERS_MAX;
use orbweave_model::{Hash, MeshId, NodeId, PublicKey, Wall};
use orbweave_net::{BoxFuture, EmulatedLinks, Gate, IncomingStream, Net};
use orbweave_trust::{Authority, Certificate, Roles, Strict, Ticket};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// Version of the protocol between nodes. Only one version exists. The number is sent in the handshake so
/// that future versions can recognize this one, but it is not checked.
const PROTOCOL_VERSION: u32 = 1;

/// The authorizer that the network layer uses to admit peers, join requests and blob fetches. It holds the
/// node's trust state.
pub struct NodeGate {
    dir: StateDir,
    mesh_id: MeshId,
    genesis: Vec<u8>,
    own_certificate: ArcSwap<Vec<u8>>,
    authority: Arc<ArcSwap<Authority>>,
    fetchable_components: ArcSwap<BTreeSet<Hash>>,
    /// The components that a leaf serves only to its own nodes.
    site_only_components: ArcSwap<BTreeSet<Hash>>,
    /// The hashes of the job blobs that members may fetch from this node.
    fetchable_job_blobs: Mutex<BTreeSet<Hash>>,
    /// The peers whose certificates are accepted after their expiry.
    zone_members: ArcSwap<ZoneMembers>,
    /// Peers that have presented a valid certificate since the node started.
    authenticated_peers: Mutex<BTreeSet<NodeId>>,
    node_handles: OnceLock<AuthorizerHandles>,
    /// Held while the admission grants are collected and saved, so that older ones never replace newer ones.
    grants_file_lock: Arc<tokio::sync::Mutex<()>>,
}

/// Handles to the running node that the authorizer uses once the network has started. They are attached later
/// because the authorizer is created first.
pub struct AuthorizerHandles {
    pub actor: ActorHandle,
    pub clock: MeshClock,
    pub emulated_links: Option<EmulatedLinks>,
    pub tickets: Arc<TicketService>,
    /// A callback that serves an incoming stream, or returns the stream if the actor has to handle it.
    pub dispatch_stream: Box<dyn Fn(IncomingStream) -> Option<IncomingStream> + Send + Sync>,
}

impl NodeGate {
    /// Creates a node's authorizer.
    pub fn new(
        dir: StateDir,
        mesh: MeshId,
        genesis: Vec<u8>,
        certificate: Vec<u8>,
        authority: Authority,
    ) -> Arc<Self> {
        Arc::new(Self {
            authenticated_peers: Mutex::default(),
            dir,
            mesh_id: mesh,
            genesis,
            own_certificate: ArcSwap::from_pointee(certificate),
            authority: Arc::new(ArcSwap::from_pointee(authority)),
            fetchable_components: ArcSwap::default(),
            site_only_components: ArcSwap::default(),
            fetchable_job_blobs: Mutex::default(),
            zone_members: ArcSwap::default(),
            node_handles: OnceLock::new(),
            grants_file_lock: Arc::default(),
        })
    }

    /// Connects the authorizer to the running node. Later calls have no effect.
    pub(crate) fn attach_node_handles(&self, attachment: AuthorizerHandles) {
        let _ = self.node_handles.set(attachment);
        self.save_admission_grants();
    }

    /// Starts the node's ticket service, which shares this authorizer's trust state.
    pub(crate) fn start_tickets(&self, actor: ActorHandle, net: Net, clock: MeshClock) -> Arc<TicketService> {
        TicketService::start(
            self.dir.clone(),
            self.genesis.clone(),
            Arc::clone(&self.authority),
            (actor, net, clock),
        )
    }

    /// Returns the ticket service, once the authorizer is connected to the running node.
    pub(crate) fn tickets(&self) -> Option<Arc<TicketService>> {
        self.node_handles.get().map(|handles| Arc::clone(&handles.tickets))
    }

    /// Returns a directory on the same disk as the node's blobs, for files that are too large for memory.
    pub fn large_files(&self) -> PathBuf {
        self.dir.blobs()
    }

    /// Returns the path of the state directory.
    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// Replaces the trust state after the trust documents have changed.
    pub fn set_authority(&self, authority: Authority) {
        self.authority.store(Arc::new(authority));
        self.save_admission_grants();
    }

    /// Updates the file of admission grants in the background.
    fn save_admission_grants(&self) {
        let Some(handles) = self.node_handles.get() else { return };
        let (actor, dir, lock) =
            (handles.actor.clone(), self.dir.clone(), Arc::clone(&self.grants_file_lock));
        tokio::spawn(async move {
            let _guard = lock.lock().await;
            let Some(grants) = actor.query_node(AdmissionGrants::of_node).await else { return };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || grants.save(&dir)).await {
                tracing::warn!(%error, "cannot save the admission grants");
            }
        });
    }

    /// Installs this node's renewed certificate for future connections, and persists it for restarts.
    pub fn renew(&self, certificate: Vec<u8>) {
        self.own_certificate.store(Arc::new(certificate.clone()));
        let dir = self.dir.clone();
        // Write in the background, so that the node does not block on its disk.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = dir.write(&dir.certificate(), &certificate) {
                // The node's record also contains the certificate, and will restore it.
                tracing::error!(%error, "cannot save the renewed certificate");
            }
        });
    }

    /// Requests a new certificate from a node that can admit members. Presents the expired certificate only
    /// after the peer has proved its membership. The returned certificate is not verified.
    pub async fn ask_renewal(&self, peer: NodeId, addresses: &[SocketAddr]) -> Result<Vec<u8>, String> {
        let key = self.dir.read_key(KeyFile::Node).map_err(|e| e.to_string())?;
        let request = JoinRequest::renewal(self.own_certificate.load().to_vec()).encode();
        let is_member = |hello: &[u8]| self.admit(peer, hello);
        let response = orbweave_net::join(&key, peer, addresses, is_member, request).await;
        let response =
            JoinResponse::decode(&response.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
        Ok(response.certificate)
    }

    /// Sets the components that members may fetch.
    pub fn set_components(&self, components: BTreeSet<Hash>) {
        self.fetchable_components.store(Arc::new(components));
    }

    pub(crate) fn add_components(&self, components: impl Iterator<Item = Hash>) {
        let known = self.fetchable_components.load();
        let new: BTreeSet<Hash> = components.filter(|hash| !known.contains(hash)).collect();
        if !new.is_empty() {
            self.set_components(&**known | &new);
        }
    }

    pub(crate) fn set_site_only_components(&self, components: BTreeSet<Hash>) {
        self.site_only_components.store(Arc::new(components));
    }

    pub(crate) fn set_zone_members(&self, members: ZoneMembers) {
        self.zone_members.store(Arc::new(members));
    }

    /// Returns whether a key has the `operate` role, or had the role until its delegation expired.
    pub fn was_operator(&self, key: &PublicKey) -> bool {
        self.authority.load().was_entrusted(key, Roles::OPERATE)
    }

    /// Returns the node's current trust state.
    pub(crate) fn authority(&self) -> &Arc<ArcSwap<Authority>> {
        &self.authority
    }

    /// Returns the proof that this node is a member.
    pub(crate) fn own_credentials(&self) -> JoinResponse {
        JoinResponse {
            genesis: self.genesis.clone(),
            certificate: self.own_certificate.load().to_vec(),
            documents: Vec::new(),
        }
    }

    /// Returns whether the peer has presented a valid certificate since this node started, even if the peer
    /// then refused the link.
    pub(crate) fn has_peer_authenticated(&self, peer: NodeId) -> bool {
        self.authenticated_peers.lock().unwrap_or_else(PoisonError::into_inner).contains(&peer)
    }

    /// Allows members to fetch a job's blob or, if `with_members` is false, withdraws that permission.
    pub fn share(&self, hash: Hash, with_members: bool) {
        let mut shared = self.fetchable_job_blobs.lock().unwrap_or_else(PoisonError::into_inner);
        if with_members {
            shared.insert(hash);
        } else {
            shared.remove(&hash);
        }
    }

    /// Creates a join ticket. Persists it before returning. Other admitting nodes receive it with the
    /// next exchange.
    pub fn create_ticket(
        &self,
        issuer: NodeId,
        addresses: Vec<SocketAddr>,
        uses: u32,
        ttl: Duration,
    ) -> Result<String, String> {
        let tickets = self.tickets().ok_or("the node is starting")?;
        let ticket =
            tickets.issue_locally(addresses, uses, ttl, Default::default()).map_err(|e| e.to_string())?;
        Ok(Ticket { issuer, ..ticket }.to_string())
    }
}

impl Gate for NodeGate {
    fn hello(&self) -> Vec<u8> {
        let (certificate, now) = (self.own_certificate.load().to_vec(), Some(self.time_reported_to_peers()));
        Hello { protocol: PROTOCOL_VERSION, mesh: self.mesh_id, certificate, now }.encode()
    }

    fn admit(&self, peer: NodeId, hello: &[u8]) -> Result<(), String> {
        let hello = Hello::decode(hello).map_err(|e| e.to_string())?;
        if hello.mesh != self.mesh_id {
            return Err(format!(
                "{OTHER_MESH_REFUSAL_PREFIX}{}, and this is {}",
                hello.mesh.short(),
                self.mesh_id.short()
            ));
        }
        let authority = self.authority.load();
        if let Some(peer_time) = hello.now {
            self.record_peer_time(peer, peer_time, &hello.certificate, &authority);
        }
        let verify = if self.zone_members.load().contains(peer) {
            Certificate::verify_without_dates
        } else {
            Certificate::verify
        };
        let certificate = verify(&hello.certificate, &authority, self.corrected_wall_time(), &Strict)
            .map_err(|e| e.to_string())?;
        if certificate.node != peer {
            return Err("the peer presented a certificate that belongs to another node".to_owned());
        }
        if let Some(handles) = self.node_handles.get() {
            if let Some(links) = &handles.emulated_links {
                links.know(peer, Some(&certificate.name), &[]);
            }
            handles.tickets.handle_new_link(peer);
        }
        let mut admitted = self.authenticated_peers.lock().unwrap_or_else(PoisonError::into_inner);
        if admitted.len() >= MEMBERS_MAX {
            admitted.clear();
        }
        admitted.insert(peer);
        Ok(())
    }

    fn has_ticket(&self, token_hash: Hash) -> BoxFuture<'static, bool> {
        let tickets = self.tickets();
        Box::pin(async move {
            match tickets {
                Some(tickets) => tickets.knows_ticket(token_hash).await,
                None => false,
            }
        })
    }

    fn handle_peer_alive_without_link(&self, peer: NodeId) {
        if let Some(attachment) = self.node_handles.get() {
            // The network layer repeats this, so a full inbox may drop it.
            let _ = attachment.actor.report_sender().try_send(Input::PeerSeenIndirectly { peer });
        }
    }

    fn join(&self, peer: NodeId, request: &[u8]) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        let (tickets, request) = (self.tickets(), request.to_vec());
        Box::pin(async move {
            let tickets = tickets.ok_or_else(|| format!("the node is starting{TRY_AGAIN_SUFFIX}"))?;
            tickets.handle_join(peer, &request).await
        })
    }

    fn may_get(&self, member: NodeId, hash: Hash) -> bool {
        if self.site_only_components.load().contains(&hash) && !self.zone_members.load().contains(member) {
            return false;
        }
        // The link has already proved membership; only check that members may fetch this blob.
        self.fetchable_components.load().contains(&hash)
            || self.fetchable_job_blobs.lock().unwrap_or_else(PoisonError::into_inner).contains(&hash)
    }

    fn has_disk_space(&self, bytes: u64) -> bool {
        crate::disk::check_free_space(&self.dir.blobs(), bytes).is_ok()
    }

    fn sources_of_base(
        &self,
        receiver: NodeId,
        base: Hash,
    ) -> BoxFuture<'static, Option<(u64, Vec<NodeId>)>> {
        let actor = self.node_handles.get().map(|handles| handles.actor.clone());
        Box::pin(async move {
            actor?.query_node(move |node| super::patch_bases::sources_of_base(node, receiver, base)).await?
        })
    }

    fn take_stream(&self, stream: IncomingStream) -> Option<IncomingStream> {
        match self.node_handles.get() {
            Some(attachment) => (attachment.dispatch_stream)(stream),
            None => Some(stream),
        }
    }
}

impl NodeGate {
    /// Passes a member's clock reading to the node's core. Does so even if one of the two clocks is so wrong
    /// that the member's certificate appears expired or not yet valid.
    fn record_peer_time(&self, peer: NodeId, peer_time: Wall, certificate: &[u8], authority: &Authority) {
        let verified = Certificate::verify_for_renewal(certificate, authority, peer_time, &Strict);
        if let (Ok(verified), Some(attachment)) = (verified, self.node_handles.get())
            && verified.node == peer
        {
            // If the inbox is full, the next handshake provides another sample.
            let _ =
                attachment.actor.inbox().try_send(Message::Input(Input::PeerTime { peer, wall: peer_time }));
        }
    }

    /// Returns the time that this node reports to peers.
    fn time_reported_to_peers(&self) -> Wall {
        self.node_handles
            .get()
            .map_or_else(wall_now, |attachment| attachment.clock.wall_time_reported_to_peers())
    }

    pub fn corrected_wall_time(&self) -> Wall {
        self.node_handles.get().map_or_else(wall_now, |attachment| attachment.clock.corrected_wall_time())
    }
}
