//! Codes that open the dashboard once. A command that starts a browser can be seen by every user of the
//! machine, so that it names such a code, and no token.

use super::access::Access;
use orbweave_dir::random_bytes;
use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Codes that wait; the oldest makes room.
const CODES_MAX: usize = 8;
/// A browser that starts has asked by then.
const LIFE: Duration = Duration::from_secs(60);

/// Codes that were drawn and not used.
#[derive(Debug, Default)]
pub struct Codes(Mutex<VecDeque<(String, Access, Instant)>>);

impl Codes {
    /// A new code, which is worth a token.
    pub fn draw(&self, access: Access, now: Instant) -> io::Result<String> {
        let code = data_encoding::HEXLOWER.encode(&random_bytes::<16>()?);
        let mut codes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if codes.len() == CODES_MAX {
            codes.pop_front();
        }
        codes.push_back((code.clone(), access, now + LIFE));
        Ok(code)
    }

    /// What a code is worth, for the first who shows it in time.
    pub fn redeem(&self, given: &str, now: Instant) -> Option<Access> {
        let mut codes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        codes.retain(|(_, _, ends)| *ends > now);
        let place = codes.iter().position(|(code, ..)| code == given)?;
        codes.remove(place).map(|(_, access, _)| access)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_and_not_for_long() {
        let (codes, now) = (Codes::default(), Instant::now());
        let code = codes.draw(Access::Read, now).unwrap();
        assert_eq!(codes.redeem("0", now), None);
        assert_eq!(codes.redeem(&code, now), Some(Access::Read));
        assert_eq!(codes.redeem(&code, now), None);
        let late = codes.draw(Access::Change, now).unwrap();
        assert_eq!(codes.redeem(&late, now + LIFE), None);
        let first = codes.draw(Access::Read, now).unwrap();
        (0..CODES_MAX).for_each(|_| drop(codes.draw(Access::Read, now).unwrap()));
        assert_eq!(codes.redeem(&first, now), None, "it made room");
    }
}
