//! Converts node errors into user-facing failures with suggested fixes.

use crate::client::ClientError;
use crate::error::ApiError;
use orbweave_dir::membership::{self, Lack};
use orbweave_dir::{StateDir, last_words};
use orbweave_failure::Failure;

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        match error {
            ClientError::NotRunning(dir) => {
                let dir = StateDir::locate(Some(dir)).ok();
                if dir.as_ref().is_some_and(|dir| matches!(membership::lack(dir), Ok(Some(Lack::Mesh)))) {
                    return Self::new(format!("{message}, and that state directory belongs to no mesh")).fix(
                        "create a mesh with `orbweave init NAME`, join a mesh with `orbweave join TICKET \
                         -d`, or give the --dir of a running node",
                    );
                }
                let start = "start the node with `orbweave up -d`, or give the --dir of a running node";
                let last_exit = dir.and_then(|dir| last_words::of(&dir));
                let Some(last_exit) = last_exit else { return Self::new(message).fix(start) };
                let starts_node = |fix: &str| fix.contains("orbweave up ") || fix.contains("orbweave join ");
                let fix = match last_exit.fix {
                    Some(fix) if starts_node(&fix) => fix,
                    Some(fix) => format!("{fix}; then {start}"),
                    None => start.to_owned(),
                };
                Self::new(format!("{message}: {}", last_exit.why)).fix(fix)
            }
            ClientError::Refused(ApiError { fix: Some(fix), .. }) => Self::new(message).fix(fix),
            ClientError::Refused(_) => Self::new(message),
            ClientError::Connect { source, .. } if source.kind() == std::io::ErrorKind::NotConnected => Self::new(message)
                .fix("check that a node runs and that its mesh port is reachable; ORBWEAVE_ADDRESS=HOST:PORT sets another address"),
            ClientError::Connect { .. } => Self::new(message)
                .fix("only the user that runs the node can connect to it; check --dir or --admin"),
            ClientError::Broken(_) => Self::new(message).fix("check `orbweave status` and node.log"),
            ClientError::Malformed(_) => {
                Self::new(message).fix("compare `orbweave --version` with the version that the node runs")
            }
        }
    }
}
