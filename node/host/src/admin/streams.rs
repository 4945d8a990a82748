//! `GET /v1/logs` and `GET /v1/events`: what is remembered here and elsewhere, and what follows.

use super::shared::Api;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::Response;
use orbweave_api::backend::{Backend, Elsewhere, Source};
use orbweave_api::error::ApiError;
use orbweave_api::event::Event;
use orbweave_api::line;
use orbweave_api::log::LogEntry;
use orbweave_model::WorkloadName;
use serde::Deserialize;
use tokio::sync::broadcast::Receiver;

/// What is asked for.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Follow {
    #[serde(default)]
    workload: Option<WorkloadName>,
    #[serde(default)]
    follow: bool,
    #[serde(default)]
    everywhere: bool,
    #[serde(default)]
    mark: bool,
    /// Of what is remembered here, and elsewhere, so many lines at most.
    last: Option<usize>,
}

impl Follow {
    /// What comes, if it is asked for.
    fn following<T>(&self, receiver: Receiver<T>) -> Option<line::Following<T>> {
        self.follow.then_some(line::Following { receiver, is_marked: self.mark })
    }

    /// The workload of which other nodes are asked, if they are.
    fn everywhere(&self) -> Result<Option<&WorkloadName>, ApiError> {
        match (&self.workload, self.everywhere) {
            (None, true) => Err(ApiError::bad_request("other nodes are asked about one workload: name it")),
            (workload, true) => Ok(workload.as_ref()),
            (_, false) => Ok(None),
        }
    }

    /// What other nodes say, if they are asked.
    async fn elsewhere<B: Backend>(&self, backend: &B, what: Source) -> Result<Option<Elsewhere>, ApiError> {
        let Some(workload) = self.everywhere()? else { return Ok(None) };
        let mut elsewhere = backend.elsewhere(what, workload, self.follow).await;
        elsewhere.lines.sort_by_key(|(at, _)| *at);
        keep_newest(&mut elsewhere.lines, self.last);
        Ok(Some(elsewhere))
    }
}

fn keep_newest<T>(lines: &mut Vec<T>, most: Option<usize>) {
    lines.drain(..lines.len().saturating_sub(most.unwrap_or(usize::MAX)));
}

pub(super) async fn logs<B: Backend>(
    State(api): Api<B>,
    query: Result<Query<Follow>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(asked) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let (mut last, receiver) = api.backend.log_entries(asked.workload.as_ref());
    keep_newest(&mut last, asked.last);
    let elsewhere = asked.elsewhere(&api.backend, Source::Logs).await?;
    let (follow, stop) = (asked.following(receiver), api.stop.clone());
    let keep =
        move |entry: &LogEntry| asked.workload.as_ref().is_none_or(|name| entry.line.workload == *name);
    Ok(match elsewhere {
        None => line::stream(last, follow, keep, stop),
        Some(elsewhere) => {
            let last = last.into_iter().map(|entry| (entry.line.at_ms, entry)).collect();
            line::merged(last, elsewhere, follow, keep, stop)
        }
    })
}

pub(super) async fn events<B: Backend>(
    State(api): Api<B>,
    query: Result<Query<Follow>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(asked) = query.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let (mut last, receiver) = api.backend.events();
    let elsewhere = asked.elsewhere(&api.backend, Source::Events).await?;
    let (follow, stop, most) = (asked.following(receiver), api.stop.clone(), asked.last);
    let keep =
        move |event: &Event| asked.workload.as_ref().is_none_or(|n| event.workload.as_ref() == Some(n));
    last.retain(&keep);
    keep_newest(&mut last, most);
    Ok(match elsewhere {
        None => line::stream(last, follow, keep, stop),
        Some(elsewhere) => {
            let last = last.into_iter().map(|event| (event.at_ms, event)).collect();
            line::merged(last, elsewhere, follow, keep, stop)
        }
    })
}
