//! Selects the node, the key and the namespace that a command works with.

use crate::args::GlobalArgs;
use crate::args::line::{Command, CommandLine};
use crate::client::{fetch_access, nodes};
use crate::output::hints;
use crate::remote::contexts::{Contexts, LOCAL};
use crate::remote::credentials::Credentials;
use crate::remote::session::Remote;
use crate::signing;
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Namespace, WorkloadName};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

const SAVED_ADDRESSES_MAX: usize = 24;

pub(crate) struct Target {
    pub global: GlobalArgs,
    pub namespace: Option<Namespace>,
    via: Option<String>,
    /// The credentials of a remote user, with the name under which they are saved.
    credentials: Option<(Credentials, Option<WorkloadName>)>,
    remote: OnceLock<Arc<Remote>>,
}

impl Target {
    /// Flags override variables, which override the current context.
    pub fn select(line: CommandLine) -> Result<(Self, Command), Failure> {
        let CommandLine { mut global, names_local_node, command: subcommand } = line;
        let (selected_namespace, context, via) =
            (global.selected_namespace.take(), global.context.take(), global.via.take());
        context.iter().for_each(|context| hints::set_context_flag_value(context.as_str()));
        let load = |name: Option<WorkloadName>| -> Result<_, Failure> {
            let Some(name) = name.filter(|name| name.as_str() != LOCAL) else { return Ok(None) };
            Ok(Some((Contexts::locate()?.load(&name)?, Some(name))))
        };
        let credentials = match std::env::var("ORBWEAVE_CREDENTIALS").ok().filter(|text| !text.is_empty()) {
            _ if names_local_node || ignores_contexts(&subcommand) => None,
            _ if context.is_some() => load(context)?,
            Some(text) => {
                Some((parse_variable(&text).map_err(|failure| failure.about("ORBWEAVE_CREDENTIALS"))?, None))
            }
            None if global.dir.is_some() || global.admin.is_some() => None,
            None => load(Contexts::locate().ok().and_then(|contexts| contexts.current()))?,
        };
        credentials.iter().for_each(|(credentials, _)| signing::set_user_key(credentials.key()));
        let namespace = selected_namespace.or_else(|| credentials.as_ref()?.0.namespace.clone());
        Ok((Self { global, namespace, via, credentials, remote: OnceLock::new() }, subcommand))
    }

    pub fn is_remote(&self) -> bool {
        self.credentials.is_some()
    }

    pub fn dir(&self) -> Result<StateDir, Failure> {
        let given = &self.global.dir;
        if self.is_remote() {
            // A pipeline may have no home directory.
            return Ok(StateDir::locate(given.clone()).or_else(|_| StateDir::locate(Some(".".into())))?);
        }
        let dir = StateDir::locate(given.clone())?;
        if given.is_some() && *given != std::env::var_os("ORBWEAVE_DIR").map(PathBuf::from) {
            hints::set_dir_flag_value(dir.path());
        }
        Ok(dir)
    }

    pub async fn client(&self) -> Result<Client, Failure> {
        let client = match (&self.credentials, &self.via) {
            (Some((credentials, _)), _) => self.connect(credentials).await?,
            (None, None) => self.global.client(&self.dir()?)?,
            (None, Some(_)) => {
                return Err(Failure::new("--via needs a context").fix("add --context, or omit --via"));
            }
        };
        let isolated = self.namespace.as_ref().filter(|namespace| **namespace != Namespace::default());
        let access = if isolated.is_some() || self.is_remote() { fetch_access(&client).await? } else { None };
        let mut known = access.iter().flat_map(|access| &access.namespaces);
        if let Some(name) = isolated.filter(|name| !known.any(|known| known.name == name.as_str())) {
            return Err(Failure::new(format!("there is no isolated namespace {name}")).fix(format!(
                "see `orbweave namespace ls`, or create it with `orbweave namespace set {name}`"
            )));
        }
        access.into_iter().for_each(|access| self.remember_addresses(access.addresses));
        Ok(client.in_namespace(self.namespace.clone()))
    }

    pub async fn close(&self) {
        if let Some(remote) = self.remote.get() {
            remote.dialler.close().await;
        }
    }

    async fn connect(&self, credentials: &Credentials) -> Result<Client, Failure> {
        let remote = Remote::new(credentials)?;
        let remote = self.remote.get_or_init(|| remote);
        let Some(name) = &self.via else { return Ok(remote.client(None)) };
        Ok(remote.client(Some(match name.parse() {
            Ok(id) => id,
            Err(_) => nodes::find_node_in_any_zone(&remote.client(None), name).await?.id,
        })))
    }

    /// Lets a context outlive the machines in its invitation. The node that responded is tried first next time.
    fn remember_addresses(&self, mut addresses: Vec<String>) {
        let Some((saved, Some(name))) = self.credentials.as_ref().filter(|_| self.via.is_none()) else {
            return;
        };
        let earlier: Vec<_> =
            saved.addresses.iter().filter(|address| !addresses.contains(address)).cloned().collect();
        addresses.extend(earlier);
        addresses.truncate(SAVED_ADDRESSES_MAX);
        if addresses != saved.addresses {
            // The command does not depend on this, and the directory may be read-only.
            let _ = Contexts::locate()
                .and_then(|all| all.save(name, &Credentials { addresses, ..saved.clone() }));
        }
    }
}

fn parse_variable(text: &str) -> Result<Credentials, Failure> {
    let credentials =
        Some(Credentials::from_text(text)?).filter(|credentials| credentials.invitation.is_none());
    credentials.ok_or_else(|| {
        Failure::new("this is an invitation").fix("set the output of `orbweave accept INVITATION --print`")
    })
}

/// Returns whether a command works only on this machine.
fn ignores_contexts(command: &Command) -> bool {
    use Command::{
        Accept, Build, Completion, Context, Convert, Demo, Dev, Init, Inspect, Join, Man, New, Restore,
        Start, Up,
    };
    matches!(command, Init(_) | Up(_) | Join(_) | Start(_) | Demo(_) | Completion { .. } | Man { .. })
        || matches!(command, Accept(_) | Build(_) | Context(_) | Convert(_) | Dev(_) | Inspect(_) | New(_))
        || matches!(command, Restore(_))
}
