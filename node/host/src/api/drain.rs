//! What stopping a node would put at risk.
