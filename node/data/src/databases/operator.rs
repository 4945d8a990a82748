//! What operators' commands need of a database beyond what guests do.

use super::{DatabaseId, Databases, OpenDatabase, lock};
use crate::keyvalue::SharedStore;
use orbweave_model::uses::{MIRROR_AGE_KEY, MIRROR_SUFFIX};
use orbweave_sql::sqlite::{Connection, Error, Rows};
use orbweave_sqlite::Session;
use orbweave_sqlite::protocol::{HEAD_KEY, Head, PAGE_BYTES};
use std::sync::Arc;
use std::time::{Duration, Instant};

const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// An operator's connection, which knows whether it has a transaction. Dropping it rolls that back.
pub struct Console {
    databases: Databases,
    id: DatabaseId,
    open: Arc<OpenDatabase>,
    session: Session,
}

impl Console {
    /// Opens a connection. It does not contact the store yet.
    pub async fn open(databases: &Databases, id: DatabaseId) -> Result<Self, Error> {
        let open = databases.open_database(&id).await?;
        Ok(Self { databases: databases.clone(), id, session: open.database.session(), open })
    }

    /// Runs one statement. Also returns the age of its version, if that is a mirror's.
    pub async fn execute(&mut self, sql: String, timeout: Duration) -> Result<(Rows, Option<u64>), Error> {
        if self.session.is_idle() && !self.open.is_current() {
            *self = Self::open(&self.databases, self.id.clone()).await?;
        }
        *lock(&self.open.used_at) = Instant::now();
        // A transaction keeps its version while the mirror advances.
        let age_ms =
            if self.session.is_idle() { self.databases.mirror_age_ms(&self.id).await? } else { None };
        Ok((self.session.execute(sql, Vec::new(), timeout).await?, age_ms))
    }

    /// Returns whether a transaction still needs a `COMMIT` or a `ROLLBACK`.
    pub fn is_in_transaction(&self) -> bool {
        !self.session.is_idle()
    }
}

impl Databases {
    /// Returns the size of a database's file. Except on a mirror, it reads one key and does not open the database.
    pub async fn database_file_bytes(&self, id: &DatabaseId) -> Result<u64, Error> {
        if id.store.ends_with(MIRROR_SUFFIX) {
            return Ok(self.open_database(id).await?.database.usage(READ_TIMEOUT).await?.database_bytes);
        }
        let head = Head::from_value(self.read_key(id, HEAD_KEY).await?.as_deref());
        Ok(u64::from(head.map_err(|error| Error::NotApplied(error.to_string()))?.page_count)
            * PAGE_BYTES as u64)
    }

    /// Returns the age of the version that a mirror has here, or `None` for a database that is no mirror.
    pub async fn mirror_age_ms(&self, id: &DatabaseId) -> Result<Option<u64>, Error> {
        let Some((name, MIRROR_SUFFIX)) = id.name_and_suffix() else { return Ok(None) };
        if self.mirrors.serving(&id.workload, name).is_some() {
            let copies =
                self.mirror_copies().into_iter().filter(|of| of.workload == id.workload && of.name == name);
            let serving = copies.filter_map(|of| Some((of.has_mirror, of.data_id, of.as_of?))).max();
            if let Some((.., as_of)) = serving {
                return Ok(Some(self.stores.host().wall_time().0.saturating_sub(as_of.0)));
            }
        }
        let age = self.read_key(id, MIRROR_AGE_KEY).await?;
        let age = age.and_then(|text| String::from_utf8(text).ok()?.parse().ok());
        age.map(Some).ok_or_else(|| Error::NotApplied("the mirror has no complete copy yet".to_owned()))
    }

    async fn read_key(&self, id: &DatabaseId, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let store = SharedStore::new(&self.stores, id.workload.clone(), id.store.clone());
        let values = store.get_values(vec![key.to_owned()], READ_TIMEOUT).await;
        let reason = |error: String| error.trim_start_matches("unavailable: ").to_owned();
        Ok(values.map_err(|error| Error::NotApplied(reason(error.to_string())))?.pop().flatten())
    }
}
