//! `join`: presents a ticket to the node that issued it, saves the returned credentials, and starts the node.
//! A member that has lost part of its credentials joins in the same way and keeps its identity.

use super::settings::Settings;
use super::{daemon, join_failure, rekey, repair, up};
use crate::args::{JoinArgs, NodeFlags, PeerArg, UpArgs};
use crate::output;
use futures::future::join_all;
use orbweave_api::handshake::{JoinRequest, JoinResponse, mesh_of_hello};
use orbweave_dir::{KeyFile, StateDir};
use orbweave_failure::Failure;
use orbweave_host::driver::network::resolve_host_port;
use orbweave_host::state_dir::membership::{self, Lack};
use orbweave_input::manifest::contacts;
use orbweave_model::{Hash, MeshId, NodeId, Wall};
use orbweave_net::PeerAddress;
use orbweave_net::traversal::{self, JoinError};
use orbweave_trust::{Authority, Certificate, Genesis, SecretKey, Strict, Ticket};
use std::net::SocketAddr;

/// Joins the ticket's mesh, unless the state directory already belongs to it, and starts the node.
pub async fn run(dir: StateDir, args: JoinArgs, flags: &NodeFlags) -> Result<(), Failure> {
    let JoinArgs { ticket, name, new_key, mut up } = args;
    dir.create()?;
    let lock = dir.lock()?;
    if let Ok(own) = membership::authority(&dir)? {
        ensure_same_mesh(&dir, &own, ticket.mesh)?;
    }
    let missing = if new_key { None } else { membership::mend(&dir)? };
    if missing.is_none() && !new_key {
        output::note(
            "this node is already a member of that mesh, and keeps its name; the ticket was not used",
        );
    } else {
        ensure_ticket_not_expired(&ticket)?;
        ensure_not_on_scheduled_links(&dir, &up, flags)?;
        if std::mem::take(&mut up.fresh_store) {
            repair::move_database_aside(&dir)?;
        }
        // Check that the node can start before using the ticket, which would be spent and would fix the
        // node's name.
        let needs_new_key = new_key || is_key_lost(&dir, missing.as_ref())?;
        up::check_can_start_with_flags(&dir, &up, flags, needs_new_key)?;
        // Persist the key before sending it, so that a retry with the same key uses the ticket only once.
        let node = dir.key_or_new(if needs_new_key { KeyFile::NextNode } else { KeyFile::Node })?;
        let name = name.unwrap_or_else(|| membership::node_name(node.node_id()));
        let old_certificate = match missing {
            Some(Lack::Mesh | Lack::Genesis(_)) => membership::left_over(&dir, ticket.mesh, &node),
            _ => None,
        };
        let peers = Settings::load(&dir)?.with_overrides(&up.node, flags).peers.unwrap_or_default();
        let addresses = resolve_join_addresses(&ticket, &peers).await;
        let response = request_admission(&node, &ticket, &addresses, old_certificate, name.as_str()).await;
        let response = response.map_err(|error| join_failure::explain_join_error(&ticket, &error))?;
        let joined = verify_join_response(&ticket, node.node_id(), &response.response)?;
        if needs_new_key {
            if let Some(archive_dir) = rekey::archive_identity(&dir)? {
                output::note(&format!("the former node's state was moved to {}", archive_dir.display()));
            }
            rekey::activate_new_node_key(&dir)?;
        }
        save_credentials(&dir, &ticket, response.relay.as_ref(), &joined)?;
    }
    // The process that runs the node acquires the lock itself.
    drop(lock);
    if up.detach {
        daemon::run(&dir, &up, flags).await
    } else {
        up::run_foreground_with_flags(dir, up, flags).await
    }
}

/// Returns whether the node's key is permanently lost, or its replacement was interrupted by a power failure.
fn is_key_lost(dir: &StateDir, missing: Option<&Lack>) -> Result<bool, Failure> {
    match missing {
        Some(Lack::Key(_)) => Ok(true),
        Some(Lack::Mesh) => Ok(dir.has(&dir.key(KeyFile::NextNode))? && !dir.has(&dir.key(KeyFile::Node))?),
        _ => Ok(false),
    }
}

/// Returns the addresses to which the join request is sent, from the ticket and from `--peer`. A host name
/// that does not resolve is reported and skipped.
async fn resolve_join_addresses(ticket: &Ticket, peers: &[PeerArg]) -> Vec<SocketAddr> {
    let results = join_all(peers.iter().map(|peer| resolve_host_port(&peer.address))).await;
    let mut resolved = Vec::new();
    for (peer, result) in peers.iter().zip(results) {
        match result {
            Ok(addresses) => resolved.extend(addresses.into_iter().map(|address| (peer.node, address))),
            Err(error) => output::warn(&format!("--peer: cannot resolve {}: {error}", peer.address)),
        }
    }
    order_join_addresses(ticket, &resolved)
}

/// Orders the addresses for a join attempt: first the ticket issuer's addresses from `--peer`, then those in
/// the ticket, then those of other peers, which may relay the request.
fn order_join_addresses(ticket: &Ticket, peers: &[(NodeId, SocketAddr)]) -> Vec<SocketAddr> {
    let peer_addresses = |is_issuer: bool| {
        peers.iter().filter(move |(node, _)| (*node == ticket.issuer) == is_issuer).map(|(_, at)| *at)
    };
    let mut addresses = Vec::new();
    for address in peer_addresses(true).chain(ticket.addresses.iter().copied()).chain(peer_addresses(false)) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

/// Requests admission with the old certificate, so that the node keeps its name. Falls back to the ticket if
/// there is no certificate or it is rejected.
async fn request_admission(
    node: &SecretKey,
    ticket: &Ticket,
    addresses: &[SocketAddr],
    old_certificate: Option<Vec<u8>>,
    name: &str,
) -> Result<traversal::JoinOutcome, JoinError> {
    if let Some(old_certificate) = old_certificate {
        match send_join_request(node, ticket, addresses, JoinRequest::renewal(old_certificate)).await {
            Err(JoinError::Failed(_)) => {}
            result => return result,
        }
    }
    send_join_request(node, ticket, addresses, JoinRequest::with_token(ticket.token, name)).await
}

/// Fails if the joining node is configured with scheduled links. Such a node waits to be dialled by members
/// that already have its record, so it must first join without a contact plan.
fn ensure_not_on_scheduled_links(dir: &StateDir, up: &UpArgs, flags: &NodeFlags) -> Result<(), Failure> {
    let settings = Settings::load(dir)?.with_overrides(&up.node, flags);
    let plan = settings.contacts.as_deref().map(contacts::read).transpose().map_err(Failure::new)?;
    if plan.is_some_and(|plan| plan.is_scheduled()) {
        return Err(Failure::new(
            "cannot join with an orbit or passes configured: such a node waits to be dialled by members \
             that know it, and no member knows this node yet",
        )
        .fix(
            "join without --contacts (and with --forget contacts, if an earlier start saved that flag); \
                 once the other nodes list this node, restart it with `orbweave up --contacts FILE`",
        ));
    }
    Ok(())
}

fn ensure_same_mesh(dir: &StateDir, own: &Authority, mesh: MeshId) -> Result<(), Failure> {
    if own.mesh() == mesh {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{} belongs to the mesh {} ({}), but the ticket is for a different mesh ({})",
        dir.path().display(),
        own.genesis().name,
        own.mesh().short(),
        mesh.short()
    ))
    .fix("pass another --dir to create a second node"))
}

fn ensure_ticket_not_expired(ticket: &Ticket) -> Result<(), Failure> {
    if ticket.expires > Wall(output::now_ms()) {
        return Ok(());
    }
    let expiry = output::moment(ticket.expires.0);
    Err(Failure::new(format!("the ticket expired at {expiry} UTC"))
        .fix("create a new ticket with `orbweave ticket create` on a member"))
}

async fn send_join_request(
    node: &SecretKey,
    ticket: &Ticket,
    addresses: &[SocketAddr],
    request: JoinRequest,
) -> Result<traversal::JoinOutcome, JoinError> {
    let mesh = ticket.mesh;
    // The link has already authenticated the ticket's issuer. Its hello identifies its mesh.
    let check = move |hello: &[u8]| match mesh_of_hello(hello) {
        Ok(found) if found == mesh => Ok(()),
        Ok(found) => Err(format!(
            "the node belongs to the mesh {}, not to the ticket's mesh ({})",
            found.short(),
            mesh.short()
        )),
        Err(error) => Err(error.to_string()),
    };
    traversal::join(node, ticket.issuer, addresses, Hash::of(&ticket.token), check, request.encode()).await
}

/// The verified credentials that make a node a member.
struct Credentials {
    genesis: Vec<u8>,
    certificate: Vec<u8>,
    node_name: String,
}

/// Verifies the join response, treating it as untrusted.
fn verify_join_response(ticket: &Ticket, node: NodeId, response: &[u8]) -> Result<Credentials, Failure> {
    let invalid = |e: String| {
        Failure::new(format!("node {} sent an invalid join response: {e}", ticket.issuer.short()))
    };
    let JoinResponse { genesis, certificate, documents } =
        JoinResponse::decode(response).map_err(|e| invalid(e.to_string()))?;
    let (mesh, document) =
        Genesis::verify(&genesis, Some(ticket.mesh), &Strict).map_err(|e| invalid(e.to_string()))?;
    let mut authority = Authority::new(mesh, document);
    for document in &documents {
        authority.apply(document, &Strict).map_err(|e| invalid(e.to_string()))?;
    }
    let certified = Certificate::verify(&certificate, &authority, Wall(output::now_ms()), &Strict);
    let certified = certified.map_err(|e| invalid(e.to_string()))?;
    if certified.node != node {
        return Err(invalid("the certificate is for another node".to_owned()));
    }
    Ok(Credentials { genesis, certificate, node_name: certified.name })
}

fn save_credentials(
    dir: &StateDir,
    ticket: &Ticket,
    relay: Option<&PeerAddress>,
    joined: &Credentials,
) -> Result<(), Failure> {
    // The ticket does not specify which of its addresses belong to relays.
    let relay_addresses = relay.map_or(&[][..], |relay| &relay.addresses);
    let issuer_addresses = ticket.addresses.iter().filter(|address| !relay_addresses.contains(address));
    let mut peers: String =
        issuer_addresses.map(|address| format!("{}@{address}\n", ticket.issuer)).collect();
    if let Some(PeerAddress { node, addresses }) = relay {
        peers.extend(addresses.iter().map(|address| format!("{node}@{address}\n")));
    }
    dir.write(&dir.peers(), peers.as_bytes())?;
    dir.write(&dir.certificate(), &joined.certificate)?;
    // Write the genesis document last, because it marks the directory as a member's.
    dir.write(&dir.genesis(), &joined.genesis)?;
    output::note(&format!("joined as {}", joined.node_name));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_issuers_peer_address_is_tried_first_and_other_peers_last() {
        let (issuer, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let at = |last: u8| SocketAddr::from(([192, 0, 2, last], 8081));
        let ticket = |addresses| Ticket {
            mesh: MeshId([3; 32]),
            issuer,
            addresses,
            token: [4; 32],
            expires: Wall(0),
            uses: 1,
        };
        let peers = [(other, at(200)), (issuer, at(100))];
        assert_eq!(order_join_addresses(&ticket(vec![at(1), at(100)]), &peers), [at(100), at(1), at(200)]);
    }
}
