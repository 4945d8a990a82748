//! Implements transfers as a state machine on compare-and-swap, because two accounts cannot be updated
//! atomically.
//!
//! A transfer is recorded, then debited from one account, then credited to the other. Any request that
//! submits the transfer, or reads an account that it has touched, performs the remaining steps: see
//! [`Ledger::finish`].
//!
//! No step is applied twice, because each update of an account adds an [`Entry`] for the transfer, which
//! stays until the transfer has finished. See [`Ledger::enter`].

use crate::records::{Account, Entry, State, Transfer};
use imported::wasi::keyvalue::atomics::{self, Cas, CasError};
use imported::wasi::keyvalue::batch;
use imported::wasi::keyvalue::store::{self, Bucket};
use std::fmt;

mod imported {
    wit_bindgen::generate!({
        path: "../../../wit/deps/keyvalue-draft2.wit",
        inline: "package orbweave:accounts;
            world ledger {
                import wasi:keyvalue/store@0.2.0-draft2;
                import wasi:keyvalue/atomics@0.2.0-draft2;
                import wasi:keyvalue/batch@0.2.0-draft2;
            }",
        world: "orbweave:accounts/ledger",
        generate_all,
    });
}

/// Maximum number of keys in one batch read.
const KEYS_AT_ONCE: usize = 100;

pub enum Error {
    /// The request is invalid. Nothing was changed.
    Invalid(&'static str),
    /// The account, transfer or route does not exist. Nothing was changed.
    Unknown(&'static str),
    /// A different account or transfer already has this name. Nothing was changed.
    Conflict(&'static str),
    /// A store operation failed. The request may have been applied fully or in part; retrying completes it.
    Store(String),
}

impl Error {
    pub fn status(&self) -> u16 {
        match self {
            Self::Invalid(_) => 400,
            Self::Unknown(_) => 404,
            Self::Conflict(_) => 409,
            Self::Store(_) => 503,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(why) => f.write_str(why),
            Self::Unknown(what) => write!(f, "no such {what}"),
            Self::Conflict(what) => write!(f, "there is another {what} of this name"),
            Self::Store(why) => write!(f, "repeat the request: {}", why.replace(['"', '\\'], "'")),
        }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::Store(match error {
            store::Error::NoSuchStore => "no such store".to_owned(),
            store::Error::AccessDenied => "access denied".to_owned(),
            store::Error::Other(why) => why,
        })
    }
}

pub struct Ledger {
    accounts: Bucket,
    transfers: Bucket,
}

impl Ledger {
    pub fn open() -> Result<Self, Error> {
        Ok(Self { accounts: store::open("accounts")?, transfers: store::open("transfers")? })
    }

    /// Opens an account. Succeeds without changes if the account exists with the same opening balance.
    pub fn open_account(&self, name: &str, balance: u64) -> Result<Account, Error> {
        let cas = Cas::new(&self.accounts, name)?;
        if cas.current()?.is_none() {
            let account = Account { version: 0, balance, opened_with: balance, entries: Vec::new() };
            if swap(cas, &account)?.is_none() {
                return Ok(account);
            }
        }
        let account = self.account(name)?;
        if account.opened_with == balance { Ok(account) } else { Err(Error::Conflict("account")) }
    }

    /// Returns an account after finishing its pending transfers.
    pub fn account(&self, name: &str) -> Result<Account, Error> {
        let account = self.read_account(name)?;
        if account.entries.is_empty() {
            return Ok(account);
        }
        self.finish_all(&account)?;
        self.read_account(name)
    }

    /// Returns all accounts sorted by name, after finishing their pending transfers as [`Ledger::account`]
    /// does.
    pub fn accounts(&self) -> Result<Vec<(String, Account)>, Error> {
        let (mut names, mut cursor) = (Vec::new(), None);
        loop {
            let page = self.accounts.list_keys(cursor.as_deref())?;
            names.extend(page.keys);
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        names.sort_unstable();
        for account in self.read_accounts(&names)? {
            self.finish_all(&account)?;
        }
        let accounts = self.read_accounts(&names)?;
        Ok(names.into_iter().zip(accounts).collect())
    }

    pub fn transfer(&self, id: &str) -> Result<Transfer, Error> {
        let text = self.transfers.get(id)?.ok_or(Error::Unknown("transfer"))?;
        parsed(Transfer::parse(&text))
    }

    /// Records a transfer, unless it is recorded already, and finishes it.
    pub fn begin(&self, id: &str, transfer: Transfer) -> Result<Transfer, Error> {
        let cas = Cas::new(&self.transfers, id)?;
        if cas.current()?.is_none() {
            self.read_account(&transfer.from)?;
            self.read_account(&transfer.to)?;
            swap(cas, &transfer)?;
        }
        let finished = self.finish(id)?;
        let is_same = Transfer { state: finished.state, ..transfer } == finished;
        if is_same { Ok(finished) } else { Err(Error::Conflict("transfer")) }
    }

    /// Performs the remaining steps of a recorded transfer, regardless of which replica performed the earlier
    /// ones.
    fn finish(&self, id: &str) -> Result<Transfer, Error> {
        loop {
            let cas = Cas::new(&self.transfers, id)?;
            let transfer = parsed(cas.current()?.as_deref().and_then(Transfer::parse))?;
            let amount = transfer.amount;
            let entered = match transfer.state {
                State::Recorded => {
                    self.enter(&transfer.from, id, State::Recorded, |b| b.checked_sub(amount))?
                }
                State::Taken => self.enter(&transfer.to, id, State::Taken, |b| b.checked_add(amount))?,
                State::Done | State::Refused => return Ok(transfer),
            };
            let state = match (entered, transfer.state) {
                (None, _) => continue,
                (Some(false), _) => State::Refused,
                (Some(true), State::Recorded) => State::Taken,
                (Some(true), _) => State::Done,
            };
            // If another replica won the race, the next iteration sees its progress.
            swap(cas, &Transfer { state, ..transfer })?;
        }
    }

    fn finish_all(&self, account: &Account) -> Result<(), Error> {
        account.entries.iter().try_for_each(|entry| self.finish(&entry.transfer).map(drop))
    }

    /// Applies `change` to an account exactly once for transfer `id` in `state`, and returns whether the
    /// funds were sufficient. Returns `None` if the transfer has already left `state`.
    ///
    /// The account is read before the transfer. If the account has no entry and the transfer is still in
    /// `state`, the change has not been applied yet. If it is applied concurrently, the swap fails.
    fn enter(
        &self,
        name: &str,
        id: &str,
        state: State,
        change: impl Fn(u64) -> Option<u64>,
    ) -> Result<Option<bool>, Error> {
        let mut cas = Cas::new(&self.accounts, name)?;
        loop {
            let mut account = parsed(cas.current()?.as_deref().and_then(Account::parse))?;
            if let Some(entry) = account.entries.iter().find(|entry| entry.transfer == id) {
                return Ok(Some(entry.is_moved));
            }
            let known = account.entries.iter().take(KEYS_AT_ONCE).map(|entry| entry.transfer.clone());
            let ids: Vec<String> = [id.to_owned()].into_iter().chain(known).collect();
            let states = self.states(&ids)?;
            if states[0] != state {
                return Ok(None);
            }
            let mut ended = states[1..].iter().map(|state| state.is_final());
            account.entries.retain(|_| !ended.next().unwrap_or(false));

            let changed = change(account.balance);
            account.entries.push(Entry { transfer: id.to_owned(), is_moved: changed.is_some() });
            account.balance = changed.unwrap_or(account.balance);
            account.version += 1;
            match swap(cas, &account)? {
                None => return Ok(Some(changed.is_some())),
                Some(now) => cas = now,
            }
        }
    }

    fn states(&self, ids: &[String]) -> Result<Vec<State>, Error> {
        let texts = batch::get_many(&self.transfers, ids)?;
        let state =
            |text: Option<(String, Vec<u8>)>| parsed(text.and_then(|(_, text)| Transfer::parse(&text)));
        texts.into_iter().map(|text| Ok(state(text)?.state)).collect()
    }

    fn read_account(&self, name: &str) -> Result<Account, Error> {
        let text = self.accounts.get(name)?.ok_or(Error::Unknown("account"))?;
        parsed(Account::parse(&text))
    }

    fn read_accounts(&self, names: &[String]) -> Result<Vec<Account>, Error> {
        let mut accounts = Vec::new();
        for names in names.chunks(KEYS_AT_ONCE) {
            for text in batch::get_many(&self.accounts, names)? {
                accounts.push(parsed(text.and_then(|(_, text)| Account::parse(&text)))?);
            }
        }
        Ok(accounts)
    }
}

/// Attempts a compare-and-swap. Returns `None` on success, or a handle to the current value if another writer
/// changed it.
fn swap(cas: Cas, value: &impl ToString) -> Result<Option<Cas>, Error> {
    match atomics::swap(cas, value.to_string().as_bytes()) {
        Ok(()) => Ok(None),
        Err(CasError::CasFailed(now)) => Ok(Some(now)),
        Err(CasError::StoreError(error)) => Err(error.into()),
    }
}

fn parsed<T>(record: Option<T>) -> Result<T, Error> {
    record.ok_or_else(|| Error::Store("a record in the store is damaged".to_owned()))
}
