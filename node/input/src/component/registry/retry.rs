//! Decides whether and when a failed registry request is retried.

use orbweave_model::Backoff;
use reqwest::StatusCode;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

const RETRIES_MAX: u32 = 4;
/// The backoff between retries of a registry request. The delay doubles with each retry, unless the registry
/// specifies a delay.
const RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: RETRY_DELAY_MAX };
/// Maximum retry delay. If the registry requests a longer one, the command fails.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The retry counter of one request.
#[derive(Default)]
pub struct RetryCounter(u32);

impl RetryCounter {
    /// Returns the delay before retrying a request that received this response, or `None` if the request
    /// should not be retried.
    pub fn retry_delay_after_response(
        &mut self,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Option<Duration> {
        if ![429, 502, 503, 504].contains(&status.as_u16()) {
            return None;
        }
        let backoff = self.retry_delay_after_broken_connection()?;
        Some(parse_retry_after(headers, SystemTime::now()).unwrap_or(backoff))
            .filter(|delay| *delay <= RETRY_DELAY_MAX)
    }

    /// Returns the delay before retrying after a broken connection, or `None` if no retries remain.
    pub fn retry_delay_after_broken_connection(&mut self) -> Option<Duration> {
        self.0 += 1;
        (self.0 <= RETRIES_MAX).then(|| RETRY_BACKOFF.delay_after_failures(self.0 - 1))
    }
}

/// Returns the delay requested by `Retry-After`, which is a number of seconds or a date.
pub fn parse_retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    text.parse().ok().map(Duration::from_secs).or_else(|| {
        let at = SystemTime::from(OffsetDateTime::parse(text, &Rfc2822).ok()?);
        Some(at.duration_since(now).unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(value: &str) -> HeaderMap {
        [(RETRY_AFTER, value.parse().unwrap())].into_iter().collect()
    }

    #[test]
    fn retry_after_is_parsed_as_seconds_or_as_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_770);
        for (value, seconds) in [("3", Some(3)), ("Sun, 06 Nov 1994 08:49:37 GMT", Some(7)), ("soon", None)] {
            assert_eq!(parse_retry_after(&headers(value), now), seconds.map(Duration::from_secs), "{value}");
        }
    }

    #[test]
    fn retries_are_limited_in_number_and_in_length() {
        let (mut retries, busy) = (RetryCounter::default(), StatusCode::SERVICE_UNAVAILABLE);
        let delays = std::iter::from_fn(|| retries.retry_delay_after_response(busy, &HeaderMap::new()));
        assert_eq!(delays.map(|pause| pause.as_millis()).collect::<Vec<_>>(), [500, 1_000, 2_000, 4_000]);
        assert_eq!(RetryCounter::default().retry_delay_after_response(busy, &headers("3600")), None);
        assert_eq!(
            RetryCounter::default().retry_delay_after_response(StatusCode::NOT_FOUND, &headers("1")),
            None
        );
    }
}
