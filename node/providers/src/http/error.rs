//! Converts connection, TLS and HTTP errors into `wasi:http` error codes.

use crate::connect::ConnectError;
use orbweave_wasm::{HttpError, HttpFailure};
use rustls::Error as TlsError;
use std::error::Error;
use std::io::{self, ErrorKind};

pub(super) fn from_connect_error(error: ConnectError) -> HttpFailure {
    let why = Some(error.to_string());
    let code = match error {
        ConnectError::NotInManifest { .. } => HttpError::HttpRequestDenied,
        ConnectError::NoPublicAddress(_) | ConnectError::NotPublic(_) => HttpError::DestinationIpProhibited,
        ConnectError::LookupFailed { .. } => HttpError::DnsError { rcode: None, info_code: None },
        ConnectError::LookupTimeout(_) => HttpError::DnsTimeout,
        ConnectError::LimitReached(_) => HttpError::ConnectionLimitReached,
        ConnectError::ConnectTimeout(_) => HttpError::ConnectionTimeout,
        ConnectError::ConnectFailed { source, .. } => match source.kind() {
            ErrorKind::ConnectionRefused => HttpError::ConnectionRefused,
            ErrorKind::TimedOut => HttpError::ConnectionTimeout,
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => HttpError::DestinationUnavailable,
            _ => HttpError::ConnectionTerminated,
        },
    };
    HttpFailure { code, why }
}

pub(super) fn from_tls_error(error: io::Error) -> HttpFailure {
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

pub(super) fn from_hyper_error(error: hyper::Error) -> HttpFailure {
    if let Some(HttpError::HttpRequestBodySize(max)) = find_http_error_cause(&error) {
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

fn find_http_error_cause(error: &hyper::Error) -> Option<&HttpError> {
    error.source()?.downcast_ref()
}
