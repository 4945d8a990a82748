//! This node's part in one migration: it follows the ledger, and copies beside that.

use super::copy::{BATCH_KEYS, OPERATION_TIME, copy, pages};
use super::{Peers, Switch};
use crate::connect::Driver;
use futures::{StreamExt, TryStreamExt, stream};
use orbweave_core::migration::{Gate, Ledger, Local, Participant, Phase, Report};
use orbweave_model::Mono;
use orbweave_model::uses::{Migration, MigrationStage};
use orbweave_wasm::Store;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How often the ledger is read: while operations pass, and while they wait.
const POLL: Duration = Duration::from_millis(50);
const POLL_FROZEN: Duration = Duration::from_millis(5);
/// A provider is tried for so long: voters of a new store, or its login, may be a moment away.
const CHECK_TIME: Duration = Duration::from_secs(3);
/// The copier must be faster than all guests together add keys.
const BATCHES_AT_ONCE: usize = 4;

/// A provider.
pub(super) struct Side {
    pub data: Arc<dyn Store>,
    pub ledgers: Arc<dyn Store>,
}

pub(super) struct Run {
    pub migration: Migration,
    old: Side,
    pub new: Side,
    switch: Arc<Switch>,
    /// Whether this node opened the store only during the migration, so that it may have moved without it.
    is_newcomer: bool,
    workload: String,
    peers: Arc<dyn Peers>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    local: Local,
    report: Report,
    /// Known once it has joined.
    is_copier: Option<bool>,
}

impl Run {
    /// Within a tokio runtime. From its return on no write passes unnoted.
    pub fn begin(
        migration: &Migration,
        (old, new): (Side, Side),
        (switch, is_newcomer): (&Arc<Switch>, bool),
        (workload, peers): (&str, &Arc<dyn Peers>),
    ) -> (Arc<Self>, Driver) {
        let is_check = migration.stage == MigrationStage::Check;
        let mut state = State::default();
        state.local.wrote_before = !is_check && switch.begin(migration.id);
        let run = Arc::new(Self {
            migration: migration.clone(),
            old,
            new,
            switch: Arc::clone(switch),
            is_newcomer,
            workload: workload.to_owned(),
            peers: Arc::clone(peers),
            state: Mutex::new(state),
        });
        let task = Arc::clone(&run);
        let task = tokio::spawn(async move {
            match if is_check { task.check().await } else { task.take_part().await } {
                Ok(()) => task.state().report.is_checked = true,
                Err(why) => task.state().report.why = Some(why),
            }
        });
        (run, Driver(task.abort_handle()))
    }

    pub fn fail(&self, why: String) {
        self.state().local.failure.get_or_insert(why);
    }

    pub fn report(&self) -> Report {
        let paused_ms = self.switch.paused_max().as_millis() as u64;
        Report { id: self.migration.id, paused_ms, ..self.state().report.clone() }
    }

    /// Whether the new provider takes writes, and for a copy the old one a ledger.
    async fn check(&self) -> Result<(), String> {
        let key = format!("{}-check", Ledger::key(self.migration.id));
        let sides =
            [("new", &self.new)].into_iter().chain(self.migration.copies.then_some(("old", &self.old)));
        for (which, Side { ledgers, .. }) in sides {
            let begun = Instant::now();
            let write = || async {
                ledgers.swap(key.clone(), None, vec![0], OPERATION_TIME).await?;
                ledgers.set(vec![(key.clone(), None)], OPERATION_TIME).await
            };
            while let Err(why) = write().await {
                if begun.elapsed() > CHECK_TIME {
                    return Err(format!("cannot write to the {which} provider: {why}"));
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    async fn take_part(&self) -> Result<(), String> {
        let me = self.peers.me().await?;
        let name = me.name.clone();
        // A node whose replicas have gone elsewhere may not reach the providers, and need not.
        while !self.switch.is_in_use()
            && !self.peers.writers(&self.workload).await?.nodes.contains_key(&me.node)
        {
            sleep(POLL).await;
        }
        let mut follow = pin!(self.follow(Participant::new(me)));
        tokio::select! {
            () = &mut follow => return Ok(()),
            Err(why) = self.work() => self.fail(format!("{name}: {why}")),
        }
        follow.await;
        Ok(())
    }

    /// Until the ledger is final.
    async fn follow(&self, mut participant: Participant) {
        let begun = Instant::now();
        loop {
            match self.step(&mut participant, begun).await {
                Ok(None) => return,
                Ok(Some(pause)) => sleep(pause).await,
                Err(why) => {
                    self.state().report.why = Some(why);
                    sleep(POLL).await;
                }
            }
        }
    }

    /// Reads the ledger, and acts on it. When to do so again.
    async fn step(&self, participant: &mut Participant, begun: Instant) -> Result<Option<Duration>, String> {
        let (id, key) = (self.migration.id, Ledger::key(self.migration.id));
        let writers = self.peers.writers(&self.workload).await?;
        let bytes = self.old.ledgers.get(vec![key.clone()], OPERATION_TIME).await?.pop().flatten();
        let ledger =
            bytes.as_deref().map(Ledger::decode).transpose().map_err(|e| e.to_string())?.unwrap_or_default();
        let ledger = if bytes.is_none() { self.receipt().await?.unwrap_or(ledger) } else { ledger };
        let gate = participant.gate(&ledger);
        if ledger.phase.is_final() {
            self.switch.end(id, (gate == Gate::New).then_some(&self.new.data));
        }
        let is_drained = self.switch.set_gate(id, gate);
        let proposal = {
            let State { local, report, is_copier } = &mut *self.state();
            (report.phase, report.progress, report.why) =
                (Some(ledger.phase), ledger.progress, ledger.why.clone());
            *is_copier = (gate != Gate::Joining).then(|| participant.is_copier(&ledger));
            (local.writers, local.is_drained) = (writers, is_drained);
            participant.propose(Mono(0) + begun.elapsed(), &ledger, local)
        };
        Ok(match proposal {
            Some(next) => {
                self.old.ledgers.swap(key, bytes, next.encode(), OPERATION_TIME).await?;
                Some(Duration::ZERO)
            }
            None if gate == Gate::New => {
                self.new.ledgers.set(vec![(key, Some(ledger.encode()))], OPERATION_TIME).await?;
                None
            }
            None if ledger.phase.is_final() => None,
            None => Some(if gate == Gate::Old { POLL } else { POLL_FROZEN }),
        })
    }

    /// The last ledger of a store that has moved. The new provider has it too, since the old one may be wiped by now.
    async fn receipt(&self) -> Result<Option<Ledger>, String> {
        let bytes = match self.new.ledgers.get(vec![Ledger::key(self.migration.id)], CHECK_TIME).await {
            Ok(mut values) => values.pop().flatten(),
            Err(why) if self.is_newcomer && self.state().local.failure.is_none() => return Err(why),
            Err(_) => None,
        };
        Ok(bytes.and_then(|bytes| Ledger::decode(&bytes).ok()).filter(|ledger| ledger.phase == Phase::Moved))
    }

    /// Copies until it is dropped, or fails.
    async fn work(&self) -> Result<Infallible, String> {
        let is_copier = self.until(|state| state.is_copier).await;
        self.check().await?;
        if is_copier {
            self.claim_new().await?;
        }
        self.state().local.is_prepared = true;
        self.until(|state| state.report.phase.filter(|phase| *phase != Phase::Gathering)).await;
        let all = async { if is_copier { self.copy_all().await } else { Ok(()) } };
        tokio::try_join!(all, self.copy_noted()).map(|(_, never)| never)
    }

    /// Makes sure that the new provider is empty. It is marked, so that a migration whose ledger was lost with the old
    /// data does not begin anew and empty it.
    async fn claim_new(&self) -> Result<(), String> {
        let (key, ledgers) = (Ledger::key(self.migration.id), &self.new.ledgers);
        if ledgers.get(vec![key.clone()], OPERATION_TIME).await?.pop().flatten().is_some() {
            return Err("both providers are the same store, or the old one lost its data".to_owned());
        }
        let mut pages = pin!(pages(&*self.new.data));
        while let Some(keys) = pages.try_next().await? {
            for batch in keys.chunks(BATCH_KEYS) {
                if !self.migration.overwrites {
                    return Err(
                        "the new provider has keys already; with --overwrite they are deleted".to_owned()
                    );
                }
                self.new
                    .data
                    .set(batch.iter().map(|key| (key.clone(), None)).collect(), OPERATION_TIME)
                    .await?;
                self.state().local.progress.batches += 1;
            }
        }
        ledgers.set(vec![(key, Some(vec![0]))], OPERATION_TIME).await
    }

    async fn copy_all(&self) -> Result<(), String> {
        let mut pages = pin!(pages(&*self.old.data));
        while let Some(keys) = pages.try_next().await? {
            self.state().local.progress.batches += 1;
            let batches: Vec<_> =
                keys.chunks(BATCH_KEYS).map(|batch| copy(&*self.old.data, &*self.new.data, batch)).collect();
            let mut batches = stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE);
            while let Some(copied) = batches.try_next().await? {
                self.switch.note(self.migration.id, copied.changed);
                let progress = &mut self.state().local.progress;
                progress.keys += copied.keys;
                progress.bytes += copied.bytes;
            }
        }
        self.state().local.has_copied_all = true;
        Ok(())
    }

    async fn copy_noted(&self) -> Result<Infallible, String> {
        loop {
            let keys = self.switch.take_noted(self.migration.id)?;
            let copied = copy(&*self.old.data, &*self.new.data, &keys).await?;
            self.switch.note(self.migration.id, copied.changed);
            sleep(POLL_FROZEN).await;
        }
    }

    async fn until<T>(&self, look: impl Fn(&State) -> Option<T>) -> T {
        loop {
            if let Some(found) = look(&self.state()) {
                return found;
            }
            sleep(POLL_FROZEN).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
