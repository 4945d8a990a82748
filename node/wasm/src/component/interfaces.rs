//! The names and versions of the interfaces that this crate implements in addition to those of wasmtime.

pub(crate) mod blobstore {
    /// Names of the `wasi:blobstore` interfaces, without a version.
    pub(crate) const INTERFACES: &[&str] =
        &["wasi:blobstore/blobstore", "wasi:blobstore/container", "wasi:blobstore/types"];

    /// Supported versions of `wasi:blobstore`.
    pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft"];
}

pub(crate) mod config {
    /// Name of the interface, without a version.
    pub(crate) const INTERFACE: &str = "wasi:config/store";

    /// Supported versions of the interface.
    pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft-2024-09-27", "0.2.0-rc.1"];
}

pub(crate) mod keyvalue {
    /// Names of the interfaces, without a version.
    pub(crate) const INTERFACES: &[&str] =
        &["wasi:keyvalue/atomics", "wasi:keyvalue/batch", "wasi:keyvalue/store"];

    /// The supported versions.
    pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft2"];
}

pub(crate) mod logging {
    /// Name of the interface, without its version.
    pub(crate) const INTERFACE: &str = "wasi:logging/logging";

    /// The only supported version.
    pub(crate) const VERSION: &str = "0.1.0-draft";
}

pub(crate) mod messaging {
    /// The interfaces that [`Messaging`](crate::Messaging) answers, without their version, and the versions.
    pub(crate) const CONSUMER: (&str, &[&str]) = ("wasmcloud:messaging/consumer", &["0.2.0", "0.3.0"]);

    pub(crate) const MESSAGES: (&str, &[&str]) = ("orbweave:mesh/messages", &["0.1.0"]);
}
