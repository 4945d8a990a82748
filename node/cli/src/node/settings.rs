//! Loads and saves the node's settings in `node.yaml`, so that a restart without flags has the same configuration.

use crate::args::settings::Settings;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_host::driver::CompileOptions;
use orbweave_input::manifest::{ManifestError, decode, parse_yaml};

const SETTINGS_FILE_HEADER: &str = "# The saved flags of `orbweave up` and `orbweave join`, which the next start uses again.\n# A flag on \
     the command line overrides its value here, and is saved. Edit this file only\n# while the node is down, \
     or remove a setting with `orbweave up --forget NAME`.\n";

impl Settings {
    fn to_yaml(&self) -> String {
        SETTINGS_FILE_HEADER.to_owned() + &self.yaml_lines()
    }

    /// Loads the settings saved in the state directory. An error names the file, line and field.
    pub fn load(dir: &StateDir) -> Result<Self, Failure> {
        let path = dir.settings();
        if !dir.has(&path)? {
            return Ok(Self::default());
        }
        let bytes = dir.read(&path)?;
        if is_blank(&bytes) {
            if let Some(last) = Self::load_backup(dir) {
                return Ok(last);
            }
            // Do not fall back to the defaults, with which the node would listen on all addresses.
            let path = path.display();
            return Err(Failure::new(format!(
                "{path} is empty, as can happen after a power failure: this node's saved flags (--listen, \
                 --port, --no-mdns, …) are lost"
            ))
            .fix(format!("rm {path}, and pass the flags again: orbweave up -d --listen IP --port PORT …")));
        }
        decode(&bytes).and_then(|text| Self::parse(&text)).map_err(|mut e| {
            e.file = Some(path);
            Failure::new(e).fix("correct that line, or delete the file and pass the flags again")
        })
    }

    /// Returns whether the settings file is empty, and the settings come from the backup of the last start.
    pub fn are_restored_from_backup(dir: &StateDir) -> bool {
        dir.read(&dir.settings()).is_ok_and(|bytes| is_blank(&bytes)) && Self::load_backup(dir).is_some()
    }

    fn load_backup(dir: &StateDir) -> Option<Self> {
        let bytes = dir.read(&dir.last_settings()).ok().filter(|bytes| !is_blank(bytes))?;
        Self::parse(&decode(&bytes).ok()?).ok()
    }

    fn parse(text: &str) -> Result<Self, ManifestError> {
        let has_content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        if text.lines().any(has_content) { parse_yaml(text) } else { Ok(Self::default()) }
    }

    /// Saves the settings for the next start, and a backup next to them. Leaves the file untouched if it
    /// already has these settings, to preserve manual edits.
    pub fn save(&self, dir: &StateDir) -> Result<(), Failure> {
        if Self::are_restored_from_backup(dir) || Self::load(dir)? != *self {
            dir.write(&dir.settings(), self.to_yaml().as_bytes())?;
        }
        if Self::load_backup(dir).as_ref() != Some(self) {
            dir.write(&dir.last_settings(), self.to_yaml().as_bytes())?;
        }
        Ok(())
    }
}

/// Returns whether a file's contents are only zero bytes and whitespace. Such a settings file has lost its
/// contents, because `save` always writes a header comment.
fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace())
}

impl Settings {
    /// Returns the configured compilation options, with defaults for those that are not set.
    pub fn compile_options(&self) -> CompileOptions {
        let mut options = CompileOptions::default();
        options.time = self.compile_time.map_or(options.time, |time| time.0.0);
        options.memory_bytes = self.compile_memory.map_or(options.memory_bytes, |memory| memory.0.0);
        options.cache = self.cache.clone().or(options.cache);
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = "labels: [\"tier=edge\"]\nzone: \"7.10\"\nport: 9000\nlisten: \"::1\"\nmdns: false\n\
                       gossip: false\n\
                       advertise: [seed.example, \"[2001:db8::1]:443\"]\nrelay: false\nrelayLimit: 2Mi\n\
                       fallbackPort: 443\nportMapping: true\n\
                       cpu: 1500m\nmemory: 512Mi\ninstances: 3\naccelerators: 1500m\npower: 20W\n\
                       denies: [\"wasi:sockets\"]\ncontacts: '/etc/it''s.yaml'\nlinks: '/etc/links.toml'\n\
                       compileTime: 90s\ncompileMemory: 512Mi\ncache: '/var/cache/a'\n\
                       tlsCert: '/etc/a b.pem'\ntlsKey: '/etc/a.key'\n\
                       trustedProxies: [\"10.0.0.0/8\", \"2001:db8::7\"]\n\
                       allowedNetworks: [\"10.0.0.0/8\"]\nallowedFolders: ['a=/srv/it''s']\n\
                       httpAddress: \"[::]:80\"\nhttpsAddress: 0.0.0.0:443\nmeshAddress: 10.0.0.1:7000\n\
                       adminAddress: 0.0.0.0:9100\nmetricsTokenFile: /etc/token\n\
                       sniCerts: ['/etc/a.pem', '/etc/it''s.pem=/etc/b.key']\nredirectToHttps: true\n\
                       plugins: ['a:b/c=/run/it''s.sock']\n\
                       otlpEndpoint: http://localhost:4318\ntraceSample: 0.5\ntelemetryBuffer: 1Mi\naccessLog: '-'\n\
                       allowedPorts: [5005/udp, 9000/tcp]\nmessageStorage: 2Gi\n\
                       scratch: 10Gi\nadminTcp: true\nreplaceVotersAfter: 90s\nreclaimAfter: 2h\n";

    #[test]
    fn settings_round_trip_through_yaml() {
        let all = Settings::parse(ALL).unwrap();
        assert_eq!((all.port, all.instances, all.mdns), (Some(9_000), Some(3), Some(false)));
        assert_eq!(
            all.zone,
            Some("7.10".parse().unwrap()),
            "a zone is a string, even if it looks like a number"
        );
        assert_eq!(Settings::parse(&all.to_yaml()).unwrap(), all);
        let empty = Settings::default();
        assert_eq!(Settings::parse(&empty.to_yaml()).unwrap(), empty);
    }

    #[test]
    fn errors_name_the_line_and_field() {
        let error_for = |text: &str| Settings::parse(text).unwrap_err().to_string();
        assert_eq!(
            error_for("mdns: true\nport: 65533\n"),
            "manifest:2:7: port: 65533 is out of bounds: 1 to 65532 are allowed"
        );
        assert!(
            error_for("# note\nlabel: [a=b]\n")
                .contains(":2:1: unknown field `label`; did you mean `labels`?")
        );
        assert!(
            error_for("labels: [tier]\n").starts_with("manifest:1:10: labels[0]: \"tier\" is not a label")
        );
        assert!(
            error_for("zone: \"a b\"\n").starts_with("manifest:1:7: zone: \"a b\" is not a valid zone name")
        );
        assert!(error_for("listen: here\n").starts_with("manifest:1:9: listen: "));
        assert!(
            error_for("denies: [sockets]\n")
                .starts_with("manifest:1:10: denies[0]: \"sockets\" is not a valid interface")
        );
        assert!(error_for("compileTime: 10ms\n").ends_with("10ms is out of bounds: 1s to 1d are allowed"));
        assert!(error_for("compileMemory: 2\n").ends_with("2 is out of bounds: 64Mi to 1Ti are allowed"));
        assert!(error_for("instances: many\n").contains("must be a whole number from 0 to 65536"));
    }
}
