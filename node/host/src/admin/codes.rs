//! One-time codes for opening the dashboard. The command line that starts a browser is visible to all users
//! of the machine, so the URL on that command line contains a one-time code instead of a token.

use super::access::AccessLevel;
use orbweave_dir::random_bytes;
use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of unredeemed one-time codes for the dashboard. The oldest code is evicted first.
const UNREDEEMED_CODES_MAX: usize = 8;
/// Time for which a one-time code for the dashboard is valid. It is long enough for a browser to start.
const ONE_TIME_CODE_TTL: Duration = Duration::from_secs(60);

/// The one-time dashboard codes that have been issued but not redeemed, each with its access level and expiry
/// time.
#[derive(Debug, Default)]
pub struct OneTimeCodes(Mutex<VecDeque<(String, AccessLevel, Instant)>>);

impl OneTimeCodes {
    /// Issues a code that can be exchanged for the token with the given access level.
    pub fn issue(&self, access: AccessLevel, now: Instant) -> io::Result<String> {
        let code = data_encoding::HEXLOWER.encode(&random_bytes::<16>()?);
        let mut codes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if codes.len() == UNREDEEMED_CODES_MAX {
            codes.pop_front();
        }
        codes.push_back((code.clone(), access, now + ONE_TIME_CODE_TTL));
        Ok(code)
    }

    /// Consumes a code and returns its access level, or `None` if it is unknown, used or expired.
    pub fn redeem(&self, given: &str, now: Instant) -> Option<AccessLevel> {
        let mut codes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        codes.retain(|(_, _, expires_at)| *expires_at > now);
        let index = codes.iter().position(|(code, ..)| code == given)?;
        codes.remove(index).map(|(_, access, _)| access)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_and_expires() {
        let (codes, now) = (OneTimeCodes::default(), Instant::now());
        let code = codes.issue(AccessLevel::ReadOnly, now).unwrap();
        assert_eq!(codes.redeem("0", now), None);
        assert_eq!(codes.redeem(&code, now), Some(AccessLevel::ReadOnly));
        assert_eq!(codes.redeem(&code, now), None);
        let late = codes.issue(AccessLevel::Full, now).unwrap();
        assert_eq!(codes.redeem(&late, now + ONE_TIME_CODE_TTL), None);
        let first = codes.issue(AccessLevel::ReadOnly, now).unwrap();
        (0..UNREDEEMED_CODES_MAX).for_each(|_| drop(codes.issue(AccessLevel::ReadOnly, now).unwrap()));
        assert_eq!(codes.redeem(&first, now), None, "the oldest code was evicted");
    }
}
