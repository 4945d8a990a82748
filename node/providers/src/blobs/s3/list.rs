//! Lists a bucket's keys without `object_store`, which fails the whole listing if one key is not a valid
//! path, and reports directory markers as objects.

use super::BucketClient;
use crate::limit;
use http_body_util::{BodyExt, Limited};
use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpErrorKind, HttpRequest, HttpRequestBody, HttpService};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use std::time::Duration;

/// Maximum size of a listing response. A page has at most 1,000 keys of 1,024 bytes, and encoding may triple
/// their size.
const LISTING_PAGE_BYTES_MAX: usize = 8 << 20;
const LIST_RETRY_DELAY: Duration = Duration::from_millis(200);
const QUERY_ESCAPE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

#[derive(Debug, thiserror::Error)]
pub(super) enum ListError {
    #[error("the server has no bucket at {0}: create the bucket, or correct the address")]
    NoBucket(String),
    /// The credentials are valid or not required, but listing is not permitted.
    #[error(
        "the server denied the listing (AccessDenied): check the credentials in `secret` and their \
         permissions"
    )]
    AccessDenied,
    #[error("{0}")]
    Transient(String),
    #[error("{0}")]
    Other(String),
}

/// The root XML element of a listing response.
#[derive(Deserialize)]
enum ListResponse {
    ListBucketResult(BucketListing),
    Error(ErrorResponse),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BucketListing {
    #[serde(default)]
    contents: Vec<ListedObject>,
    encoding_type: Option<String>,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedObject {
    key: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorResponse {
    code: String,
}

/// One page of keys, and the continuation token for the next page.
pub(super) type ObjectKeyPage = (Vec<String>, Option<String>);

impl BucketClient {
    /// Lists up to `count` keys under the prefix, retrying transient errors.
    pub(super) async fn list_page(
        &self,
        token: Option<&str>,
        count: usize,
    ) -> Result<ObjectKeyPage, ListError> {
        let mut retries = 0;
        loop {
            match self.request_page(token, count).await {
                Err(ListError::Transient(_)) if retries < limit::BUCKET_RETRIES_MAX => retries += 1,
                result => return result,
            }
            tokio::time::sleep(LIST_RETRY_DELAY).await;
        }
    }

    async fn request_page(&self, token: Option<&str>, count: usize) -> Result<ObjectKeyPage, ListError> {
        let shared = &self.0;
        let mut url = shared.address.bucket_url.clone();
        if url.matches('/').count() == 2 {
            url.push('/');
        }
        url.push_str(&format!("?list-type=2&encoding-type=url&max-keys={count}"));
        let prefix = Some(shared.address.key_prefix.as_str()).filter(|prefix| !prefix.is_empty());
        for (name, value) in [("prefix", prefix), ("continuation-token", token)] {
            url.extend(
                value.map(|value| format!("&{name}={}", utf8_percent_encode(value, QUERY_ESCAPE_SET))),
            );
        }
        let other = |error: &dyn std::error::Error| ListError::Other(super::root_cause_message(error));
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.parse().map_err(|error| other(&error))?;
        if let Some(credentials) = &shared.credentials {
            let keys = credentials.read_credentials().await.map_err(ListError::Other)?;
            let signed = AwsAuthorizer::new(&keys, "s3", &shared.region).try_authorize(&mut request, None);
            signed.map_err(|error| other(&error))?;
        }
        let response = shared.transport.call(request).await.map_err(|error| match error.kind() {
            HttpErrorKind::Unknown => other(&error),
            _ => ListError::Transient(super::root_cause_message(&error)),
        })?;
        let status = response.status();
        let body = Limited::new(response.into_body(), LISTING_PAGE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| ListError::Transient(super::root_cause_message(&*error)))?.to_bytes();
        // Show only the error code, because servers echo the access key in their messages.
        let code = match quick_xml::de::from_reader(&body[..]) {
            Ok(ListResponse::ListBucketResult(listing)) if status.is_success() => {
                return Ok(listing.into_page());
            }
            Ok(ListResponse::Error(ErrorResponse { code })) => {
                code.chars().filter(char::is_ascii_alphanumeric).take(64).collect()
            }
            _ => String::new(),
        };
        let status_text = format!("{status} {code}");
        let status_text = status_text.trim_end();
        Err(match status.as_u16() {
            404 if code == "NoSuchBucket" => ListError::NoBucket(shared.address.bucket_url.clone()),
            200 | 404 => {
                ListError::Other(format!("{} is not a bucket that can be listed", shared.address.bucket_url))
            }
            403 if code == "AccessDenied" => ListError::AccessDenied,
            301 | 307 => ListError::Other(format!(
                "the bucket is at another host or in another region ({status_text})"
            )),
            400 | 401 | 403 => ListError::Other(format!(
                "the server refused the request ({status_text}): check the credentials in `secret`, and `region`"
            )),
            429 | 500 | 502.. => ListError::Transient(format!("the server responded with {status_text}")),
            _ => ListError::Other(format!("the server responded with {status_text}")),
        })
    }
}

impl BucketListing {
    fn into_page(self) -> ObjectKeyPage {
        let is_encoded = self.encoding_type.as_deref() == Some("url");
        let decode = |ListedObject { key }| match is_encoded {
            true => Some(percent_decode_str(&key.replace('+', " ")).decode_utf8().ok()?.into_owned()),
            false => Some(key),
        };
        let token = self.next_continuation_token.filter(|token| !token.is_empty());
        (self.contents.into_iter().filter_map(decode).collect(), token)
    }
}
