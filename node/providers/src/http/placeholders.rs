//! Replaces secret placeholders in the headers of outgoing requests.

use super::RequestTarget;
use crate::secrets::{PLACEHOLDER_DELIMITERS, Secrets};
use http::{HeaderName, HeaderValue, Request};
use orbweave_model::uses::SecretUse;
use orbweave_wasm::{HttpError, HttpFailure};
use std::collections::BTreeMap;

/// Replaces the placeholders in a request's headers with secret values. Fails if a secret may not be sent to
/// the request's host.
///
/// Each secret is allowed in only one header, because servers often echo other headers, paths and bodies in
/// their responses.
pub(crate) fn substitute_placeholders<B>(
    secrets: &dyn Secrets,
    granted: &BTreeMap<String, SecretUse>,
    request: &mut Request<B>,
) -> Result<(), HttpFailure> {
    let denied = |why: String| HttpFailure { code: HttpError::HttpRequestDenied, why: Some(why) };
    let target = RequestTarget::from_uri(request.uri()).ok_or(HttpError::HttpRequestUriInvalid)?;
    let is_trace = request.method().as_str().eq_ignore_ascii_case("TRACE");
    let value_of = |name: &str, used: &SecretUse, field: &HeaderName| match secrets.get(name) {
        _ if is_trace => Err(format!(
            "a TRACE request would reveal the secret {name}, because the server echoes the request: use \
             another HTTP method"
        )),
        _ if field != used.header.as_deref().unwrap_or("authorization") => Err(format!(
            "the secret {name} may not be sent in the header {field}: to allow this, add `header: {field}` \
             to the secret in the manifest"
        )),
        _ if !target.matches_any(&used.hosts) => {
            Err(format!("the secret {name} may be sent only to the `hosts` in the manifest"))
        }
        _ if !target.is_https && !used.plain_http => Err(format!(
            "the secret {name} is sent only over HTTPS, unless the manifest specifies `plainHttp: true`"
        )),
        value => {
            value.ok_or_else(|| format!("the secret {name} is not on this node: see `orbweave secret ls`"))
        }
    };
    let mut bytes_left = crate::limit::HTTP_HEAD_BYTES_MAX;
    for (field, header) in request.headers_mut() {
        let Some(text) = header.to_str().ok().filter(|text| text.contains(PLACEHOLDER_DELIMITERS.0)) else {
            continue;
        };
        let mut segments = text.split(PLACEHOLDER_DELIMITERS.0);
        let mut filled = segments.next().unwrap_or_default().to_owned();
        for segment in segments {
            let placeholder = segment
                .split_once(PLACEHOLDER_DELIMITERS.1)
                .and_then(|(name, rest)| Some((name, granted.get(name)?, rest)));
            let Some((name, used, rest)) = placeholder else {
                filled.extend([PLACEHOLDER_DELIMITERS.0, segment]);
                continue;
            };
            let value = value_of(name, used, field).map_err(denied)?;
            bytes_left =
                bytes_left.checked_sub(value.len()).ok_or(HttpError::HttpRequestHeaderSectionSize(None))?;
            filled.extend([&value, rest]);
        }
        *header = HeaderValue::try_from(filled)
            .map_err(|_| denied("a multi-line secret cannot be used in a header".to_owned()))?;
        header.set_sensitive(true);
    }
    Ok(())
}
