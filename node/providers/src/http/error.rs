//! What went wrong, in the words of `wasi:http`.

use crate::connect::Refusal;
use orbweave_wasm::{HttpError, HttpFailure};
use rustls::Error as TlsError;
use std::error::Error;
use std::io::{self, ErrorKind};

pub(super) fn of_refusal(refusal: Refusal) -> HttpFailure {
    let why = Some(refusal.to_string());
    let code = match refusal {
        Refusal::NotNamed { .. } => HttpError::HttpRequestDenied,
        Refusal::Private(_) => HttpError::DestinationIpProhibited,
        Refusal::Unknown { .. } => HttpError::DnsError { rcode: None, info_code: None },
        Refusal::LookupTimeout(_) => HttpError::DnsTimeout,
        Refusal::Limit(_) => HttpError::ConnectionLimitReached,
        Refusal::Timeout(_) => HttpError::ConnectionTimeout,
        Refusal::Failed { source, .. } => match source.kind() {
            ErrorKind::ConnectionRefused => HttpError::ConnectionRefused,
            ErrorKind::TimedOut => HttpError::ConnectionTimeout,
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => HttpError::DestinationUnavailable,
            _ => HttpError::ConnectionTerminated,
        },
    };
    HttpFailure { code, why }
}

pub(super) fn of_tls(error: io::Error) -> HttpFailure {
    let code = match error.get_ref().and_then(|error| error.downcast_ref::<TlsError>()) {
        Some(TlsError::InvalidCertificate(_) | TlsError::NoCertificatesPresented) => {
            HttpError::TlsCertificateError
        }
        Some(TlsError::AlertReceived(alert)) => HttpError::TlsAlertReceived {
            alert_id: Some((*alert).into()),
            alert_message: Some(format!("{alert:?}")),
        },
        _ => HttpError::TlsProtocolError,
    };
    HttpFailure { code, why: Some(format!("TLS: {error}")) }
}

pub(super) fn of_exchange(error: hyper::Error) -> HttpFailure {
    if let Some(HttpError::HttpRequestBodySize(max)) = source_of(&error) {
        return HttpError::HttpRequestBodySize(*max).into();
    }
    let code = if error.is_timeout() {
        HttpError::HttpResponseTimeout
    } else if error.is_parse_too_large() {
        HttpError::HttpResponseHeaderSectionSize(None)
    } else if error.is_parse() {
        HttpError::HttpProtocolError
    } else if error.is_incomplete_message() {
        HttpError::HttpResponseIncomplete
    } else {
        HttpError::ConnectionTerminated
    };
    HttpFailure { code, why: Some(error.to_string()) }
}

fn source_of(error: &hyper::Error) -> Option<&HttpError> {
    error.source()?.downcast_ref()
}
