//! The names and versions of the interfaces that this crate implements in addition to those of wasmtime.

pub(crate) mod blobstore {
    /// The interfaces, without their version.
    pub(crate) const INTERFACES: &[&str] =
        &["wasi:blobstore/blobstore", "wasi:blobstore/container", "wasi:blobstore/types"];

    /// The versions.
    pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft"];
}

pub(crate) mod config {
    /// The interface, without its version.
    pub(crate) const INTERFACE: &str = "wasi:config/store";

    /// The versions.
    pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft-2024-09-27", "0.2.0-rc.1"];
}

pub(crate) mod keyvalue {
    /// The interfaces, without their version.
    pub(crate) const INTERFACES: &[&str] =
        &["wasi:keyvalue/atomics", "wasi:keyvalue/batch", "wasi:keyvalue/store"];

    /// The versions.
    pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft2"];
}

pub(crate) mod logging {
    /// The interface, without its version.
    pub(crate) const INTERFACE: &str = "wasi:logging/logging";

    /// The one version of it.
    pub(crate) const VERSION: &str = "0.1.0-draft";
}

pub(crate) mod messaging {
    /// The interfaces that [`Messaging`](crate::Messaging) answers, without their version, and the versions.
    pub(crate) const CONSUMER: (&str, &[&str]) = ("wasmcloud:messaging/consumer", &["0.2.0", "0.3.0"]);

    pub(crate) const MESSAGES: (&str, &[&str]) = ("orbweave:mesh/messages", &["0.1.0"]);
}
