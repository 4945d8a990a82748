//! Integration tests of the crate's guarantees, grouped by subject.

mod access;
mod authority;
mod certificate;
mod fixture;
mod fuzz;
mod genesis;
mod golden;
mod key;
mod ledger;
mod release;
mod tamper;
mod ticket;
