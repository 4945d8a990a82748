//! Arguments of `orbweave sql`.

use super::OutputArg;
use super::store::StoreName;
use clap::Args;
use orbweave_input::manifest::quantity::Span;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct SqlArgs {
    /// Database: WORKLOAD/DATABASE, WORKLOAD if it has only one, or shared:NAME. WORKLOAD@mirror reads the mirror
    pub name: StoreName,
    /// Statements, separated by semicolons [default: standard input, or a shell on a terminal]
    pub statements: Option<String>,
    /// Read the statements from a file, or from standard input with '-'
    #[arg(short, long, value_name = "FILE", conflicts_with = "statements")]
    pub file: Option<PathBuf>,
    /// Refuse statements that write
    #[arg(long)]
    pub read_only: bool,
    /// Maximum time for each statement
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = Span::of_call)]
    pub timeout: Span,
    /// Operator key file, without which only queries run [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    #[command(flatten)]
    pub output: OutputArg,
}
