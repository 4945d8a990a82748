//! Opens sessions with nodes, and verifies that they are members of the user's mesh.

use super::credentials::Credentials;
use crate::output::{self, sanitise_for_terminal};
use futures::future::join_all;
use http::StatusCode;
use orbweave_api::client::session::SessionStream;
use orbweave_api::handshake::{JoinResponse, is_temporary_refusal};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_failure::Failure;
use orbweave_host::driver::network::resolve_host_port;
use orbweave_host::state_dir::admission_grants::AdmissionGrants;
use orbweave_model::{MeshId, NodeId, Wall};
use orbweave_net::session::{Dialler, SessionError};
use orbweave_trust::{Authority, Certificate, Genesis, Strict};
use std::error::Error;
use std::io;
use std::sync::Arc;

/// A user's socket, with the mesh that it connects to.
pub(crate) struct Remote {
    pub dialler: Dialler,
    mesh: MeshId,
    addresses: Vec<String>,
}

impl Remote {
    pub fn new(credentials: &Credentials) -> Result<Arc<Self>, Failure> {
        let given = std::env::var("ORBWEAVE_ADDRESS").ok().filter(|text| !text.is_empty());
        let given = given.map(|text| text.split(',').map(|address| address.trim().to_owned()).collect());
        let (mesh, addresses) = (credentials.mesh, given.unwrap_or_else(|| credentials.addresses.clone()));
        Ok(Arc::new(Self {
            dialler: Dialler::new(&credentials.key()).map_err(Failure::new)?,
            mesh,
            addresses,
        }))
    }

    /// Returns a client of `node`, or of the first node that responds.
    pub fn client(self: &Arc<Self>, node: Option<NodeId>) -> Client {
        let this = Arc::clone(self);
        Client::over_session(Box::new(move || Box::pin(Arc::clone(&this).connect(node))))
    }

    async fn connect(self: Arc<Self>, node: Option<NodeId>) -> Result<Box<dyn SessionStream>, ClientError> {
        let (mut addresses, mut reasons) = (Vec::new(), Vec::new());
        for (text, resolved) in
            self.addresses.iter().zip(join_all(self.addresses.clone().into_iter().map(resolve)).await)
        {
            match resolved {
                Ok(more) => addresses.extend(more),
                Err(error) => reasons.push(format!("{text}: {error}")),
            }
        }
        let verify =
            |node, credentials: &[u8]| verify_member(self.mesh, node, credentials).map_err(|e| e.to_string());
        match self.dialler.connect(&addresses, node, &verify).await {
            Ok(stream) => return Ok(Box::new(stream)),
            Err(SessionError::Refused(reason)) if is_temporary_refusal(&reason) => reasons = vec![reason],
            Err(SessionError::Refused(reason)) => {
                let fix = "tell an admin, who can check `orbweave access ls` and send a new invitation";
                return Err(ApiError::new(StatusCode::UNAUTHORIZED, sanitise_for_terminal(&reason))
                    .fix(fix)
                    .into());
            }
            Err(SessionError::Unreachable(attempts)) => {
                reasons.extend(attempts.iter().map(|attempt| {
                    match (&attempt.udp_failure, &attempt.tcp_failure) {
                        (udp, tcp) if udp == tcp => format!("{}: {udp}", attempt.address),
                        (udp, tcp) => format!("{}: UDP {udp}, TCP {tcp}", attempt.address),
                    }
                }))
            }
        }
        let source = io::Error::new(io::ErrorKind::NotConnected, sanitise_for_terminal(&reasons.join("; ")));
        Err(ClientError::Connect { at: "any known address".to_owned(), source })
    }
}

async fn resolve(address: String) -> io::Result<Vec<std::net::SocketAddr>> {
    resolve_host_port(&address.parse().map_err(|_| io::Error::other("write HOST:PORT"))?).await
}

fn verify_member(mesh: MeshId, node: NodeId, credentials: &[u8]) -> Result<(), Box<dyn Error>> {
    let JoinResponse { genesis, certificate, .. } = JoinResponse::decode(credentials)?;
    let mut authority = Authority::new(mesh, Genesis::verify(&genesis, Some(mesh), &Strict)?.1);
    AdmissionGrants::decode(credentials).apply_to(&mut authority);
    let certificate = Certificate::verify(&certificate, &authority, Wall(output::now_ms()), &Strict)?;
    if certificate.node == node {
        Ok(())
    } else {
        Err("the node presented another node's certificate".into())
    }
}
