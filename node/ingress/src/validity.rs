//! Reads the validity period and the DNS names of an X.509 certificate (RFC 5280, section 4.1).
//!
//! rustls checks both only for a peer's certificate, and does not expose them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::{Date, Month, PrimitiveDateTime, Time};

const DER_SEQUENCE_TAG: u8 = 0x30;
const X509_VERSION_TAG: u8 = 0xa0;
const X509_EXTENSIONS_TAG: u8 = 0xa3;
const X509_DNS_NAME_TAG: u8 = 0x82;
/// The encoded object identifier of the subjectAltName extension, 2.5.29.17.
const SUBJECT_ALT_NAME_OID: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];
const DER_OCTET_STRING_TAG: u8 = 0x04;
const DER_UTC_TIME_TAG: u8 = 0x17;
const DER_GENERALIZED_TIME_TAG: u8 = 0x18;
/// Maximum time before its expiry at which a certificate counts as expiring soon.
const EXPIRY_NOTICE_PERIOD_MAX: Duration = Duration::from_secs(14 * 24 * 3_600);

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first second in which the certificate is valid (`notBefore`).
    pub begins: PrimitiveDateTime,
    /// The last second in which the certificate is valid (`notAfter`).
    pub ends: PrimitiveDateTime,
}

impl Validity {
    /// Reads the validity period from a DER certificate. Returns `None` if the certificate is malformed.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (certificate, _) = read_der_element(certificate, DER_SEQUENCE_TAG)?;
        let (mut rest, _) = read_der_element(certificate, DER_SEQUENCE_TAG)?;
        if rest.first() == Some(&X509_VERSION_TAG) {
            rest = read_der_element(rest, X509_VERSION_TAG)?.1;
        }
        // Skip the serial number, signature algorithm and issuer.
        for _ in 0..3 {
            rest = read_der_element(rest, *rest.first()?)?.1;
        }
        let (validity, _) = read_der_element(rest, DER_SEQUENCE_TAG)?;
        let (begins, rest) = read_der_time(validity)?;
        let (ends, _) = read_der_time(rest)?;
        Some(Self { begins, ends })
    }

    /// Returns whether the certificate is not yet valid at `now`.
    pub fn begins_after(&self, now: SystemTime) -> bool {
        to_system_time(self.begins) > now
    }

    /// Returns whether the certificate has expired at `now`.
    pub fn is_over(&self, now: SystemTime) -> bool {
        to_system_time(self.ends) < now
    }

    /// Returns whether the certificate expires soon after `now`. Automatic renewal usually happens with a
    /// third of the lifetime left, so only the last sixth counts.
    #[doc(hidden)]
    pub fn expires_soon(&self, now: SystemTime) -> bool {
        let lifetime = (self.ends - self.begins).unsigned_abs();
        self.is_over(now + EXPIRY_NOTICE_PERIOD_MAX.min(lifetime / 6))
    }
}

/// Returns the DNS names in a DER certificate's subjectAltName, or `None` if it has no such extension.
pub fn dns_names(certificate: &[u8]) -> Option<Vec<String>> {
    let (certificate, _) = read_der_element(certificate, DER_SEQUENCE_TAG)?;
    let (fields, _) = read_der_element(certificate, DER_SEQUENCE_TAG)?;
    let extensions = der_elements(fields, X509_EXTENSIONS_TAG).next()?;
    let (extensions, _) = read_der_element(extensions, DER_SEQUENCE_TAG)?;
    let extension = der_elements(extensions, DER_SEQUENCE_TAG)
        .find_map(|extension| extension.strip_prefix(&SUBJECT_ALT_NAME_OID))?;
    let value = der_elements(extension, DER_OCTET_STRING_TAG).next()?;
    let (names, _) = read_der_element(value, DER_SEQUENCE_TAG)?;
    let names = der_elements(names, X509_DNS_NAME_TAG).filter(|name| name.iter().all(u8::is_ascii_graphic));
    Some(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
}

/// Iterates over the contents of the consecutive DER elements in `der` that have the given tag.
fn der_elements(mut der: &[u8], tag: u8) -> impl Iterator<Item = &[u8]> {
    let elements = std::iter::from_fn(move || {
        let found = *der.first()?;
        let (content, rest) = read_der_element(der, found)?;
        der = rest;
        Some((found, content))
    });
    elements.filter(move |(found, _)| *found == tag).map(|(_, content)| content)
}

fn to_system_time(datetime: PrimitiveDateTime) -> SystemTime {
    // Clamp dates before 1970, which are in the past either way.
    let seconds = u64::try_from(datetime.assume_utc().unix_timestamp()).unwrap_or(0);
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// Reads a DER element with the given tag from the start of `der`. Returns its content and the remaining
/// bytes.
fn read_der_element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (&found, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        // Long form: the low bits give the number of length bytes. A certificate never needs more than four.
        0x81..=0x84 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |length, &digit| (length << 8) | usize::from(digit)), rest)
        }
        _ => return None,
    };
    (found == tag).then(|| rest.split_at_checked(length))?
}

/// Reads a time in the form `YYMMDDhhmmssZ`, or with a four-digit year from 2050 onwards.
fn read_der_time(der: &[u8]) -> Option<(PrimitiveDateTime, &[u8])> {
    let tag = *der.first()?;
    let (text, rest) = read_der_element(der, tag)?;
    let text = std::str::from_utf8(text)
        .ok()?
        .strip_suffix('Z')
        .filter(|t| t.bytes().all(|b| b.is_ascii_digit()))?;
    let (year, text) = match tag {
        DER_UTC_TIME_TAG => {
            let (year, text) = text.split_at_checked(2)?;
            let year: i32 = year.parse().ok()?;
            (if year < 50 { 2_000 + year } else { 1_900 + year }, text)
        }
        DER_GENERALIZED_TIME_TAG => {
            let (year, text) = text.split_at_checked(4)?;
            (year.parse().ok()?, text)
        }
        _ => return None,
    };
    let number = |at: usize| text.get(at..at + 2)?.parse::<u8>().ok();
    let date = Date::from_calendar_date(year, Month::try_from(number(0)?).ok()?, number(2)?).ok()?;
    let time = Time::from_hms(number(4)?, number(6)?, number(8)?).ok()?;
    Some((PrimitiveDateTime::new(date, time), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        [&[tag, 0x82][..], &length, content].concat()
    }

    /// Builds a minimal certificate with only the fields that are parsed.
    fn certificate(begins: &[u8], ends: &[u8]) -> Vec<u8> {
        let validity = tagged(DER_SEQUENCE_TAG, &[begins, ends].concat());
        let before = [
            tagged(X509_VERSION_TAG, &[2, 1, 2]),
            tagged(2, &[7]),
            tagged(DER_SEQUENCE_TAG, &[]),
            tagged(DER_SEQUENCE_TAG, &[0; 200]),
        ];
        let body = tagged(DER_SEQUENCE_TAG, &[before.concat(), validity, vec![5, 0]].concat());
        tagged(DER_SEQUENCE_TAG, &[body, vec![5, 0]].concat())
    }

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn the_dates_are_read_in_both_of_their_forms() {
        let der = certificate(
            &tagged(DER_UTC_TIME_TAG, b"260102030405Z"),
            &tagged(DER_GENERALIZED_TIME_TAG, b"21000101000000Z"),
        );
        let validity = Validity::of(&der).unwrap();
        assert_eq!(validity.begins.to_string(), "2026-01-02 3:04:05.0");
        assert_eq!(validity.ends.date().to_string(), "2100-01-01");
        // 2026-01-02T03:04:05Z
        assert!(validity.begins_after(at(1_767_323_044)) && !validity.begins_after(at(1_767_323_045)));
        assert!(!validity.is_over(at(4_102_444_800)) && validity.is_over(at(4_102_444_801)));
        let notice = EXPIRY_NOTICE_PERIOD_MAX.as_secs();
        assert!(
            !validity.expires_soon(at(4_102_444_800 - notice))
                && validity.expires_soon(at(4_102_444_801 - notice))
        );
        let old = certificate(
            &tagged(DER_UTC_TIME_TAG, b"700101000000Z"),
            &tagged(DER_UTC_TIME_TAG, b"991231235959Z"),
        );
        assert_eq!(Validity::of(&old).unwrap().ends.year(), 1999);
    }

    #[test]
    fn truncated_or_corrupt_certificates_do_not_panic() {
        let whole = certificate(
            &tagged(DER_UTC_TIME_TAG, b"260102030405Z"),
            &tagged(DER_UTC_TIME_TAG, b"270102030405Z"),
        );
        for end in 0..whole.len() {
            assert_eq!(Validity::of(&whole[..end]), None, "{end}");
        }
        for i in 0..whole.len() {
            for bit in 0..8 {
                let mut altered = whole.clone();
                altered[i] ^= 1 << bit;
                let _ = Validity::of(&altered);
            }
        }
        for wrong in
            [&b"261302030405Z"[..], b"260102030405", b"2601020304Z", b"26010203040\xff", b"+1010203040Z"]
        {
            assert_eq!(
                Validity::of(&certificate(
                    &tagged(DER_UTC_TIME_TAG, wrong),
                    &tagged(DER_UTC_TIME_TAG, wrong)
                )),
                None
            );
        }
    }
}
