//! Export and import of stores.
