//! Has the node check a workload against permissions and policies before anything is changed.

use super::PreparedWorkload;
use crate::output::{self, sanitise_for_terminal};
use orbweave_api::access::Review;
use orbweave_api::{Client, ClientError};
use orbweave_failure::Failure;

/// Prints the warnings, and returns the reason why the node would refuse the workload.
pub async fn find_refusal(client: &Client, prepared: &PreparedWorkload) -> Result<Option<String>, Failure> {
    let body = prepared.spec.encode_with(&prepared.desired_options);
    let review: Review = match client
        .post_bytes(&format!("/v1/reviews/{}", prepared.name()), body.into())
        .await
    {
        // An earlier version lacks the route. The submission explains an invalid specification better.
        Err(ClientError::Refused(error)) if matches!(error.status.as_u16(), 400 | 404 | 413) => {
            return Ok(None);
        }
        response => serde_json::from_slice(&response?).map_err(|e| ClientError::Malformed(e.to_string()))?,
    };
    review.warnings.iter().for_each(|warning| output::warn(&sanitise_for_terminal(warning)));
    let denials: Vec<_> = review.denials.iter().map(|denial| sanitise_for_terminal(denial)).collect();
    Ok((!denials.is_empty()).then(|| denials.join("\n       ")))
}
