//! A PostgreSQL server in a temporary directory. The tests of real nodes use this file too.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

/// The user `nobody`. The server refuses to run as root.
const UNPRIVILEGED: u32 = 65_534;

/// Its superuser `admin` needs no password. All other users log in with SCRAM.
pub struct Postgres {
    dir: tempfile::TempDir,
    is_root: bool,
    pub port: u16,
}

impl Postgres {
    pub fn start() -> Self {
        let server = Self::empty();
        server.run("initdb", "--no-sync -U admin -A trust -E UTF8 --locale=C");
        let rules =
            "host all,replication admin 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n";
        server.write("pg_hba.conf", rules);
        server.launch();
        server
    }

    pub fn start_standby(&self) -> Self {
        let standby = Self::empty();
        let options = format!("-D data -h 127.0.0.1 -p {} -U admin -R -c fast --no-sync", self.port);
        standby.run("pg_basebackup", &options);
        standby.launch();
        standby
    }

    fn empty() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let is_root = dir.path().metadata().unwrap().uid() == 0;
        if is_root {
            chown(dir.path(), Some(UNPRIVILEGED), None).unwrap();
        }
        Self { dir, is_root, port: listen().local_addr().unwrap().port() }
    }

    pub fn launch(&self) {
        let mut settings = format!(
            "port={}\nlisten_addresses='127.0.0.1'\nunix_socket_directories=''\nfsync=off\nshared_buffers=8MB\n",
            self.port
        );
        if self.dir.path().join("data/server.key").exists() {
            settings.push_str("ssl=on\n");
        }
        self.write("postgresql.conf", &settings);
        self.run("pg_ctl", "start -w -l log");
    }

    pub fn stop(&self) {
        self.run("pg_ctl", "stop -w -m fast");
    }

    pub fn run(&self, program: &str, arguments: &str) {
        let output = self.command(program, arguments).output().unwrap();
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        assert!(output.status.success(), "{program}: {}{log}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn command(&self, program: &str, arguments: &str) -> Command {
        // Debian keeps the server's programs off the search path.
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let installed = versions.map(|dir| dir.path().join("bin").join(program)).filter(|p| p.exists()).max();
        let mut command = Command::new(installed.unwrap_or_else(|| PathBuf::from(program)));
        command.args(arguments.split(' ')).current_dir(self.dir.path()).env("PGDATA", "data");
        if self.is_root {
            command.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
        }
        command
    }

    pub fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join("data").join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&path, self.is_root.then_some(UNPRIVILEGED), None).unwrap();
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        _ = self.command("pg_ctl", "stop -w -m immediate").output();
    }
}

/// Listens below the range of ephemeral ports, so that no client takes the port during a restart.
pub fn listen() -> std::net::TcpListener {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let bind = |_| std::net::TcpListener::bind(("127.0.0.1", 26_100 + NEXT.fetch_add(1, Relaxed) % 100)).ok();
    (0..100).find_map(bind).expect("a free port")
}
