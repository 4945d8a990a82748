//! Arguments of `orbweave new` and `orbweave build`.

use clap::{Args, ValueEnum};
use orbweave_model::WorkloadName;
use std::path::PathBuf;

/// Arguments of `orbweave new`.
#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Name of the workload, and of the directory to create
    pub(crate) name: WorkloadName,
    /// Programming language
    #[arg(long, value_name = "LANGUAGE")]
    pub(crate) lang: Language,
    /// Kind of workload
    #[arg(long, default_value = "http")]
    pub(crate) template: Template,
}

/// Arguments of `orbweave build`.
#[derive(Debug, Args)]
pub(crate) struct BuildArgs {
    /// Directory of the project, which contains orbweave.yaml
    #[arg(default_value = ".")]
    pub(crate) project: PathBuf,
    /// Build a Rust project without optimisation, and with source lines for backtraces
    #[arg(long)]
    pub(crate) debug: bool,
}

/// The language of a new project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    /// Built with Cargo, for the target wasm32-wasip2
    Rust,
    /// Built with componentize-py
    Python,
    /// Built with jco
    Javascript,
    /// Checked with tsc, and built with jco
    Typescript,
}

/// The kind of workload in a new project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Template {
    /// An HTTP service with a replicated key-value store
    Http,
    /// The same service in Python with Starlette, which is asynchronous, in place of Flask
    Asgi,
    /// An HTTP service with a replicated SQLite database and a migration
    Database,
    /// A service that handles messages
    Messages,
    /// A job that processes its standard input
    Job,
}

impl Template {
    /// Returns whether the project serves HTTP.
    pub(crate) fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Asgi | Self::Database)
    }
}
