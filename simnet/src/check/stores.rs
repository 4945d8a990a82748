//! Checks that operations on each key of a shared store are linearizable, whatever faults affect its voters.
//!
//! Voters are trusted, so runs with a malicious or cloned host are not checked.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};

/// Checks that operations on shared stores are linearizable. See the [module](self).
#[derive(Debug, Default)]
pub struct Stores {
    has_cloned_hosts: bool,
}

impl Checker for Stores {
    fn name(&self) -> &'static str {
        "stores"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        self.has_cloned_hosts |=
            matches!(event, Observed::Started) && cluster.other_host_with_same_key(host).is_some();
        Ok(())
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        if self.has_cloned_hosts || !cluster.malicious_hosts.is_empty() {
            Ok(())
        } else {
            cluster.store_history.check_linearizable()
        }
    }
}
