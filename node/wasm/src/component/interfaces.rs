//! The names and versions of the interfaces that this crate implements in addition to those of wasmtime.

pub(crate) mod blobstore {
    /// Names of the `wasi:blobstore` interfaces, without a version.
    pub(crate) const BLOBSTORE_INTERFACES: &[&str] =
        &["wasi:blobstore/blobstore", "wasi:blobstore/container", "wasi:blobstore/types"];

    /// Supported versions of `wasi:blobstore`.
    pub(crate) const BLOBSTORE_VERSIONS: &[&str] = &["0.2.0-draft"];
}

pub(crate) mod config {
    /// Name of the `wasi:config` interface, without a version.
    pub(crate) const CONFIG_INTERFACE: &str = "wasi:config/store";

    /// Supported versions of `wasi:config`.
    pub(crate) const CONFIG_VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft-2024-09-27", "0.2.0-rc.1"];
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

    /// The only supported version of `wasi:logging`.
    pub(crate) const LOGGING_VERSION: &str = "0.1.0-draft";
}

pub(crate) mod messaging {
    /// Name and supported versions of the `wasmcloud:messaging/consumer` interface, which is implemented
    /// through [`Messaging`](crate::Messaging).
    pub(crate) const MESSAGING_CONSUMER_INTERFACE: (&str, &[&str]) =
        ("wasmcloud:messaging/consumer", &["0.2.0", "0.3.0"]);

    pub(crate) const MESH_MESSAGES_INTERFACE: (&str, &[&str]) = ("orbweave:mesh/messages", &["0.1.0"]);
}
