//! The names of interfaces that plugins serve, and the node labels that advertise them.

use super::PLUGIN_LABEL_PREFIX;
use crate::{Hash, limit};
use std::fmt;
use std::str::FromStr;

/// Maximum length of the name of a plugin's interface.
const INTERFACE_BYTES_MAX: usize = 128;
/// The prefixes of the interfaces that nodes serve themselves.
const RESERVED_PREFIXES: [&str; 5] = ["wasi:", "orbweave:mesh/", "wasmcloud:messaging/", "spin:", "fermyon:"];

/// The name of an interface that a plugin serves, without a version: `namespace:package/interface`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PluginInterface(String);

impl PluginInterface {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the key of the label of the nodes that offer this interface. A key cannot contain `:`, so it has
    /// `.` instead. A name that is too long is cut, and followed by `_` and its hash.
    pub fn label(&self) -> String {
        let mut key = format!("{PLUGIN_LABEL_PREFIX}{}", self.0.replace(':', "."));
        if key.len() > limit::LABEL_BYTES_MAX {
            let suffix = format!("_{}", Hash::of(self.0.as_bytes()).short());
            key.truncate(limit::LABEL_BYTES_MAX - suffix.len());
            key.push_str(&suffix);
        }
        key
    }

    /// Returns the name of the interface that a label advertises, or `None` for any other label. A name that was
    /// cut ends in `…`.
    pub fn name_in_label(key: &str) -> Option<String> {
        let name = key.strip_prefix(PLUGIN_LABEL_PREFIX)?.replace('.', ":");
        Some(name.split_once('_').map_or_else(|| name.clone(), |(start, _)| format!("{start}…")))
    }
}

impl FromStr for PluginInterface {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.split_once('@').map_or(text, |(name, _)| name);
        let is_word = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_alphabetic())
                && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        let words = name.split_once(':').and_then(|(namespace, rest)| {
            rest.split_once('/').map(|(package, interface)| [namespace, package, interface])
        });
        if name.len() > INTERFACE_BYTES_MAX || !words.is_some_and(|words| words.into_iter().all(is_word)) {
            let shown: String = text.chars().take(80).collect();
            return Err(format!(
                "{shown:?} is not the name of an interface: write namespace:package/interface, in at most \
                 {INTERFACE_BYTES_MAX} characters"
            ));
        }
        if RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(format!(
                "{name} is reserved for nodes: give the plugin's package your own namespace"
            ));
        }
        if name != text {
            return Err(format!("a plugin's interface is named without a version: write {name}"));
        }
        Ok(Self(name.to_owned()))
    }
}

impl fmt::Display for PluginInterface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Label;

    #[test]
    fn every_interface_has_its_own_valid_label() {
        let label = |name: &str| name.parse::<PluginInterface>().unwrap().label();
        let short = label("acme:sensor/thermometer");
        assert_eq!(short, "orbweave.dev/plugin/acme.sensor/thermometer");
        assert_eq!(PluginInterface::name_in_label(&short).unwrap(), "acme:sensor/thermometer");
        let [one, other] = ["a", "b"].map(|end| label(&format!("acme:legacy/{}{end}", "x".repeat(100))));
        assert!(one != other && format!("{one}=1").parse::<Label>().is_ok(), "{one}");
        assert!(PluginInterface::name_in_label(&one).unwrap().ends_with("xx…"));
    }

    #[test]
    fn invalid_versioned_and_reserved_names_are_rejected() {
        for name in
            ["", "sensor", "a:b", "a:b/", "a:b/c/d", "a.b:c/d", "a:b/é", "a:b/c@1.0.0", "wasi:io/poll"]
        {
            assert!(name.parse::<PluginInterface>().is_err(), "{name}");
        }
    }
}
