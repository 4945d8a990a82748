//! The access log: one line of JSON for each HTTP request.

use orbweave_platform::OpenOptionsExt;
use serde::Serialize;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;

/// The size at which the file is renamed to `FILE.1`, so that it cannot fill the disk.
pub(crate) const FILE_BYTES_MAX: u64 = 256 << 20;

/// A line of the access log. It has no query and no headers, which often hold credentials.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessEntry {
    /// When the response ended. Set by the sink.
    pub time: String,
    pub client: Option<IpAddr>,
    /// The workload that sent the request, if one did.
    pub caller: Option<String>,
    pub method: &'static str,
    pub host: String,
    pub path: String,
    pub status: u16,
    pub error: Option<&'static str>,
    pub duration_ms: f64,
    pub response_bytes: u64,
    pub workload: Option<String>,
    pub replica: Option<String>,
    pub trace_id: Option<String>,
}

/// Appends whole lines or none. The file is opened each time, so that it can be rotated without a signal.
pub(crate) fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if path == Path::new("-") {
        return io::stdout().lock().write_all(lines);
    }
    if fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.len() >= FILE_BYTES_MAX) {
        fs::rename(path, path.with_added_extension("1"))?;
    }
    let mut file = OpenOptions::new().create(true).append(true).mode(0o640).open(path)?;
    let length = file.metadata()?.len();
    file.write_all(lines).inspect_err(|_| drop(file.set_len(length)))
}
