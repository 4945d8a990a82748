//! Reads the credentials for stores and buckets, from mesh secrets or from private files in the node's state
//! directory.
//!
//! A login file lists the servers and workloads that it is valid for, because it belongs to the node's owner
//! and any manifest can refer to it.

use crate::connect::WorkloadEgress;
use crate::limit;
use orbweave_model::provider_url::parse_servers;
use orbweave_model::uses::is_plain_name;
use orbweave_model::{Scheme, Server};
use orbweave_platform::MetadataExt;
use percent_encoding::percent_decode_str;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;

/// A reference to credentials: the directory of the node's login files, and the name of a file or secret.
pub(crate) type CredentialsRef = (PathBuf, String);

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct LoginCredentials {
    pub user: Option<String>,
    pub password: String,
    /// Credentials in a provider's own format, such as a `.creds` file.
    pub raw_credentials_text: String,
    /// Whether the user and password come from a URL, and so may be percent-encoded.
    is_from_url: bool,
}

impl LoginCredentials {
    /// Returns the user and password pairs to try. Credentials from a URL are tried percent-decoded first,
    /// then literally.
    pub fn user_password_candidates(&self) -> Vec<(Option<String>, String)> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8().map_or(text.to_owned(), Into::into);
        let literal = (self.user.clone(), self.password.clone());
        let decoded = (self.user.as_deref().map(decode), decode(&self.password));
        if self.is_from_url && decoded != literal { vec![decoded, literal] } else { vec![literal] }
    }

    /// Parses the `USER:PASSWORD` of a URL.
    pub fn from_url_login(login: &str) -> Self {
        Self { is_from_url: true, ..Self::from_user_password(login) }
    }

    fn from_user_password(login: &str) -> Self {
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        Self {
            user: (!user.is_empty()).then(|| user.to_owned()),
            password: password.to_owned(),
            ..Self::default()
        }
    }
}

/// An error that prevents use of a login file. The message never includes the file's contents.
#[derive(Debug, thiserror::Error)]
enum LoginFileError {
    #[error("{name:?} is not a valid secret name")]
    InvalidName { name: String },
    #[error("the secret {} cannot be used: {problem}", .path.display())]
    Unusable { path: PathBuf, problem: LoginFileProblem },
}

/// The problem with a login file. `format` describes the expected content.
#[derive(Debug, thiserror::Error)]
enum LoginFileProblem {
    #[error("{error}; {format_help}")]
    OpenFailed { error: io::Error, format_help: String },
    #[error(transparent)]
    MetadataUnreadable(io::Error),
    #[error("the path is not a regular file")]
    NotAFile,
    #[error("other users can access the file: restrict it with `chmod 600`")]
    AccessibleToOtherUsers,
    #[error("the file has more than {} bytes", limit::SECRET_BYTES_MAX)]
    TooLarge,
    #[error("the file is not valid UTF-8")]
    NotUtf8,
    #[error("{format_help}")]
    Malformed { format_help: String },
    #[error(
        "the file lists no workloads: write `for: NAME`, or `for: *` for all workloads, on its second line"
    )]
    NoWorkloadsListed,
    #[error("the file's second line does not name this workload: add the workload's name after `for:`")]
    WorkloadNotListed,
    #[error(
        "the file holds the login for another server: make the address on the file's first line match the \
         address in the manifest"
    )]
    ServerMismatch,
}

/// The servers to which a login is to be sent.
pub(crate) trait LoginScope: Send + 'static {
    /// If `line` is a URL, returns its login, and whether the URL allows sending that to these servers.
    fn match_url(&self, line: &str) -> Option<(LoginCredentials, bool)>;
    /// Describes the format of a login file, for error messages.
    fn format_help(&self) -> String;
}

impl LoginScope for Vec<Server> {
    fn match_url(&self, line: &str) -> Option<(LoginCredentials, bool)> {
        let (login, allowed) = parse_login_url(line)?;
        Some((login, self.iter().all(|server| allowed.contains(server))))
    }

    fn format_help(&self) -> String {
        format_help_for(match self.first().map(|server| server.scheme) {
            Some(Scheme::Redis | Scheme::Rediss) => "redis://USER:PASSWORD@HOST:PORT",
            Some(Scheme::Nats | Scheme::NatsTls) => "nats://USER:PASSWORD@HOST:PORT",
            _ => "https://KEY:SECRET@HOST",
        })
    }
}

/// Describes a login file whose first line has the form `login`.
pub(crate) fn format_help_for(login: &str) -> String {
    format!(
        "write `{login}` on the file's first line and `for:` with the workload names on its second line, \
         and set mode 0600"
    )
}

/// Reads a workload's credentials for `servers` from the named login file or, if there is no such file, from
/// the mesh secret.
///
/// The error is shown to the guest. Details of problems with a file appear only in the node's log.
pub(crate) async fn read_credentials(
    secret: &CredentialsRef,
    servers: &[Server],
    egress: &WorkloadEgress,
) -> Result<LoginCredentials, String> {
    read_scoped_credentials(secret, servers.to_vec(), egress).await
}

/// Like [`read_credentials`], for any kind of server.
pub(crate) async fn read_scoped_credentials(
    (dir, name): &CredentialsRef,
    servers: impl LoginScope,
    egress: &WorkloadEgress,
) -> Result<LoginCredentials, String> {
    if let Some(secrets) = egress.secrets()
        && tokio::fs::symlink_metadata(dir.join(name)).await.is_err()
    {
        let value = secrets.wait(name).await?;
        return parse_secret_value(&value, &servers).ok_or_else(|| {
            format!("the secret {name} is for another server: correct the host and the port in its URL")
        });
    }
    let refused = format!("the secret {name} cannot be used on this node");
    let (dir, name) = (dir.clone(), name.clone());
    let workload = egress.workload_name.clone();
    let read = spawn_blocking(move || read_login_file(&dir, &name, &servers, &workload));
    read.await.map_err(|e| e.to_string())?.map_err(|reason| {
        egress.log_warning(&reason.to_string());
        refused
    })
}

/// Reads and validates a login file. The error is for the node's log, and contains nothing from the file.
fn read_login_file(
    dir: &Path,
    name: &str,
    servers: &impl LoginScope,
    workload: &str,
) -> Result<LoginCredentials, LoginFileError> {
    // The name comes from a record, so it is untrusted.
    if !is_plain_name(name) {
        return Err(LoginFileError::InvalidName { name: name.to_owned() });
    }
    let path = dir.join(name);
    let unusable = |reason| LoginFileError::Unusable { path: path.clone(), problem: reason };
    let file = orbweave_platform::open_without_following(&path).map_err(|error| {
        unusable(LoginFileProblem::OpenFailed { error, format_help: servers.format_help() })
    })?;
    let metadata = file.metadata().map_err(|e| unusable(LoginFileProblem::MetadataUnreadable(e)))?;
    if !metadata.is_file() {
        return Err(unusable(LoginFileProblem::NotAFile));
    }
    if metadata.mode() & 0o077 != 0 {
        return Err(unusable(LoginFileProblem::AccessibleToOtherUsers));
    }
    if metadata.len() > limit::SECRET_BYTES_MAX {
        return Err(unusable(LoginFileProblem::TooLarge));
    }
    let mut text = String::new();
    file.take(limit::SECRET_BYTES_MAX)
        .read_to_string(&mut text)
        .map_err(|_| unusable(LoginFileProblem::NotUtf8))?;
    // Editors on Windows add a byte order mark.
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    let (login, is_allowed) = lines
        .next()
        .and_then(|line| servers.match_url(line))
        .ok_or_else(|| unusable(LoginFileProblem::Malformed { format_help: servers.format_help() }))?;
    let names = lines.next().and_then(|line| line.strip_prefix("for:"));
    let names = names.ok_or_else(|| unusable(LoginFileProblem::NoWorkloadsListed))?;
    if !names.split_whitespace().any(|name| name == "*" || name == workload) {
        return Err(unusable(LoginFileProblem::WorkloadNotListed));
    }
    if !is_allowed {
        return Err(unusable(LoginFileProblem::ServerMismatch));
    }
    Ok(LoginCredentials { raw_credentials_text: lines.collect::<Vec<_>>().join("\n"), ..login })
}

/// Parses a secret's value: `PASSWORD`, `USER:PASSWORD`, a provider's own format, or a URL. Returns `None`
/// for a URL that does not list all of `servers`.
pub(crate) fn parse_secret_value(value: &str, servers: &impl LoginScope) -> Option<LoginCredentials> {
    let (first, rest) = value.split_once('\n').unwrap_or((value, ""));
    let Some((login, is_allowed)) = servers.match_url(first) else {
        return Some(LoginCredentials {
            raw_credentials_text: value.to_owned(),
            ..LoginCredentials::from_user_password(value)
        });
    };
    is_allowed.then(|| LoginCredentials { raw_credentials_text: rest.to_owned(), ..login })
}

/// Parses `SCHEME://USER:PASSWORD@HOST:PORT,HOST:PORT`. The password may contain any character.
fn parse_login_url(line: &str) -> Option<(LoginCredentials, Vec<Server>)> {
    let (scheme, rest) = line.trim_end().split_once("://")?;
    let (login, hosts) = rest.rsplit_once('@').unwrap_or(("", rest));
    let servers = parse_servers(&format!("{scheme}://{}", hosts.split('/').next()?))?;
    Some((LoginCredentials::from_url_login(login), servers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    const URL: &str = "redis://cache.internal:6379";
    const LOGIN_FILE: &str = "redis://me:battery:st@ple@cache.internal\nfor: cart shop\n";

    fn write(path: &Path, text: &str, mode: u32) {
        std::fs::write(path, text).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    fn read_credentials(
        dir: &Path,
        name: &str,
        url: &str,
        workload: &str,
    ) -> Result<(Option<String>, String), String> {
        read_login_file(dir, name, &parse_servers(url).unwrap(), workload)
            .map(|login| (login.user, login.password))
            .map_err(|e| e.to_string())
    }

    #[test]
    fn login_file_is_valid_only_for_its_server_and_listed_workloads() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("login");
        let read_for = |url: &str, workload: &str| read_credentials(dir.path(), "login", url, workload);
        write(&path, LOGIN_FILE, 0o600);
        assert_eq!(read_for(URL, "shop"), Ok((Some("me".into()), "battery:st@ple".into())));
        assert!(read_for("redis://Cache.internal/3", "cart").is_ok());
        for (url, workload, reason) in [
            (URL, "stranger", "does not name this workload"),
            (URL, "sho", "does not name this workload"),
            (URL, "job/shop", "does not name this workload"),
            ("redis://their.host", "shop", "another server"),
            ("redis://cache.internal,their.host", "shop", "another server"),
            ("redis://cache.internal:6380", "shop", "another server"),
            ("rediss://cache.internal:6379", "shop", "another server"),
        ] {
            let error = read_for(url, workload).unwrap_err();
            assert!(error.contains(reason) && !error.contains("battery"), "{url} {workload}: {error}");
        }
        write(&path, &format!("\u{feff}{}", LOGIN_FILE.replace('\n', "\r\n")), 0o600);
        assert_eq!(
            read_for(URL, "shop"),
            Ok((Some("me".into()), "battery:st@ple".into())),
            "saved on Windows"
        );
        write(&path, "redis://:battery@cache.internal\nfor: *\n", 0o600);
        assert_eq!(read_for(URL, "anybody"), Ok((None, "battery".into())));
        for (text, mode, reason) in [
            ("redis://:battery@cache.internal\n", 0o600, "the file lists no workloads"),
            ("redis://:battery@cache.internal\ncart shop", 0o600, "the file lists no workloads"),
            ("battery", 0o600, "on the file's first line"),
            ("", 0o600, "on the file's first line"),
            (LOGIN_FILE, 0o640, "chmod 600"),
        ] {
            write(&path, text, mode);
            let error = read_for(URL, "shop").unwrap_err();
            assert!(error.contains(reason) && !error.contains("battery"), "{error}");
        }
    }

    #[test]
    fn secret_is_a_password_with_optional_user_and_server() {
        let parse = |value| {
            parse_secret_value(value, &parse_servers(URL).unwrap()).map(|login| (login.user, login.password))
        };
        assert_eq!(parse("battery"), Some((None, "battery".into())));
        assert_eq!(parse(":bat:tery"), Some((None, "bat:tery".into())));
        assert_eq!(parse("me:battery:st@ple"), Some((Some("me".into()), "battery:st@ple".into())));
        assert_eq!(parse(LOGIN_FILE), parse("me:battery:st@ple"));
        assert_eq!(parse("redis://:battery@their.host"), None);
    }

    #[test]
    fn login_name_must_refer_to_a_regular_file_in_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let secrets_dir = dir.path().join("secrets");
        std::fs::create_dir(&secrets_dir).unwrap();
        let outside = dir.path().join("other");
        write(&outside, LOGIN_FILE, 0o600);
        for name in ["../other", outside.to_str().unwrap(), "", ".", ".."] {
            let error = read_credentials(&secrets_dir, name, URL, "shop").unwrap_err();
            assert!(error.contains("is not a valid secret name"), "{name}: {error}");
        }
        symlink(&outside, secrets_dir.join("link")).unwrap();
        assert!(read_credentials(&secrets_dir, "link", URL, "shop").is_err());
        std::fs::create_dir(secrets_dir.join("folder")).unwrap();
        assert!(
            read_credentials(&secrets_dir, "folder", URL, "shop").unwrap_err().contains("not a regular file")
        );
        let pipe =
            std::process::Command::new("mkfifo").args(["-m", "600"]).arg(secrets_dir.join("pipe")).status();
        assert!(pipe.unwrap().success());
        assert!(
            read_credentials(&secrets_dir, "pipe", URL, "shop").unwrap_err().contains("not a regular file"),
            "a FIFO is rejected without blocking"
        );
    }
}
