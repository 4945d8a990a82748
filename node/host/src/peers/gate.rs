//! Who may link, join and fetch: the node's trust state, where the network can ask it.

use super::network::OTHER_MESH;
use crate::clock::{MeshClock, wall_now};
use crate::inbox::{ActorHandle, Message, Report};
use arc_swap::ArcSwap;
use orbweave_api::handshake::{Hello, JOIN_DOCUMENTS_MAX, JoinRequest, JoinResponse};
use orbweave_core::Input;
use orbweave_dir::{KeyFile, StateDir, random_bytes};
use orbweave_model::limit::MEMBERS_MAX;
use orbweave_model::{Hash, MeshId, NodeId, PublicKey, Wall};
use orbweave_net::{BoxFuture, EmulatedLinks, Gate, IncomingStream};
use orbweave_trust::{Authority, Certificate, Roles, SecretKey, Strict, Ticket, TicketBook};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// The version of what nodes say to one another. There is one so far: it is told, so
/// that the next can tell, and judged by nobody yet.
const PROTOCOL: u32 = 1;

/// The trust state as the network sees it.
pub struct NodeGate {
    dir: StateDir,
    mesh: MeshId,
    genesis: Vec<u8>,
    certificate: ArcSwap<Vec<u8>>,
    authority: ArcSwap<Authority>,
    components: ArcSwap<BTreeSet<Hash>>,
    /// Blobs of jobs that members may fetch.
    shared: Mutex<BTreeSet<Hash>>,
    /// Held over the writing of the file, so that no use of a ticket is lost or doubled.
    tickets: Arc<Mutex<()>>,
    /// A copy of the ticket file, so that unauthenticated peers cannot cause disk reads.
    issued: ArcSwap<TicketBook>,
    /// Peers that showed a valid certificate since the start.
    admitted: Mutex<BTreeSet<NodeId>>,
    attachment: OnceLock<Attachment>,
}

/// The parts that the gate uses once the network is running. The gate is created before them.
pub struct Attachment {
    pub actor: ActorHandle,
    pub clock: MeshClock,
    pub emulated: Option<EmulatedLinks>,
    /// Serves an incoming stream, or returns it if the actor has to handle it.
    pub take_stream: Box<dyn Fn(IncomingStream) -> Option<IncomingStream> + Send + Sync>,
}

impl NodeGate {
    /// The gate of a node.
    pub fn new(
        dir: StateDir,
        mesh: MeshId,
        genesis: Vec<u8>,
        certificate: Vec<u8>,
        authority: Authority,
    ) -> Arc<Self> {
        Arc::new(Self {
            issued: ArcSwap::from_pointee(TicketFile::new(&dir).read().unwrap_or_default()),
            admitted: Mutex::default(),
            dir,
            mesh,
            genesis,
            certificate: ArcSwap::from_pointee(certificate),
            authority: ArcSwap::from_pointee(authority),
            components: ArcSwap::default(),
            shared: Mutex::default(),
            tickets: Arc::default(),
            attachment: OnceLock::new(),
        })
    }

    /// Connects the gate to the running node. Later calls have no effect.
    pub(crate) fn attach(&self, attachment: Attachment) {
        let _ = self.attachment.set(attachment);
    }

    /// A folder on the disk that has the node's blobs, for files that are too large for memory.
    pub fn large_files(&self) -> PathBuf {
        self.dir.blobs()
    }

    /// The state directory.
    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// The trust documents changed.
    pub fn set_authority(&self, authority: Authority) {
        self.authority.store(Arc::new(authority));
    }

    /// This node's certificate was renewed: shown from now on, and after a restart.
    pub fn renew(&self, certificate: Vec<u8>) {
        self.certificate.store(Arc::new(certificate.clone()));
        let dir = self.dir.clone();
        // The node does not wait for its disk.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = dir.write(&dir.certificate(), &certificate) {
                // The record holds it too, and brings it again.
                tracing::error!(%error, "the renewed certificate cannot be kept");
            }
        });
    }

    /// Asks a node that may admit others for a new certificate, and shows it the expired one
    /// once it has shown that it is a member. The answer is not verified yet.
    pub async fn ask_renewal(&self, peer: NodeId, addresses: &[SocketAddr]) -> Result<Vec<u8>, String> {
        let key = self.dir.read_key(KeyFile::Node).map_err(|e| e.to_string())?;
        let request = JoinRequest::renewal(self.certificate.load().to_vec()).encode();
        let is_member = |hello: &[u8]| self.admit(peer, hello);
        let answer = orbweave_net::join(&key, peer, addresses, is_member, request).await;
        let answer = JoinResponse::decode(&answer.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
        Ok(answer.certificate)
    }

    /// The components that members may fetch.
    pub fn set_components(&self, components: BTreeSet<Hash>) {
        self.components.store(Arc::new(components));
    }

    /// Whether a key may sign what should run, or might until its delegation ended.
    pub fn was_operator(&self, key: &PublicKey) -> bool {
        self.authority.load().was_entrusted(key, Roles::OPERATE)
    }

    /// Whether this peer showed a valid certificate since the start, even if it then refused the link.
    pub(crate) fn was_admitted(&self, peer: NodeId) -> bool {
        self.admitted.lock().unwrap_or_else(PoisonError::into_inner).contains(&peer)
    }

    /// Lets members fetch a blob of a job, or not any more.
    pub fn share(&self, hash: Hash, with_members: bool) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if with_members {
            shared.insert(hash);
        } else {
            shared.remove(&hash);
        }
    }

    /// Makes a ticket and keeps its token's hash on the disk before anyone sees it.
    pub fn create_ticket(
        &self,
        issuer: NodeId,
        addresses: Vec<SocketAddr>,
        uses: u32,
        ttl: Duration,
    ) -> Result<String, String> {
        self.dir.read_key(KeyFile::Admission).map_err(|e| {
            format!(
                "this node cannot admit others ({e}); make the ticket on the node that holds admission.key"
            )
        })?;
        let token = random_bytes().map_err(|e| e.to_string())?;
        let expires = wall_now() + ttl;
        let book = TicketFile::new(&self.dir);
        let _turn = self.tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let mut tickets = book.read()?;
        tickets.prune(wall_now());
        tickets.issue(token, uses, expires).map_err(|e| e.to_string())?;
        book.write(&tickets)?;
        self.issued.store(Arc::new(tickets));
        Ok(Ticket { mesh: self.mesh, issuer, addresses, token, expires, uses }.to_string())
    }
}

impl Gate for NodeGate {
    fn hello(&self) -> Vec<u8> {
        let (certificate, now) = (self.certificate.load().to_vec(), Some(self.told_time()));
        Hello { protocol: PROTOCOL, mesh: self.mesh, certificate, now }.encode()
    }

    fn admit(&self, peer: NodeId, hello: &[u8]) -> Result<(), String> {
        let hello = Hello::decode(hello).map_err(|e| e.to_string())?;
        if hello.mesh != self.mesh {
            return Err(format!("{OTHER_MESH}{}, and this is {}", hello.mesh.short(), self.mesh.short()));
        }
        let authority = self.authority.load();
        if let Some(theirs) = hello.now {
            self.hear_time(peer, theirs, &hello.certificate, &authority);
        }
        let certificate = Certificate::verify(&hello.certificate, &authority, self.now(), &Strict)
            .map_err(|e| e.to_string())?;
        if certificate.node != peer {
            return Err("its certificate is another node's".to_owned());
        }
        if let Some(links) = self.attachment.get().and_then(|attachment| attachment.emulated.as_ref()) {
            links.know(peer, Some(&certificate.name), &[]);
        }
        let mut admitted = self.admitted.lock().unwrap_or_else(PoisonError::into_inner);
        if admitted.len() >= MEMBERS_MAX {
            admitted.clear();
        }
        admitted.insert(peer);
        Ok(())
    }

    fn has_ticket(&self, token_hash: Hash) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(self.issued.load().has_token_hash(&token_hash, self.now())))
    }

    fn heard_indirectly(&self, peer: NodeId) {
        if let Some(attachment) = self.attachment.get() {
            // The network layer repeats this, so a full inbox may drop it.
            let _ = attachment.actor.reports().try_send(Report::HeardIndirectly(peer));
        }
    }

    fn join(&self, peer: NodeId, request: &[u8]) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        let request = JoinRequest::decode(request);
        let (dir, genesis) = (self.dir.clone(), self.genesis.clone());
        let (authority, turn, now) = (self.authority.load_full(), Arc::clone(&self.tickets), self.now());
        Box::pin(async move {
            let request = request.map_err(|e| e.to_string())?;
            let work = move || admit_stranger(&dir, genesis, &authority, &turn, peer, &request, now);
            tokio::task::spawn_blocking(work).await.map_err(|e| e.to_string())?
        })
    }

    fn may_get(&self, _member: NodeId, hash: Hash) -> bool {
        // The link has shown that it is a member; which blobs are for members is for us.
        self.components.load().contains(&hash)
            || self.shared.lock().unwrap_or_else(PoisonError::into_inner).contains(&hash)
    }

    fn take_stream(&self, stream: IncomingStream) -> Option<IncomingStream> {
        match self.attachment.get() {
            Some(attachment) => (attachment.take_stream)(stream),
            None => Some(stream),
        }
    }
}

impl NodeGate {
    /// A member's time counts, also where one of the two clocks is so wrong that its certificate
    /// seems to have expired, or not to hold yet.
    fn hear_time(&self, peer: NodeId, theirs: Wall, certificate: &[u8], authority: &Authority) {
        let shown = Certificate::verify_for_renewal(certificate, authority, theirs, &Strict);
        if let (Ok(shown), Some(attachment)) = (shown, self.attachment.get())
            && shown.node == peer
        {
            // Where the node is busy the next hello will do.
            let _ = attachment.actor.inbox().try_send(Message::Input(Input::PeerTime { peer, wall: theirs }));
        }
    }

    /// What peers are told of the time.
    fn told_time(&self) -> Wall {
        self.attachment.get().map_or_else(wall_now, |attachment| attachment.clock.told_wall())
    }

    fn now(&self) -> Wall {
        self.attachment.get().map_or_else(wall_now, |attachment| attachment.clock.corrected_wall())
    }
}

/// Makes a certificate: for a stranger, after its token was redeemed, durably; for a
/// member that was away for too long, in the place of the one that it shows.
fn admit_stranger(
    dir: &StateDir,
    genesis: Vec<u8>,
    authority: &Authority,
    turn: &Mutex<()>,
    peer: NodeId,
    request: &JoinRequest,
    now: Wall,
) -> Result<Vec<u8>, String> {
    let key: SecretKey = dir
        .read_key(KeyFile::Admission)
        .map_err(|_| "this node cannot admit others; ask the node that made the ticket".to_owned())?;
    let issuer = key.public();
    let certificate = match &request.certificate {
        Some(old) => {
            let old = Certificate::verify_for_renewal(old, authority, now, &Strict);
            old.and_then(|old| old.successor(authority, issuer, now))
        }
        None => Certificate::draft(authority, peer, &request.name, issuer, now, None, now.0),
    };
    let certificate = certificate.map_err(|e| e.to_string())?;
    if certificate.node != peer {
        return Err("the certificate is another node's".to_owned());
    }
    if authority.is_revoked(&peer.into()) {
        return Err("this node's key was revoked".to_owned());
    }
    if request.certificate.is_none() {
        let book = TicketFile::new(dir);
        let _turn = turn.lock().unwrap_or_else(PoisonError::into_inner);
        let mut tickets = book.read()?;
        tickets.redeem(&request.token, peer, now).map_err(|e| e.to_string())?;
        book.write(&tickets)?;
    }
    let documents = authority.documents().take(JOIN_DOCUMENTS_MAX).map(|d| d.to_vec().into()).collect();
    Ok(JoinResponse { genesis, certificate: certificate.issue(&key), documents }.encode())
}

/// The tickets that this node issued, in a file of its own.
struct TicketFile<'a> {
    dir: &'a StateDir,
    path: PathBuf,
}

impl<'a> TicketFile<'a> {
    fn new(dir: &'a StateDir) -> Self {
        Self { dir, path: dir.tickets() }
    }

    fn read(&self) -> Result<TicketBook, String> {
        match std::fs::read(&self.path) {
            // A token that is not in the book is refused: what is lost lets nobody in.
            Ok(bytes) => Ok(TicketBook::decode(&bytes).unwrap_or_else(|error| {
                let path = self.path.display();
                tracing::warn!(%error, "{path} is damaged: tickets made before now are refused, make new ones");
                TicketBook::new()
            })),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(TicketBook::new()),
            Err(e) => Err(format!("cannot read {}: {e}", self.path.display())),
        }
    }

    fn write(&self, tickets: &TicketBook) -> Result<(), String> {
        self.dir.write(&self.path, &tickets.encode()).map_err(|e| e.to_string())
    }
}
