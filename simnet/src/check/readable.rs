//! Checks that every datagram a node sends can be decoded by nodes of the same version.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};

/// Checks that every datagram can be decoded. See the [module](self).
#[derive(Debug)]
pub struct Readable;

impl Checker for Readable {
    fn name(&self) -> &'static str {
        "readable"
    }

    fn observe(&mut self, _: &Cluster, _: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Said { message: Err(error), .. } => {
                Err(format!("the node sent a datagram that cannot be decoded: {error}"))
            }
            _ => Ok(()),
        }
    }
}
