//! Reads the workspace's dependency graph from `cargo metadata`.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// The dependency graph for the host platform. Dev-dependencies are excluded, since they are neither shipped
/// nor simulated.
#[derive(Debug, Clone, Default)]
pub struct Metadata {
    /// The workspace's own crates, by name.
    pub members: BTreeMap<String, Member>,
    /// Package id → (name, ids it depends on).
    packages: BTreeMap<String, (String, BTreeSet<String>)>,
}

/// A crate of the workspace.
#[derive(Debug, Clone)]
pub struct Member {
    /// Path of the crate's `Cargo.toml`.
    pub manifest: String,
    /// The crate's version.
    pub version: String,
    id: String,
}

impl Metadata {
    /// Runs `cargo metadata` on the repository.
    ///
    /// # Panics
    ///
    /// Panics if cargo fails, for example because the lock file is out of date or a crate is unavailable.
    pub fn load() -> Self {
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        let rustc_version = run(Command::new(rustc).arg("-vV"));
        let host = rustc_version
            .lines()
            .find_map(|l| l.strip_prefix("host: "))
            .expect("`rustc -vV` prints the host triple");
        let json = run(Command::new(cargo).current_dir(crate::tree::root()).args([
            "metadata",
            "--format-version",
            "1",
            "--locked",
            "--filter-platform",
            host,
        ]));
        Self::parse(&json).expect("cargo metadata prints format version 1")
    }

    /// Parses the output of `cargo metadata --format-version 1`.
    pub fn parse(json: &str) -> Option<Self> {
        let root: Value = serde_json::from_str(json).ok()?;
        let member_ids: BTreeSet<&str> =
            root["workspace_members"].as_array()?.iter().filter_map(Value::as_str).collect();
        let mut metadata = Self::default();
        for package in root["packages"].as_array()? {
            let text = |key: &str| package[key].as_str().map(str::to_owned);
            let (id, name) = (text("id")?, text("name")?);
            if member_ids.contains(id.as_str()) {
                let member =
                    Member { manifest: text("manifest_path")?, version: text("version")?, id: id.clone() };
                metadata.members.insert(name.clone(), member);
            }
            metadata.packages.insert(id, (name, BTreeSet::new()));
        }
        for node in root["resolve"]["nodes"].as_array()? {
            let (_, dependencies) = metadata.packages.get_mut(node["id"].as_str()?)?;
            for dependency in node["deps"].as_array()? {
                let kinds = dependency["dep_kinds"].as_array()?;
                if kinds.iter().any(|kind| kind["kind"] != "dev") {
                    dependencies.insert(dependency["pkg"].as_str()?.to_owned());
                }
            }
        }
        Some(metadata)
    }

    /// Returns the names of a member's direct dependencies.
    pub fn direct_dependencies(&self, member: &str) -> BTreeSet<&str> {
        let dependencies = self
            .members
            .get(member)
            .and_then(|m| self.packages.get(&m.id))
            .map(|(_, dependencies)| dependencies);
        dependencies
            .into_iter()
            .flatten()
            .filter_map(|id| self.packages.get(id))
            .map(|(name, _)| &**name)
            .collect()
    }

    /// Returns the names of a member and all its transitive dependencies.
    pub fn transitive_dependencies(&self, member: &str) -> BTreeSet<&str> {
        let mut stack: Vec<&str> = self.members.get(member).map(|m| &*m.id).into_iter().collect();
        let mut seen: BTreeSet<&str> = stack.iter().copied().collect();
        let mut names = BTreeSet::new();
        while let Some((name, dependencies)) = stack.pop().and_then(|id| self.packages.get(id)) {
            names.insert(&**name);
            stack.extend(dependencies.iter().map(|id| &**id).filter(|id| seen.insert(id)));
        }
        names
    }
}

pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo and rustc write UTF-8")
}
