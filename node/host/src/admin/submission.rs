//! Records that people hand in: what could never run or be reached is refused before it is taken in.

use crate::inbox::ActorHandle;
use crate::view;
use orbweave_api::error::ApiError;
use orbweave_core::Node;
use orbweave_core::report::Submission;
use orbweave_input::component::interfaces;
use orbweave_net::Net;
use orbweave_trust::{Release, Strict};

/// A workload's component must be here, be what its release says and be able to do
/// what its route asks, and the route must be free, before the workload is taken in:
/// otherwise nobody could ever run or reach it.
pub async fn check_submission(actor: &ActorHandle, net: &Net, record: &[u8]) -> Result<(), ApiError> {
    let bytes = record.to_vec();
    let asked = actor.ask(move |node| {
        let submission = node.submission(&bytes)?;
        let rival = submission.as_ref().and_then(|s| view::rival(node, &s.name, s.route.clone()?));
        let is_deployed = submission.as_ref().is_some_and(|s| is_deployed(node, s));
        Ok::<_, String>((submission, rival, is_deployed))
    });
    let (submission, rival, is_deployed) = match asked.await.transpose().map_err(ApiError::refused)? {
        Some((Some(submission), rival, is_deployed)) => (submission, rival, is_deployed),
        _ => return Ok(()),
    };
    let (name, release) = (submission.name, submission.release);
    let hash = release.statement().blake3;
    let found = net.blob(hash).await.map_err(|e| ApiError::internal(e.to_string()))?;
    let check_route = || match &rival {
        Some((rival, place)) => Err(ApiError::refused(format!(
            "{place} is the route of {rival} already, so {name} cannot have it too"
        ))
        .fix(format!("give {name} another host or path, or delete {rival} first"))),
        None => Ok(()),
    };
    let Some(bytes) = found else {
        if is_deployed {
            return check_route();
        }
        let name = &release.statement().name;
        return Err(ApiError::refused(format!(
            "the component that the release of {name} names (BLAKE3 {hash}) is not here: what was handed in is another, or was tampered with"
        ))
        .fix("hand in the component that was signed, or sign this one"));
    };
    let checked = tokio::task::spawn_blocking(move || {
        // What cannot be read as a component is for the compiler to judge.
        let unroutable = interfaces::of(&bytes).ok().and_then(|i| i.unroutable());
        release.check_component(&bytes[..]).map(|_| unroutable)
    });
    let checked = checked.await.map_err(|e| ApiError::internal(e.to_string()))?;
    let unroutable = checked.map_err(|e| ApiError::refused(e.to_string()))?;
    if let Some((why, fix)) = unroutable.filter(|_| submission.route.is_some()) {
        return Err(ApiError::refused(format!("{name} has a route, but {why}")).fix(fix));
    }
    check_route()
}

/// Whether the workload has this component already. It was checked then, and need not be on this node.
fn is_deployed(node: &Node, submission: &Submission) -> bool {
    let Some(known) = node.workload(&submission.name).map(|known| known.spec) else { return false };
    let known = known.before_stop().unwrap_or(known);
    let new = submission.release.statement();
    known.route.is_some() >= submission.route.is_some()
        && Release::read(&known.release, &Strict)
            .is_ok_and(|old| (old.blake3, old.sha256, old.size) == (new.blake3, new.sha256, new.size))
}
