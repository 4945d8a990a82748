//! Logins for stores and buckets: secrets of the mesh, or private files in the node's state directory. A file names
//! its servers and its workloads, because the node's owner wrote it and any manifest may refer to it.

use crate::connect::Exit;
use crate::limit;
use orbweave_model::provider_url::servers_of;
use orbweave_model::uses::is_plain_name;
use orbweave_model::{Scheme, Server};
use percent_encoding::percent_decode_str;
use rustix::fs::OFlags;
use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;

/// The directory of the node's login files, and the name of a file or of a secret.
pub(crate) type Secret = (PathBuf, String);

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Login {
    pub user: Option<String>,
    pub password: String,
    /// Credentials in a provider's own format, such as a `.creds` file.
    pub text: String,
    /// The user and the password come from a URL, so they may be percent-encoded.
    is_from_url: bool,
}

impl Login {
    /// The users and passwords to try. A URL's are decoded first, and then taken literally.
    pub fn passwords(&self) -> Vec<(Option<String>, String)> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8().map_or(text.to_owned(), Into::into);
        let literal = (self.user.clone(), self.password.clone());
        let decoded = (self.user.as_deref().map(decode), decode(&self.password));
        if self.is_from_url && decoded != literal { vec![decoded, literal] } else { vec![literal] }
    }

    fn of_password(login: &str) -> Self {
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        Self {
            user: (!user.is_empty()).then(|| user.to_owned()),
            password: password.to_owned(),
            ..Self::default()
        }
    }
}

/// Why a login file cannot be used. The text contains nothing from the file.
#[derive(Debug, thiserror::Error)]
enum LoginFileError {
    #[error("{name:?} is no name of a secret")]
    InvalidName { name: String },
    #[error("the secret {} cannot be used: {why}", .path.display())]
    Unusable { path: PathBuf, why: FileProblem },
}

/// The problem with a login file. `format` describes the expected content.
#[derive(Debug, thiserror::Error)]
enum FileProblem {
    #[error("{error}; {format}")]
    Open { error: io::Error, format: String },
    #[error(transparent)]
    Metadata(io::Error),
    #[error("it is no file")]
    NotAFile,
    #[error("others may read it: chmod 600")]
    NotPrivate,
    #[error("it has more than {} bytes", limit::SECRET_BYTES_MAX)]
    TooLarge,
    #[error("it is no text in UTF-8")]
    NotUtf8,
    #[error("{format}")]
    Malformed { format: String },
    #[error("it is for nobody: write `for: NAME`, or `for: *` for all workloads, into its second line")]
    NoWorkloads,
    #[error("its second line does not name this workload")]
    OtherWorkload,
    #[error("it is for another server than the manifest names")]
    OtherServer,
}

/// The format of a file, for errors.
fn shape(servers: &[Server]) -> String {
    let login = match servers.first().map(|server| server.scheme) {
        Some(Scheme::Redis | Scheme::Rediss) => "redis://USER:PASSWORD@HOST:PORT",
        Some(Scheme::Nats | Scheme::NatsTls) => "nats://USER:PASSWORD@HOST:PORT",
        _ => "https://KEY:SECRET@HOST",
    };
    format!(
        "write `{login}` into its first line, and `for:` with the names of workloads into its second, with mode 0600"
    )
}

/// A workload's login for these servers, from the file of that name or else from the secret. The error is for the
/// guest. Problems with a file appear only in the node's log.
pub(crate) async fn read((folder, name): &Secret, servers: &[Server], exit: &Exit) -> Result<Login, String> {
    if let Some(secrets) = exit.secrets()
        && tokio::fs::symlink_metadata(folder.join(name)).await.is_err()
    {
        let value = secrets.wait(name).await?;
        return of_value(&value, servers).ok_or_else(|| format!("the secret {name} is for another server"));
    }
    let refused = format!("the secret {name} cannot be used on this node");
    let (folder, name, servers) = (folder.clone(), name.clone(), servers.to_vec());
    let workload = exit.workload.clone();
    let read = spawn_blocking(move || read_file(&folder, &name, &servers, &workload));
    read.await.map_err(|e| e.to_string())?.map_err(|why| {
        exit.tell(&why.to_string());
        refused
    })
}

/// An error is for the node's log, and contains nothing from the file.
fn read_file(folder: &Path, name: &str, servers: &[Server], workload: &str) -> Result<Login, LoginFileError> {
    // The name comes from a record, whose author may have written anything.
    if !is_plain_name(name) {
        return Err(LoginFileError::InvalidName { name: name.to_owned() });
    }
    let path = folder.join(name);
    let wrong = |why| LoginFileError::Unusable { path: path.clone(), why };
    // A pipe would block, and a link leads elsewhere.
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or_default();
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(&path);
    let file = opened.map_err(|error| wrong(FileProblem::Open { error, format: shape(servers) }))?;
    let about = file.metadata().map_err(|e| wrong(FileProblem::Metadata(e)))?;
    if !about.is_file() {
        return Err(wrong(FileProblem::NotAFile));
    }
    if about.mode() & 0o077 != 0 {
        return Err(wrong(FileProblem::NotPrivate));
    }
    if about.len() > limit::SECRET_BYTES_MAX {
        return Err(wrong(FileProblem::TooLarge));
    }
    let mut text = String::new();
    file.take(limit::SECRET_BYTES_MAX).read_to_string(&mut text).map_err(|_| wrong(FileProblem::NotUtf8))?;
    // Editors on Windows add a byte order mark.
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    let (login, allowed) = lines
        .next()
        .and_then(of_url)
        .ok_or_else(|| wrong(FileProblem::Malformed { format: shape(servers) }))?;
    let names = lines.next().and_then(|line| line.strip_prefix("for:"));
    let names = names.ok_or_else(|| wrong(FileProblem::NoWorkloads))?;
    if !names.split_whitespace().any(|name| name == "*" || name == workload) {
        return Err(wrong(FileProblem::OtherWorkload));
    }
    if !servers.iter().all(|server| allowed.contains(server)) {
        return Err(wrong(FileProblem::OtherServer));
    }
    Ok(Login { text: lines.collect::<Vec<_>>().join("\n"), ..login })
}

/// `PASSWORD`, `USER:PASSWORD`, a provider's own format, or a URL, which restricts it to the URL's servers.
fn of_value(value: &str, servers: &[Server]) -> Option<Login> {
    let (first, rest) = value.split_once('\n').unwrap_or((value, ""));
    let Some((login, allowed)) = of_url(first) else {
        return Some(Login { text: value.to_owned(), ..Login::of_password(value) });
    };
    servers.iter().all(|server| allowed.contains(server)).then(|| Login { text: rest.to_owned(), ..login })
}

/// `SCHEME://USER:PASSWORD@HOST:PORT,HOST:PORT`. The password may contain any character.
fn of_url(line: &str) -> Option<(Login, Vec<Server>)> {
    let (scheme, rest) = line.trim_end().split_once("://")?;
    let (login, hosts) = rest.rsplit_once('@').unwrap_or(("", rest));
    let servers = servers_of(&format!("{scheme}://{}", hosts.split('/').next()?))?;
    Some((Login { is_from_url: true, ..Login::of_password(login) }, servers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    const URL: &str = "redis://cache.internal:6379";
    const MINE: &str = "redis://me:battery:st@ple@cache.internal\nfor: cart shop\n";

    fn write(path: &Path, text: &str, mode: u32) {
        std::fs::write(path, text).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    fn asked(folder: &Path, name: &str, url: &str, who: &str) -> Result<(Option<String>, String), String> {
        read_file(folder, name, &servers_of(url).unwrap(), who)
            .map(|login| (login.user, login.password))
            .map_err(|e| e.to_string())
    }

    #[test]
    fn a_login_is_for_one_server_and_for_who_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("login");
        let ask = |url: &str, who: &str| asked(folder.path(), "login", url, who);
        write(&path, MINE, 0o600);
        assert_eq!(ask(URL, "shop"), Ok((Some("me".into()), "battery:st@ple".into())));
        assert!(ask("redis://Cache.internal/3", "cart").is_ok());
        for (url, who, why) in [
            (URL, "stranger", "does not name this workload"),
            (URL, "sho", "does not name this workload"),
            (URL, "job/shop", "does not name this workload"),
            ("redis://their.host", "shop", "another server"),
            ("redis://cache.internal,their.host", "shop", "another server"),
            ("redis://cache.internal:6380", "shop", "another server"),
            ("rediss://cache.internal:6379", "shop", "another server"),
        ] {
            let error = ask(url, who).unwrap_err();
            assert!(error.contains(why) && !error.contains("battery"), "{url} {who}: {error}");
        }
        write(&path, &format!("\u{feff}{}", MINE.replace('\n', "\r\n")), 0o600);
        assert_eq!(ask(URL, "shop"), Ok((Some("me".into()), "battery:st@ple".into())), "saved on Windows");
        write(&path, "redis://:battery@cache.internal\nfor: *\n", 0o600);
        assert_eq!(ask(URL, "anybody"), Ok((None, "battery".into())));
        for (text, mode, why) in [
            ("redis://:battery@cache.internal\n", 0o600, "it is for nobody"),
            ("redis://:battery@cache.internal\ncart shop", 0o600, "it is for nobody"),
            ("battery", 0o600, "into its first line"),
            ("", 0o600, "into its first line"),
            (MINE, 0o640, "chmod 600"),
        ] {
            write(&path, text, mode);
            let error = ask(URL, "shop").unwrap_err();
            assert!(error.contains(why) && !error.contains("battery"), "{error}");
        }
    }

    #[test]
    fn a_secret_is_a_password_with_or_without_user_and_server() {
        let of = |value| of_value(value, &servers_of(URL).unwrap()).map(|login| (login.user, login.password));
        assert_eq!(of("battery"), Some((None, "battery".into())));
        assert_eq!(of(":bat:tery"), Some((None, "bat:tery".into())));
        assert_eq!(of("me:battery:st@ple"), Some((Some("me".into()), "battery:st@ple".into())));
        assert_eq!(of(MINE), of("me:battery:st@ple"));
        assert_eq!(of("redis://:battery@their.host"), None);
    }

    #[test]
    fn no_name_leads_out_of_the_folder_or_to_what_is_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("secrets");
        std::fs::create_dir(&folder).unwrap();
        let outside = dir.path().join("other");
        write(&outside, MINE, 0o600);
        for name in ["../other", outside.to_str().unwrap(), "", ".", ".."] {
            let error = asked(&folder, name, URL, "shop").unwrap_err();
            assert!(error.contains("is no name of a secret"), "{name}: {error}");
        }
        symlink(&outside, folder.join("link")).unwrap();
        assert!(asked(&folder, "link", URL, "shop").is_err());
        std::fs::create_dir(folder.join("folder")).unwrap();
        assert!(asked(&folder, "folder", URL, "shop").unwrap_err().contains("no file"));
        let pipe = std::process::Command::new("mkfifo").args(["-m", "600"]).arg(folder.join("pipe")).status();
        assert!(pipe.unwrap().success());
        assert!(asked(&folder, "pipe", URL, "shop").unwrap_err().contains("no file"), "and it does not wait");
    }
}
