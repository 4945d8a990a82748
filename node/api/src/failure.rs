//! What the errors of a node mean to whoever gave the command.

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
                    return Self::new(format!("{message}, and it belongs to no mesh")).fix(
                        "found one with `orbweave init NAME`, join one with `orbweave join TICKET -d`, or give \
                         the --dir of a node that runs",
                    );
                }
                let start = "start it with `orbweave up -d`, or give the --dir of one that runs";
                let ended = dir.and_then(|dir| last_words::of(&dir));
                let Some(ended) = ended else { return Self::new(message).fix(start) };
                let starts = |fix: &str| fix.contains("orbweave up ") || fix.contains("orbweave join ");
                let fix = match ended.fix {
                    Some(fix) if starts(&fix) => fix,
                    Some(fix) => format!("{fix}; then {start}"),
                    None => start.to_owned(),
                };
                Self::new(format!("{message}: {}", ended.why)).fix(fix)
            }
            ClientError::Refused(ApiError { fix: Some(fix), .. }) => Self::new(message).fix(fix),
            ClientError::Refused(_) => Self::new(message),
            ClientError::Connect { .. } => {
                Self::new(message).fix("only the user that runs the node may ask it; check --dir or --admin")
            }
            ClientError::Broken(_) => Self::new(message).fix("see what `orbweave status` and node.log say"),
            ClientError::Malformed(_) => {
                Self::new(message).fix("compare `orbweave --version` with the version that the node runs")
            }
        }
    }
}
