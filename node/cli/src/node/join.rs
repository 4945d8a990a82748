//! `join`: shows a ticket to the node that issued it, keeps what comes back, runs the node.
//! So does a member that lost a part of what makes it one, and stays the node that it was.

use super::settings::Settings;
use super::{daemon, join_failure, rekey, repair, up};
use crate::args::{JoinArgs, NodeFlags, PeerArg, UpArgs};
use crate::output;
use futures::future::join_all;
use orbweave_api::handshake::{JoinRequest, JoinResponse, mesh_of_hello};
use orbweave_dir::{KeyFile, StateDir};
use orbweave_failure::Failure;
use orbweave_host::driver::network::resolve;
use orbweave_host::state_dir::membership::{self, Lack};
use orbweave_input::manifest::contacts;
use orbweave_model::{Hash, MeshId, NodeId, Wall};
use orbweave_net::PeerAddress;
use orbweave_net::traversal::{self, JoinError};
use orbweave_trust::{Authority, Certificate, Genesis, SecretKey, Strict, Ticket};
use std::net::SocketAddr;

/// Joins the ticket's mesh, unless the directory is a member of it already, and runs.
pub async fn run(dir: StateDir, args: JoinArgs, flags: &NodeFlags) -> Result<(), Failure> {
    let JoinArgs { ticket, name, new_key, mut up } = args;
    dir.create()?;
    let lock = dir.lock()?;
    if let Ok(own) = membership::authority(&dir)? {
        same_mesh(&dir, &own, ticket.mesh)?;
    }
    let lack = if new_key { None } else { membership::mend(&dir)? };
    if lack.is_none() && !new_key {
        output::note(
            "this node is a member of that mesh already, and keeps its name; the ticket was not used",
        );
    } else {
        still_good(&ticket)?;
        first_known(&dir, &up, flags)?;
        if std::mem::take(&mut up.fresh_store) {
            repair::put_store_aside(&dir)?;
        }
        // A ticket that is used for a node which then cannot start is lost, and the name is set.
        let becomes_another = new_key || is_lost(&dir, lack.as_ref())?;
        up::can_start_with(&dir, &up, flags, becomes_another)?;
        // Kept before it is shown: whoever comes again with the same key uses the ticket once.
        let node = dir.key_or_new(if becomes_another { KeyFile::NextNode } else { KeyFile::Node })?;
        let name = name.unwrap_or_else(|| membership::node_name(node.node_id()));
        let old = match lack {
            Some(Lack::Mesh | Lack::Genesis(_)) => membership::left_over(&dir, ticket.mesh, &node),
            _ => None,
        };
        let peers = Settings::remembered(&dir)?.told(&up.node, flags).peers.unwrap_or_default();
        let addresses = addresses(&ticket, &peers).await;
        let answer = admitted(&node, &ticket, &addresses, old, name.as_str()).await;
        let answer = answer.map_err(|error| join_failure::explain(&ticket, &error))?;
        let joined = verify(&ticket, node.node_id(), &answer.response)?;
        if becomes_another {
            if let Some(folder) = rekey::set_aside(&dir)? {
                output::note(&format!("what belonged to the former node is in {}", folder.display()));
            }
            rekey::take_next_key(&dir)?;
        }
        keep(&dir, &ticket, answer.relay.as_ref(), &joined)?;
    }
    // The process that runs the node takes it for itself.
    drop(lock);
    if up.detach { daemon::run(&dir, &up, flags).await } else { up::foreground_with(dir, up, flags).await }
}

/// Whether the node's key is gone for good, or was on its way to be replaced when the power went.
fn is_lost(dir: &StateDir, lack: Option<&Lack>) -> Result<bool, Failure> {
    match lack {
        Some(Lack::Key(_)) => Ok(true),
        Some(Lack::Mesh) => Ok(dir.has(&dir.key(KeyFile::NextNode))? && !dir.has(&dir.key(KeyFile::Node))?),
        _ => Ok(false),
    }
}

/// The addresses to try. A name that does not resolve is reported and skipped.
async fn addresses(ticket: &Ticket, peers: &[PeerArg]) -> Vec<SocketAddr> {
    let results = join_all(peers.iter().map(|peer| resolve(&peer.address))).await;
    let mut resolved = Vec::new();
    for (peer, result) in peers.iter().zip(results) {
        match result {
            Ok(addresses) => resolved.extend(addresses.into_iter().map(|address| (peer.node, address))),
            Err(error) => output::warn(&format!("--peer: cannot resolve {}: {error}", peer.address)),
        }
    }
    in_order(ticket, &resolved)
}

/// The issuer's `--peer` addresses, the ticket's, then those of other peers, which may relay the request.
fn in_order(ticket: &Ticket, peers: &[(NodeId, SocketAddr)]) -> Vec<SocketAddr> {
    let of = |is_issuer: bool| {
        peers.iter().filter(move |(node, _)| (*node == ticket.issuer) == is_issuer).map(|(_, at)| *at)
    };
    let mut addresses = Vec::new();
    for address in of(true).chain(ticket.addresses.iter().copied()).chain(of(false)) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

/// Shows a certificate that is left, so that the node keeps its name, and the ticket where
/// there is none or it is not taken.
async fn admitted(
    node: &SecretKey,
    ticket: &Ticket,
    addresses: &[SocketAddr],
    old: Option<Vec<u8>>,
    name: &str,
) -> Result<traversal::Joined, JoinError> {
    if let Some(old) = old {
        match ask(node, ticket, addresses, JoinRequest::renewal(old)).await {
            Err(JoinError::Failed(_)) => {}
            result => return result,
        }
    }
    ask(node, ticket, addresses, JoinRequest::with_token(ticket.token, name)).await
}

/// A node on scheduled links waits to be called, by members that know its record: first it
/// has to be known.
fn first_known(dir: &StateDir, up: &UpArgs, flags: &NodeFlags) -> Result<(), Failure> {
    let told = Settings::remembered(dir)?.told(&up.node, flags);
    let plan = told.contacts.as_deref().map(contacts::read).transpose().map_err(Failure::new)?;
    if plan.is_some_and(|plan| plan.is_scheduled()) {
        return Err(Failure::new("a node with an orbit or passes is called by those that know it, and nobody does yet")
            .fix("join without --contacts (and with --forget contacts, if an earlier start was told them); when the others list the node, start it again with `orbweave up --contacts FILE`"));
    }
    Ok(())
}

fn same_mesh(dir: &StateDir, own: &Authority, mesh: MeshId) -> Result<(), Failure> {
    if own.mesh() == mesh {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{} belongs to the mesh {} ({}), and the ticket is for another one ({})",
        dir.path().display(),
        own.genesis().name,
        own.mesh().short(),
        mesh.short()
    ))
    .fix("give another --dir for another node"))
}

fn still_good(ticket: &Ticket) -> Result<(), Failure> {
    if ticket.expires > Wall(output::now_ms()) {
        return Ok(());
    }
    let over = output::moment(ticket.expires.0);
    Err(Failure::new(format!("the ticket was good until {over} UTC"))
        .fix("make another one with `orbweave ticket create` on a member"))
}

async fn ask(
    node: &SecretKey,
    ticket: &Ticket,
    addresses: &[SocketAddr],
    request: JoinRequest,
) -> Result<traversal::Joined, JoinError> {
    let mesh = ticket.mesh;
    // The link has proved that it is the node which the ticket names; here it says of which mesh.
    let check = move |hello: &[u8]| match mesh_of_hello(hello) {
        Ok(found) if found == mesh => Ok(()),
        Ok(found) => {
            Err(format!("it belongs to the mesh {}, not to the ticket's ({})", found.short(), mesh.short()))
        }
        Err(error) => Err(error.to_string()),
    };
    traversal::join(node, ticket.issuer, addresses, Hash::of(&ticket.token), check, request.encode()).await
}

/// What makes a node a member, verified.
struct Joined {
    genesis: Vec<u8>,
    certificate: Vec<u8>,
    name: String,
}

/// Verifies the answer as if a stranger had sent it.
fn verify(ticket: &Ticket, node: NodeId, answer: &[u8]) -> Result<Joined, Failure> {
    let wrong = |e: String| {
        Failure::new(format!("node {} answered with what is not right: {e}", ticket.issuer.short()))
    };
    let JoinResponse { genesis, certificate, documents } =
        JoinResponse::decode(answer).map_err(|e| wrong(e.to_string()))?;
    let (mesh, document) =
        Genesis::verify(&genesis, Some(ticket.mesh), &Strict).map_err(|e| wrong(e.to_string()))?;
    let mut authority = Authority::new(mesh, document);
    for document in &documents {
        authority.apply(document, &Strict).map_err(|e| wrong(e.to_string()))?;
    }
    let certified = Certificate::verify(&certificate, &authority, Wall(output::now_ms()), &Strict);
    let certified = certified.map_err(|e| wrong(e.to_string()))?;
    if certified.node != node {
        return Err(wrong("the certificate is for another node".to_owned()));
    }
    Ok(Joined { genesis, certificate, name: certified.name })
}

fn keep(
    dir: &StateDir,
    ticket: &Ticket,
    relay: Option<&PeerAddress>,
    joined: &Joined,
) -> Result<(), Failure> {
    // The ticket does not say which of its addresses are those of relays.
    let of_relay = relay.map_or(&[][..], |relay| &relay.addresses);
    let of_issuer = ticket.addresses.iter().filter(|address| !of_relay.contains(address));
    let mut peers: String = of_issuer.map(|address| format!("{}@{address}\n", ticket.issuer)).collect();
    if let Some(PeerAddress { node, addresses }) = relay {
        peers.extend(addresses.iter().map(|address| format!("{node}@{address}\n")));
    }
    dir.write(&dir.peers(), peers.as_bytes())?;
    dir.write(&dir.certificate(), &joined.certificate)?;
    // Last, since it is what makes the directory a member's.
    dir.write(&dir.genesis(), &joined.genesis)?;
    output::note(&format!("joined as {}", joined.name));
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
        assert_eq!(in_order(&ticket(vec![at(1), at(100)]), &peers), [at(100), at(1), at(200)]);
    }
}
