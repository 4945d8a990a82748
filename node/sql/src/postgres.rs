//! PostgreSQL, as guests see it.
