//! The names and versions of the interfaces that this crate implements in addition to those of wasmtime.

pub(crate) mod blobstore {
    /// Names of the `wasi:blobstore` interfaces, without a version.
    pub(crate) const BLOBSTORE_INTERFACES: &[&str] =
        &["wasi:blobstore/blobstore", "wasi:blobstore/container", "wasi:blobstore/types"];

    /// Supported versions of `wasi:blobstore`. An empty one stands for an import without a version.
    pub(crate) const BLOBSTORE_VERSIONS: &[&str] = &["0.2.0-draft", ""];
}

pub(crate) mod config {
    /// Name of the `wasi:config` interface, without a version.
    pub(crate) const CONFIG_INTERFACE: &str = "wasi:config/store";

    /// Supported versions of `wasi:config`.
    pub(crate) const CONFIG_VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft-2024-09-27", "0.2.0-rc.1"];

    /// Name and version under which wasmCloud 1 provides the same functions.
    pub(crate) const CONFIG_RUNTIME: (&str, &str) = ("wasi:config/runtime", "0.2.0-draft");
}

pub(crate) mod keyvalue {
    /// Names of the `wasi:keyvalue` interfaces, without a version.
    pub(crate) const KEYVALUE_INTERFACES: &[&str] =
        &["wasi:keyvalue/atomics", "wasi:keyvalue/batch", "wasi:keyvalue/store"];

    /// Supported versions of `wasi:keyvalue`.
    pub(crate) const KEYVALUE_VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft2"];
}

pub(crate) mod logging {
    /// Name of the `wasi:logging` interface, without a version.
    pub(crate) const LOGGING_INTERFACE: &str = "wasi:logging/logging";

    /// Supported versions of `wasi:logging`. An empty one stands for an import without a version.
    pub(crate) const LOGGING_VERSIONS: &[&str] = &["0.1.0-draft", ""];
}

pub(crate) mod otel {
    pub(crate) const METRICS_INTERFACE: &str = "wasi:otel/metrics";
    pub(crate) const OTEL_INTERFACES: &[&str] = &["wasi:otel/logs", METRICS_INTERFACE, "wasi:otel/tracing"];
    pub(crate) const OTEL_VERSION: &str = "0.2.0-rc.2";
}

pub(crate) mod messaging {
    /// Name and supported versions of the `wasmcloud:messaging/consumer` interface, which is implemented
    /// through [`Messaging`](crate::Messaging).
    pub(crate) const MESSAGING_CONSUMER_INTERFACE: (&str, &[&str]) =
        ("wasmcloud:messaging/consumer", &["0.2.0", "0.3.0"]);

    pub(crate) const MESH_MESSAGES_INTERFACE: (&str, &[&str]) = ("orbweave:mesh/messages", &["0.1.0"]);
}

/// Names and versions of Spin's interfaces. The functions of version 3 are async.
pub(crate) mod spin {
    pub(crate) const KEY_VALUE_2: (&str, &str) = ("fermyon:spin/key-value", "2.0.0");
    pub(crate) const KEY_VALUE_3: (&str, &str) = ("spin:key-value/key-value", "3.0.0");
    pub(crate) const VARIABLES_2: (&str, &str) = ("fermyon:spin/variables", "2.0.0");
    pub(crate) const VARIABLES_3: (&str, &str) = ("spin:variables/variables", "3.0.0");
}

/// Names and versions of the SQL interfaces.
pub(crate) mod sql {
    pub(crate) const SQLITE_2: (&str, &[&str]) = ("fermyon:spin/sqlite", &["2.0.0"]);
    pub(crate) const SQLITE_3: (&str, &[&str]) = ("spin:sqlite/sqlite", &["3.0.0", "3.1.0"]);
    pub(crate) const POSTGRES_2: (&str, &[&str]) = ("fermyon:spin/postgres", &["2.0.0"]);
    /// The first version has other types than the later ones.
    pub(crate) const POSTGRES_3: (&str, &[&str]) =
        ("spin:postgres/postgres", &["3.0.0", "4.0.0", "4.1.0", "4.2.0"]);
    pub(crate) const WASMCLOUD_POSTGRES: [&str; 2] =
        ["wasmcloud:postgres/query", "wasmcloud:postgres/prepared"];
    /// The functions of the second version are async.
    pub(crate) const WASMCLOUD_POSTGRES_VERSIONS: [&str; 2] = ["0.1.1-draft", "0.2.0"];
}

/// Returns the name under which a component imports `interface`. An empty `version` is left out.
pub(crate) fn import_name(interface: &str, version: &str) -> String {
    if version.is_empty() { interface.to_owned() } else { format!("{interface}@{version}") }
}
