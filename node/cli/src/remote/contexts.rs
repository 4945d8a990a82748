//! `context`: the saved credentials of this machine's user.

use super::credentials::Credentials;
use crate::args::access::ContextCommand;
use crate::output::{self, Format, cell, format_table};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Namespace, WorkloadName};
use serde_json::json;
use std::path::PathBuf;

/// The name that selects this machine's node.
pub(crate) const LOCAL: &str = "local";

/// The directory of the contexts. Like a state directory, only its owner can read it.
pub(crate) struct Contexts(StateDir);

impl Contexts {
    pub fn locate() -> Result<Self, Failure> {
        let absolute =
            |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = absolute("XDG_CONFIG_HOME")
            .or_else(|| Some(absolute(orbweave_platform::HOME_VARIABLE)?.join(".config")));
        let base = base.ok_or_else(|| {
            Failure::new("there is no home directory for contexts").fix("set XDG_CONFIG_HOME")
        })?;
        Ok(Self(StateDir::locate(Some(base.join("orbweave").join("contexts")))?))
    }

    pub fn path(&self, name: &WorkloadName) -> PathBuf {
        self.0.path().join(format!("{name}.json"))
    }

    pub fn current(&self) -> Option<WorkloadName> {
        std::fs::read_to_string(self.0.path().join("current")).ok()?.trim().parse().ok()
    }

    pub fn set_current(&self, name: &str) -> Result<(), Failure> {
        self.0.create()?;
        Ok(self.0.write(&self.0.path().join("current"), name.as_bytes())?)
    }

    pub fn load(&self, name: &WorkloadName) -> Result<Credentials, Failure> {
        let path = self.existing_path(name)?;
        let text = orbweave_input::manifest::decode(&self.0.read(&path)?).unwrap_or_default();
        // The parser's message could quote the key.
        serde_json::from_str(&text).map_err(|error| {
            Failure::new(format!("{} is damaged at line {}", path.display(), error.line())).fix(format!(
                "repair the file, or run `orbweave context rm {name}` and accept a new invitation"
            ))
        })
    }

    pub fn save(&self, name: &WorkloadName, credentials: &Credentials) -> Result<(), Failure> {
        self.0.create()?;
        Ok(self.0.write(&self.path(name), &serde_json::to_vec_pretty(credentials).map_err(Failure::new)?)?)
    }

    pub fn remove(&self, name: &WorkloadName) -> Result<(), Failure> {
        let path = self.existing_path(name)?;
        std::fs::remove_file(&path).map_err(orbweave_dir::io_error("remove", &path))?;
        if self.current().as_ref() == Some(name) { self.set_current(LOCAL) } else { Ok(()) }
    }

    fn existing_path(&self, name: &WorkloadName) -> Result<PathBuf, Failure> {
        let missing =
            || Failure::new(format!("no context is called {name}")).fix("see `orbweave context ls`");
        Some(self.path(name)).filter(|path| path.exists()).ok_or_else(missing)
    }

    fn list(&self, format: Format) -> Result<(), Failure> {
        let files = std::fs::read_dir(self.0.path()).into_iter().flatten().flatten();
        let mut names: Vec<WorkloadName> =
            files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".json")?.parse().ok()).collect();
        names.sort();
        let (mut values, mut rows) = (Vec::new(), Vec::new());
        for name in names {
            let Ok(saved) = self.load(&name).inspect_err(|failure| output::warn(failure.message())) else {
                continue;
            };
            let (is_current, key) = (self.current().as_ref() == Some(&name), saved.key().public());
            let Credentials { mesh, user, namespace, addresses, .. } = saved;
            let (mark, own) =
                (if is_current { "*" } else { "" }, namespace.as_ref().map_or("-", Namespace::as_str));
            let texts = [name.as_str(), mark, user.as_str(), own, &mesh.short(), &key.short()];
            rows.push(texts.map(|text| cell(text, None)).into());
            values.push(json!({
                "name": name, "current": is_current, "user": user, "namespace": namespace, "mesh": mesh, "key": key,
                "addresses": addresses,
            }));
        }
        match format {
            Format::Json => output::print_json(&values),
            Format::Text => {
                output::print(&format_table(&["NAME", "CURRENT", "USER", "NAMESPACE", "MESH", "KEY"], rows))
            }
        }
    }
}

pub(crate) fn run(command: ContextCommand, namespace: Option<Namespace>) -> Result<(), Failure> {
    let contexts = Contexts::locate()?;
    match command {
        ContextCommand::Ls(args) => contexts.list(args.output.format),
        ContextCommand::Use { name } => {
            if name.as_str() != LOCAL {
                let saved = contexts.load(&name)?;
                contexts.save(
                    &name,
                    &Credentials { namespace: namespace.or(saved.namespace.clone()), ..saved },
                )?;
            } else if namespace.is_some() {
                return Err(Failure::new("the context `local` has no namespace")
                    .fix("omit -n, and set ORBWEAVE_NAMESPACE later"));
            }
            contexts.set_current(name.as_str())?;
            output::print(&format!("Using the context {name}\n"))
        }
        ContextCommand::Rm { name } => {
            contexts.remove(&name)?;
            output::print(&format!("Deleted the context {name} and its key\n"))
        }
    }
}
