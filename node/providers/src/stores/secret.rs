//! Logins of stores: secrets of the mesh, or files in the node's state directory, which nobody else may read. A file
//! says for which server and for whom it is: the node's owner wrote it, and any manifest may name it.

use crate::connect::Exit;
use crate::limit;
use orbweave_model::uses::is_plain_name;
use orbweave_model::{Scheme, Server};
use rustix::fs::OFlags;
use std::fs::OpenOptions;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;

/// Who logs in, and by which password.
#[derive(PartialEq, Eq)]
pub(crate) struct Login {
    pub user: Option<String>,
    pub password: String,
}

/// What to write, for errors.
fn shape(server: &Server) -> String {
    let login = match server.scheme {
        Scheme::Http | Scheme::Https => "https://KEY:SECRET@HOST",
        Scheme::Redis | Scheme::Rediss => "redis://USER:PASSWORD@HOST:PORT",
        Scheme::Nats | Scheme::NatsTls => "nats://USER:PASSWORD@HOST:PORT",
    };
    format!(
        "write `{login}` into its first line, and `for:` with the names of workloads into its second, with mode 0600"
    )
}

/// The login of a workload for a server, from the file of this name in this folder, or else the secret. The error is for
/// the guest; what is wrong with a file only the node's log says.
pub(crate) async fn login(
    (folder, name): &(PathBuf, String),
    server: &Server,
    exit: &Exit,
) -> Result<Login, String> {
    if let Some(secrets) = exit.secrets()
        && tokio::fs::symlink_metadata(folder.join(name)).await.is_err()
    {
        let value = secrets.wait(name).await?;
        return of_value(&value, server).ok_or_else(|| format!("the secret {name} is for another server"));
    }
    let refused = format!("the secret {name} cannot be used on this node");
    let (folder, name, server) = (folder.clone(), name.clone(), server.clone());
    let workload = exit.workload.clone();
    let read = spawn_blocking(move || read(&folder, &name, &server, &workload));
    read.await.map_err(|e| e.to_string())?.map_err(|why| {
        exit.tell(&why);
        refused
    })
}

/// Reads the login of a workload for a server. An error is for the node's own log; it has nothing that is in the file.
fn read(folder: &Path, name: &str, asked: &Server, workload: &str) -> Result<Login, String> {
    // Whoever signs a record may have written anything.
    if !is_plain_name(name) {
        return Err(format!("{name:?} is no name of a secret"));
    }
    let path = folder.join(name);
    let wrong = |why: &str| format!("the secret {} cannot be used: {why}", path.display());
    // A pipe would be waited for, and a link leads elsewhere.
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or_default();
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(&path);
    let file = opened.map_err(|e| wrong(&format!("{e}; {}", shape(asked))))?;
    let about = file.metadata().map_err(|e| wrong(&e.to_string()))?;
    if !about.is_file() {
        return Err(wrong("it is no file"));
    }
    if about.mode() & 0o077 != 0 {
        return Err(wrong("others may read it: chmod 600"));
    }
    let mut text = String::new();
    file.take(limit::SECRET_BYTES_MAX)
        .read_to_string(&mut text)
        .map_err(|_| wrong("it is no text in UTF-8"))?;
    // Editors on Windows begin a file with a mark.
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    let (login, server) = lines.next().and_then(login_of).ok_or_else(|| wrong(&shape(asked)))?;
    let names = lines.next().and_then(|line| line.strip_prefix("for:"));
    let names = names.ok_or_else(|| {
        wrong("it is for nobody: write `for: NAME`, or `for: *` for all workloads, into its second line")
    })?;
    if !names.split_whitespace().any(|name| name == "*" || name == workload) {
        return Err(wrong("its second line does not name this workload"));
    }
    if server != *asked {
        return Err(wrong("it is for another server than the manifest names"));
    }
    Ok(login)
}

/// `PASSWORD`, `USER:PASSWORD`, or an address with both, which serves that server alone.
fn of_value(value: &str, asked: &Server) -> Option<Login> {
    if let Some((login, server)) = value.lines().next().and_then(login_of) {
        return (server == *asked).then_some(login);
    }
    let (user, password) = value.split_once(':').unwrap_or(("", value));
    Some(Login { user: (!user.is_empty()).then(|| user.to_owned()), password: password.to_owned() })
}

/// `SCHEME://USER:PASSWORD@HOST:PORT`. The password is what is written, whatever characters it has.
fn login_of(line: &str) -> Option<(Login, Server)> {
    let (scheme, rest) = line.trim_end().split_once("://")?;
    let (login, server) = rest.rsplit_once('@')?;
    let (user, password) = login.split_once(':')?;
    let (server, _) = Server::of_url(&format!("{scheme}://{server}")).ok()?;
    let user = (!user.is_empty()).then(|| user.to_owned());
    Some((Login { user, password: password.to_owned() }, server))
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
        read(folder, name, &Server::of_url(url).unwrap().0, who).map(|login| (login.user, login.password))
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
        let of = |value| {
            of_value(value, &Server::of_url(URL).unwrap().0).map(|login| (login.user, login.password))
        };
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
