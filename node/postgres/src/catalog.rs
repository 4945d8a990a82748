//! Finds the granted database that a guest's address refers to.

use crate::connection::GuestConnection;
use crate::environment::Login;
use crate::pool::Pool;
use orbweave_sql::postgres::{Address, Connection, Databases, Error};
use std::collections::BTreeMap;
use std::sync::Arc;

const DEFAULT_NAME: &str = "default";
/// Maximum size of a guest's root certificates. Bundles of all a cloud's regions have about 200 KiB.
const ROOT_CERTIFICATES_BYTES_MAX: usize = 512 * 1024;

/// The databases of one workload, by their names in the manifest.
#[derive(Default)]
pub struct Catalog(BTreeMap<String, Arc<Pool>>);

impl Catalog {
    /// Returns the pool of a database.
    pub fn get(&self, name: &str) -> Option<&Arc<Pool>> {
        self.0.get(name)
    }

    fn default_pool(&self) -> Result<&Arc<Pool>, String> {
        let only = self.0.values().next().filter(|_| self.0.len() == 1);
        self.get(DEFAULT_NAME).or(only).ok_or_else(|| {
            "the manifest has no default database: add one named `default` to `uses.postgres`".to_owned()
        })
    }

    fn find(&self, text: &str) -> Result<(&Arc<Pool>, Login), String> {
        if let Some(pool) = self.get(text) {
            return Ok((pool, Login::default()));
        }
        let wanted = Address::parse(text)
            .map_err(|reason| format!("no entry of `uses.postgres` has this name, and {reason}"))?;
        let database = wanted.database.as_ref().or(wanted.user.as_ref());
        let matching = self.0.values().filter(|pool| {
            let granted = pool.address();
            granted.database.as_ref() == database
                && wanted.servers.iter().all(|server| granted.servers.contains(server))
        });
        let Some(pool) = matching.min_by_key(|pool| pool.address().user != wanted.user) else {
            // The parts of a malformed address may be parts of its password, so they are not repeated.
            return Err("no entry of `uses.postgres` has this host, port and database: add \
                        `NAME: { url: \"postgres://HOST:PORT/DATABASE\" }` to it"
                .to_owned());
        };
        if wanted.requires_tls == Some(true) && !pool.address().uses_tls() {
            return Err("the address requires TLS, but the manifest's URL has sslmode=disable".to_owned());
        }
        Ok((pool, Login { user: wanted.user, password: wanted.password, root_certificates: None }))
    }
}

impl FromIterator<(String, Arc<Pool>)> for Catalog {
    fn from_iter<T: IntoIterator<Item = (String, Arc<Pool>)>>(pools: T) -> Self {
        Self(pools.into_iter().collect())
    }
}

impl Databases for Catalog {
    fn open(
        &self,
        address: Option<&str>,
        root_certificates: Option<&str>,
    ) -> Result<Arc<dyn Connection>, Error> {
        if root_certificates.is_some_and(|pem| pem.len() > ROOT_CERTIFICATES_BYTES_MAX) {
            return Err(Error::Denied("the root certificates are larger than 512 KiB".to_owned()));
        }
        let found = match address {
            Some(text) => self.find(text),
            None => self.default_pool().map(|pool| (pool, Login::default())),
        };
        let (pool, login) = found.map_err(Error::Denied)?;
        let login = Login { root_certificates: root_certificates.map(str::to_owned), ..login };
        Ok(Arc::new(GuestConnection::new(Arc::clone(pool), login)))
    }
}
