//! Tests a node under a service manager: first start, readiness, signals and its log.
