//! The records in the stores, encoded as space-separated text.

use std::fmt;

/// The progress of a transfer. It moves from `Recorded` to `Refused`, or through `Taken` to `Done`, and never
/// back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Recorded,
    Taken,
    Done,
    Refused,
}

impl State {
    const ALL: [Self; 4] = [Self::Recorded, Self::Taken, Self::Done, Self::Refused];

    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Refused)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Recorded => "recorded",
            Self::Taken => "taken",
            Self::Done => "done",
            Self::Refused => "refused",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    pub state: State,
    pub from: String,
    pub to: String,
    pub amount: u64,
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.state, self.from, self.to, self.amount)
    }
}

impl Transfer {
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(text).ok()?.split(' ');
        let state = words.next()?;
        Some(Self {
            state: State::ALL.into_iter().find(|known| known.to_string() == state)?,
            from: words.next()?.to_owned(),
            to: words.next()?.to_owned(),
            amount: words.next()?.parse().ok()?,
        })
    }
}

/// An account's record that it has processed a transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub transfer: String,
    /// Whether money was moved. False if the funds were insufficient.
    pub is_moved: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// Number of writes. Without it, a balance that returned to an earlier value would appear unchanged (the
    /// ABA problem).
    pub version: u64,
    pub balance: u64,
    /// Opening balance.
    pub opened_with: u64,
    /// Entries for transfers that may still be in progress.
    pub entries: Vec<Entry>,
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.version, self.balance, self.opened_with)?;
        self.entries
            .iter()
            .try_for_each(|entry| write!(f, " {}{}", if entry.is_moved { '+' } else { '!' }, entry.transfer))
    }
}

impl Account {
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(text).ok()?.split(' ');
        let mut number = || words.next()?.parse().ok();
        let (version, balance, opened_with) = (number()?, number()?, number()?);
        let entry = |word: &str| {
            let transfer = word.get(1..)?.to_owned();
            Some(Entry { transfer, is_moved: word.starts_with('+') })
        };
        Some(Self { version, balance, opened_with, entries: words.map(entry).collect::<Option<_>>()? })
    }
}
