//! The tasks that drain the queues to the collector and to the access log.

use crate::config::Collector;
use crate::queue::{Queue, Record, Signal};
use crate::sink::Sink;
use crate::spool::{self, SAVE_INTERVAL, Spool, SpoolHead, Spooler};
use crate::{access_log, otlp};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message;
use reqwest::{Certificate, Client};
use std::collections::BTreeMap;
use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Maximum time for which a record waits for its batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
/// Maximum delay that a collector can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// Time for which a stopping node tries to export the remaining records.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which it then tries to spool them.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for the spool to read its records from the disk.
const SPOOL_READ_DELAY: Duration = Duration::from_millis(50);

/// Whether the node's links allow an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// The links are always on.
    Permanent,
    /// The pass with this number is in progress. It may carry one buffer's worth of telemetry.
    Pass(u64),
    /// The node is between passes.
    Dark,
}

#[derive(Debug, thiserror::Error)]
enum ExportError {
    /// The batch is kept, and sent again after at least this delay.
    #[error("{0}")]
    Temporary(String, Duration),
    /// This many records of the batch are dropped.
    #[error("{0}")]
    Rejected(String, u64),
}

impl ExportError {
    fn temporary(action: String, error: &(dyn Error + 'static)) -> Self {
        let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
        Self::Temporary(format!("{action}: {cause}"), Duration::ZERO)
    }
}

/// Exports until `stop` completes, and then flushes. `resource` has the attributes that identify the node.
/// Records that cannot be exported wait in `spool`, or in memory if there is none.
pub fn run_exports(
    sink: Arc<Sink>,
    spool: Option<Arc<dyn Spool>>,
    mut resource: BTreeMap<String, String>,
    contact: watch::Receiver<Contact>,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    resource.extend(sink.config.resource.clone());
    Box::pin(async move {
        let (stop, mut tasks) = (stop.shared(), Vec::new());
        for signal in Signal::ALL {
            let Some(queue) = sink.queue(signal) else { continue };
            let (resource, contact) = (&resource, contact.clone());
            let exporter =
                Exporter { sink: &sink, signal, queue, resource, contact, client: None, pass_usage: (0, 0) };
            tasks.push(exporter.run(Spooler::new(spool.as_deref(), signal, queue), stop.clone()));
        }
        join_all(tasks).await;
    })
}

struct Exporter<'a> {
    sink: &'a Sink,
    signal: Signal,
    queue: &'a Queue,
    resource: &'a BTreeMap<String, String>,
    contact: watch::Receiver<Contact>,
    client: Option<Client>,
    /// The latest pass, and the number of bytes sent in it.
    pass_usage: (u64, usize),
}

impl Exporter<'_> {
    async fn run(mut self, mut spooler: Spooler<'_>, stop: Shared<BoxFuture<'static, ()>>) {
        tokio::select! {
            () = self.export_until(&mut spooler, stop.clone()) => {}
            () = stop.then(|()| sleep(FLUSH_TIMEOUT)) => {}
        }
        let _ = timeout(FINAL_SAVE_TIMEOUT, spooler.save()).await;
    }

    async fn export_until(&mut self, spooler: &mut Spooler<'_>, mut stop: Shared<BoxFuture<'static, ()>>) {
        let (mut retry_delay, mut retry_at, mut has_more) = (Duration::ZERO, Instant::now(), false);
        loop {
            let queue = self.queue;
            let next = async {
                if !has_more {
                    let _ = timeout(BATCH_DELAY, queue.batch_ready.notified()).await;
                }
            };
            tokio::select! {
                biased;
                () = &mut stop => break,
                () = next => {}
            }
            has_more = false;
            if !self.may_send() || Instant::now() < retry_at {
                spooler.save().await;
            } else if let Some(Err(ExportError::Temporary(_, delay))) = self.export_batch(spooler).await {
                retry_delay = (retry_delay * 2).clamp(BATCH_DELAY, RETRY_DELAY_MAX).max(delay);
                retry_at = Instant::now() + retry_delay;
                spooler.save().await;
            } else {
                retry_delay = Duration::ZERO;
                has_more = queue.has_batch() || spooler.read(0).await.is_some();
            }
        }
        while let Some(Ok(())) = self.export_batch(spooler).await {}
    }

    fn may_send(&mut self) -> bool {
        match *self.contact.borrow() {
            _ if self.signal == Signal::AccessLog => true,
            Contact::Permanent => true,
            Contact::Dark => false,
            Contact::Pass(number) => {
                if self.pass_usage.0 != number {
                    self.pass_usage = (number, 0);
                }
                self.pass_usage.1 < self.queue.bytes_max
            }
        }
    }

    /// Returns `None` if there is nothing that may be sent.
    async fn export_batch(&mut self, spooler: &mut Spooler<'_>) -> Option<Result<(), ExportError>> {
        if !self.may_send() {
            return None;
        }
        // Save before reading, because a full spool drops its oldest records.
        if spooler.read(0).await.is_some() {
            spooler.save_if_due().await;
        }
        if let Some(head) = spooler.read(self.queue.batch_bytes()).await {
            return Some(self.export_spooled(spooler, head).await);
        }
        let batch = Some(self.queue.lend_batch()).filter(|batch| !batch.records.is_empty())?;
        let result = self.export(&batch.records).await;
        if !matches!(result, Err(ExportError::Temporary(..))) {
            batch.remove();
        }
        Some(result)
    }

    async fn export_spooled(
        &mut self,
        spooler: &mut Spooler<'_>,
        head: SpoolHead,
    ) -> Result<(), ExportError> {
        let Some(removal) = head.removal else {
            sleep(SPOOL_READ_DELAY).await;
            return Ok(());
        };
        let batch: Vec<_> = head.records.iter().filter_map(|stored| spool::decode(stored)).collect();
        let (queue, mut export) = (self.queue, pin!(self.export(&batch)));
        let result = loop {
            match timeout(SAVE_INTERVAL, &mut export).await {
                Ok(result) => break result,
                Err(_) => spooler.save().await,
            }
        };
        if !matches!(result, Err(ExportError::Temporary(..))) {
            queue.lock().rejected += (head.records.len() - batch.len()) as u64;
            removal.await;
        }
        result
    }

    /// Sends a batch, and counts the outcome.
    async fn export(&mut self, batch: &[Record]) -> Result<(), ExportError> {
        let result = match self.sink.config.collector(self.signal) {
            Some(collector) => self.post(collector, batch).await,
            None => self.append(batch).await,
        };
        let (count, mut state) = (batch.len() as u64, self.queue.lock());
        state.error = result.as_ref().err().map(ToString::to_string);
        match result {
            Ok(()) => state.exported += count,
            Err(ExportError::Rejected(_, rejected)) => {
                state.rejected += rejected.min(count);
                state.exported += count.saturating_sub(rejected);
            }
            Err(ExportError::Temporary(..)) => {}
        }
        result
    }

    async fn append(&self, batch: &[Record]) -> Result<(), ExportError> {
        let path = self.sink.config.access_log.clone().unwrap_or_default();
        let action = format!("cannot write to {}", path.display());
        let lines = batch.iter().map(|(_, line)| &line[..]).collect::<Vec<_>>().concat();
        let written = tokio::task::spawn_blocking(move || access_log::append(&path, &lines)).await;
        written
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| ExportError::temporary(action, &error))
    }

    async fn post(&mut self, collector: &Collector, batch: &[Record]) -> Result<(), ExportError> {
        let (url, body) = (&collector.url, otlp::encode_request(self.resource, batch));
        // After a failure the client is created again, and so reads a renewed certificate.
        let client = self.client.take().map_or_else(|| create_client(collector), Ok)?;
        let length = body.len();
        let response =
            client.post(url.clone()).header(CONTENT_TYPE, "application/x-protobuf").body(body).send().await;
        if !response.as_ref().is_err_and(reqwest::Error::is_connect) {
            self.pass_usage.1 = self.pass_usage.1.saturating_add(length);
        }
        let mut response =
            response.map_err(|error| ExportError::temporary(format!("cannot send to {url}"), &error))?;
        self.client = Some(client);
        let refusal = format!("{url} responded with {}", response.status());
        match response.status().as_u16() {
            200..300 => {}
            429 | 502..=504 => {
                let delay = retry_after(response.headers(), SystemTime::now());
                return Err(ExportError::Temporary(refusal, delay.unwrap_or_default()));
            }
            _ => return Err(ExportError::Rejected(refusal, u64::MAX)),
        }
        // The responses of all signals have the same layout, and are short.
        let body = response.chunk().await.ok().flatten().unwrap_or_default();
        match ExportTraceServiceResponse::decode(body).unwrap_or_default().partial_success {
            Some(partial) if partial.rejected_spans > 0 => {
                let why = self.sink.summarise_error("", &partial.error_message);
                Err(ExportError::Rejected(
                    format!("{url} rejected some records: {why}"),
                    partial.rejected_spans as u64,
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the delay that the collector requests, as a number of seconds or as a date.
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until_date =
        || SystemTime::from(OffsetDateTime::parse(text, &Rfc2822).ok()?).duration_since(now).ok();
    Some(text.parse().ok().map(Duration::from_secs).or_else(until_date)?.min(RETRY_AFTER_MAX))
}

fn create_client(collector: &Collector) -> Result<Client, ExportError> {
    let mut builder = Client::builder()
        .user_agent(concat!("orbweave/", env!("CARGO_PKG_VERSION")))
        .default_headers(collector.headers.clone())
        .timeout(collector.timeout)
        .redirect(reqwest::redirect::Policy::none());
    if matches!(collector.url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")) {
        builder = builder.no_proxy();
    }
    if let Some(path) = &collector.certificate {
        let action = || format!("cannot read the collector's certificate {}", path.display());
        let pem = std::fs::read(path).map_err(|error| ExportError::temporary(action(), &error))?;
        let roots =
            Certificate::from_pem_bundle(&pem).map_err(|error| ExportError::temporary(action(), &error))?;
        builder = builder.tls_certs_only(roots);
    } else if collector.url.scheme() == "http" {
        // The machine may have no root certificates.
        builder = builder.tls_certs_only([]);
    }
    builder
        .build()
        .map_err(|error| ExportError::temporary(format!("cannot connect to {}", collector.url), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_can_request_a_delay_of_up_to_an_hour() {
        let seconds = |value: &str| {
            let headers = [(RETRY_AFTER, value.parse().unwrap())].into_iter().collect();
            retry_after(&headers, SystemTime::UNIX_EPOCH).map(|delay| delay.as_secs())
        };
        let values = ["300", "86400", "Thu, 01 Jan 1970 00:10:00 GMT", "soon"];
        assert_eq!(values.map(seconds), [Some(300), Some(3_600), Some(600), None]);
    }

    #[test]
    fn a_pass_carries_no_more_than_the_size_of_the_buffer() {
        let (sink, queue, resource) = (&Sink::default(), &Queue::new(1_000), &BTreeMap::new());
        let (link, contact) = watch::channel(Contact::Pass(1));
        let mut exporter = Exporter {
            sink,
            signal: Signal::Logs,
            queue,
            resource,
            contact,
            client: None,
            pass_usage: (1, 999),
        };
        assert!(exporter.may_send());
        exporter.pass_usage.1 += 1;
        assert!(!exporter.may_send());
        link.send_replace(Contact::Pass(2));
        assert!(exporter.may_send());
    }
}
