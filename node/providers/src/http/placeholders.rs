//! Replaces secret placeholders in the headers of outgoing requests.

use super::Target;
use crate::secrets::{PLACEHOLDER, Secrets};
use http::{HeaderName, HeaderValue, Request};
use orbweave_model::uses::SecretUse;
use orbweave_wasm::{HttpError, HttpFailure};
use std::collections::BTreeMap;

/// Fills in the placeholders in a request's headers, or refuses a request whose host may not see one. A secret has one
/// header: servers often repeat others, paths and bodies in their answers.
pub(crate) fn fill<B>(
    secrets: &dyn Secrets,
    granted: &BTreeMap<String, SecretUse>,
    request: &mut Request<B>,
) -> Result<(), HttpFailure> {
    let denied = |why: String| HttpFailure { code: HttpError::HttpRequestDenied, why: Some(why) };
    let target = Target::of(request.uri()).ok_or(HttpError::HttpRequestUriInvalid)?;
    let is_trace = request.method().as_str().eq_ignore_ascii_case("TRACE");
    let value_of = |name: &str, used: &SecretUse, field: &HeaderName| match secrets.get(name) {
        _ if is_trace => Err(format!("TRACE would show the secret {name}")),
        _ if field != used.header.as_deref().unwrap_or("authorization") => {
            Err(format!("the secret {name} stands in {field} only if its manifest says `header: {field}`"))
        }
        _ if !target.is_among(&used.hosts) => {
            Err(format!("the secret {name} is only for the `hosts` of its manifest"))
        }
        _ if !target.is_https && !used.plain_http => Err(format!(
            "the secret {name} is sent only over HTTPS, unless its manifest says `plainHttp: true`"
        )),
        value => {
            value.ok_or_else(|| format!("the secret {name} is not on this node: see `orbweave secret ls`"))
        }
    };
    let mut room = crate::limit::HTTP_HEAD_BYTES_MAX;
    for (field, header) in request.headers_mut() {
        let Some(text) = header.to_str().ok().filter(|text| text.contains(PLACEHOLDER.0)) else { continue };
        let mut pieces = text.split(PLACEHOLDER.0);
        let mut filled = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let named = piece
                .split_once(PLACEHOLDER.1)
                .and_then(|(name, rest)| Some((name, granted.get(name)?, rest)));
            let Some((name, used, rest)) = named else {
                filled.extend([PLACEHOLDER.0, piece]);
                continue;
            };
            let value = value_of(name, used, field).map_err(denied)?;
            room = room.checked_sub(value.len()).ok_or(HttpError::HttpRequestHeaderSectionSize(None))?;
            filled.extend([&value, rest]);
        }
        *header = HeaderValue::try_from(filled)
            .map_err(|_| denied("a secret with several lines cannot stand in a header".to_owned()))?;
        header.set_sensitive(true);
    }
    Ok(())
}
