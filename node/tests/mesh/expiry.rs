//! Expiry and revocation.
