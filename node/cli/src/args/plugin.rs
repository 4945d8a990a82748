//! The arguments of `orbweave plugin`, and the value of `--plugin`.

use super::ListArgs;
use super::node::to_absolute_path;
use orbweave_model::uses::PluginInterface;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Maximum length of the path of a Unix socket on macOS, which is slightly less than on Linux.
const SOCKET_PATH_BYTES_MAX: usize = 103;

/// Subcommands of `orbweave plugin`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum PluginCommand {
    /// List the plugins of this zone's nodes, and their health
    #[command(alias = "list")]
    Ls(ListArgs),
}

/// A value of `--plugin`, written `INTERFACE=SOCKET`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PluginArg {
    /// The interface that the plugin serves.
    pub interface: PluginInterface,
    /// The absolute path of the plugin's socket.
    pub socket: PathBuf,
}

impl FromStr for PluginArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((interface, path)) = text.split_once('=').filter(|(_, path)| !path.is_empty()) else {
            return Err("write INTERFACE=SOCKET, such as acme:sensor/thermometer=/run/sensor.sock".to_owned());
        };
        let socket = to_absolute_path(Path::new(path));
        if socket
            .to_str()
            .is_none_or(|path| path.len() > SOCKET_PATH_BYTES_MAX || path.contains(char::is_control))
        {
            return Err(format!(
                "the absolute path of a socket must be printable text of at most {SOCKET_PATH_BYTES_MAX} bytes"
            ));
        }
        Ok(Self { interface: interface.parse()?, socket })
    }
}

impl fmt::Display for PluginArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.interface, self.socket.display())
    }
}
