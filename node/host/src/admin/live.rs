//! All that a node knows, as it changes: what a page follows instead of asking again and again.
//!
//! `GET /v1/live` answers with an object a line. `{"kind", "id", "value"}` is a thing as it is now, and gone
//! where it has no `value`. An event has no `id`: it adds to those before. `{"at"}` says that all this held then,
//! in milliseconds since 1970; it comes after each look at the node, so that silence is a sign.
//!
//! However many follow, the node is asked once, and never for more than a small share of its time.

use super::access::Access;
use super::shared::Api;
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream;
use http::header::CONTENT_TYPE;
use orbweave_api::backend::Backend;
use orbweave_api::error::ApiError;
use orbweave_api::event::Event;
use orbweave_api::line::Skipped;
use orbweave_api::types::Phase;
use orbweave_model::Hash;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::broadcast::{
    self,
    error::{RecvError, TryRecvError},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Who follows at once: for the most part, tabs of browsers.
const READERS_MAX: usize = 32;
/// Replicas that are told, those that do not run first.
const INSTANCES_MAX: usize = 5_000;
/// Events that a reader gets to begin with.
const EVENTS_FIRST: usize = 500;
/// Between two looks at the node, if nothing happens.
const LOOK: Duration = Duration::from_millis(500);
/// After a look, so many times as long as it took nobody looks.
const REST: u32 = 5;

/// What of a thing changes all the time, and is no news.
const RESTLESS: [&str; 5] = ["lastHeardMs", "sinceMs", "uptimeMs", "memoryBytes", "counters"];
/// Of a round trip only that is news which people would call another one.
const ROUND_TRIP: &str = "rttUs";

/// What all readers share.
pub struct Live {
    places: Arc<Semaphore>,
    /// Gone while nobody reads.
    pictures: Mutex<Weak<watch::Sender<Arc<Picture>>>>,
}

impl Default for Live {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(READERS_MAX)), pictures: Mutex::default() }
    }
}

/// What was seen by one look.
#[derive(Debug, Default)]
struct Picture {
    at_ms: u64,
    /// By kind and id.
    things: BTreeMap<(&'static str, String), Thing>,
}

/// A thing as it is told, and what of it is news.
#[derive(Debug)]
struct Thing {
    line: Bytes,
    mark: Hash,
}

impl Live {
    /// The picture of a node, that somebody looks at from now on.
    fn follow<B: Backend>(&self, backend: &B, stop: &CancellationToken) -> watch::Receiver<Arc<Picture>> {
        let mut pictures = self.pictures.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = pictures.upgrade() {
            let mut picture = known.subscribe();
            // What was seen before is new to this reader.
            if known.borrow().at_ms > 0 {
                picture.mark_changed();
            }
            return picture;
        }
        let (sender, picture) = watch::channel(Arc::default());
        let sender = Arc::new(sender);
        *pictures = Arc::downgrade(&sender);
        tokio::spawn(look(backend.clone(), sender, stop.clone()));
        picture
    }
}

/// Looks at the node again and again, while somebody reads.
async fn look<B: Backend>(backend: B, pictures: Arc<watch::Sender<Arc<Picture>>>, stop: CancellationToken) {
    let (_, mut events) = backend.events();
    loop {
        let begun = Instant::now();
        pictures.send_replace(Arc::new(picture(&backend).await));
        let rest = begun.elapsed() * REST;
        // What happens may change anything: it is looked at at once.
        let wait = async {
            sleep(rest).await;
            let _ = timeout(LOOK.saturating_sub(rest), events.recv()).await;
            while matches!(events.try_recv(), Ok(_) | Err(TryRecvError::Lagged(_))) {}
        };
        tokio::select! {
            () = wait => {}
            () = pictures.closed() => return,
            () = stop.cancelled() => return,
        }
    }
}

async fn picture<B: Backend>(backend: &B) -> Picture {
    let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let (status, nodes, zones, workloads, mut instances, rollouts, links, beyond, paths, groups, stopped) = tokio::join!(
        backend.status(),
        backend.nodes(),
        backend.zones(),
        backend.workloads(),
        backend.instances(),
        backend.rollouts(),
        backend.links(),
        backend.beyond(),
        backend.paths(),
        backend.voter_groups(),
        backend.stop_reasons(),
    );
    let mut things = BTreeMap::new();
    let mut add = |kind: &'static str, id: String, value: Value| {
        let mark = Hash::of(news(value.clone()).to_string().as_bytes());
        let line = line(&json!({ "kind": kind, "id": id, "value": value }));
        things.insert((kind, id), Thing { line, mark });
    };
    add("status", String::new(), json!(status));
    nodes.iter().for_each(|node| add("node", node.id.to_string(), json!(node)));
    add("network", String::new(), json!(paths.network));
    paths.peers.iter().for_each(|path| add("path", path.peer.to_string(), json!(path)));
    zones.iter().for_each(|zone| add("zone", zone.name.clone(), json!(zone)));
    workloads.iter().for_each(|workload| add("workload", workload.name.to_string(), json!(workload)));
    rollouts.iter().for_each(|rollout| add("rollout", rollout.workload.to_string(), json!(rollout)));
    groups.iter().for_each(|group| add("store", group.workload.to_string(), json!(group)));
    stopped.iter().for_each(|(name, reason)| add("stopped", name.to_string(), json!({ "reason": reason })));
    for link in &links {
        add("link", format!("{} {}", link.between.0, link.between.1), json!(link));
    }
    for zone in beyond {
        // How old it is, is told with it.
        add("beyond", zone.zone, json!({ "atMs": zone.at_ms }));
        zone.nodes.iter().for_each(|node| add("node", node.id.to_string(), json!(node)));
        // Of these slots this node knows no more than that they are elsewhere.
        let slots = zone.instances.iter().map(|instance| (instance.workload.clone(), instance.slot));
        let slots: BTreeSet<_> = slots.collect();
        instances.retain(|i| i.phase != Phase::Elsewhere || !slots.contains(&(i.workload.clone(), i.slot)));
        instances.extend(zone.instances);
    }
    let left_out = instances.len().saturating_sub(INSTANCES_MAX);
    if left_out > 0 {
        instances.sort_by_key(|instance| instance.phase == Phase::Running);
        instances.truncate(INSTANCES_MAX);
        add("leftOut", "instances".to_owned(), json!(left_out));
    }
    for instance in &instances {
        let holder = instance.node.map(|node| node.to_string()).unwrap_or_default();
        add("instance", format!("{}/{} {holder}", instance.workload, instance.slot), json!(instance));
    }
    Picture { at_ms: u64::try_from(at.as_millis()).unwrap_or(u64::MAX), things }
}

/// What of a value is news.
fn news(mut value: Value) -> Value {
    if let Some(fields) = value.as_object_mut() {
        RESTLESS.iter().for_each(|name| drop(fields.remove(*name)));
        if let Some(us) = fields.get(ROUND_TRIP).and_then(Value::as_u64) {
            // Two steps for each doubling.
            let size = u128::from(us).pow(2).checked_ilog2().unwrap_or(0);
            fields.insert(ROUND_TRIP.to_owned(), size.into());
        }
    }
    value
}

fn line(value: &impl Serialize) -> Bytes {
    let mut bytes = serde_json::to_vec(value).unwrap_or_default();
    bytes.push(b'\n');
    bytes.into()
}

/// Somebody who follows.
struct Reader {
    picture: watch::Receiver<Arc<Picture>>,
    events: broadcast::Receiver<Event>,
    /// What it was told.
    known: BTreeMap<(&'static str, String), Hash>,
    stop: CancellationToken,
    _place: OwnedSemaphorePermit,
}

/// `GET /v1/live`
pub async fn live<B: Backend>(
    State(api): Api<B>,
    Extension(live): Extension<Arc<Live>>,
    access: Option<Extension<Access>>,
) -> Result<Response, ApiError> {
    let place = live.places.clone().try_acquire_owned().map_err(|_| {
        ApiError::unavailable(format!("{READERS_MAX} readers follow this node already"))
            .fix("close a page that shows it")
    })?;
    let (last, events) = api.backend.events();
    let reader = Reader {
        picture: live.follow(&api.backend, &api.stop),
        events,
        known: BTreeMap::new(),
        stop: api.stop.clone(),
        _place: place,
    };
    let may_change = access.is_none_or(|Extension(access)| access == Access::Change);
    let mut first =
        line(&json!({ "kind": "reader", "id": "", "value": { "mayChange": may_change } })).to_vec();
    last.iter().skip(last.len().saturating_sub(EVENTS_FIRST)).for_each(|event| first.extend(told(event)));
    let lines = stream::unfold((Some(Bytes::from(first)), reader), |(first, mut reader)| async move {
        let lines = match first {
            Some(first) => first,
            None => reader.next().await?,
        };
        Some((Ok::<_, Infallible>(lines), (None, reader)))
    });
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response())
}

fn told(event: &Event) -> Bytes {
    line(&json!({ "kind": "event", "value": event }))
}

impl Reader {
    /// What is next to be told; none once the node stops.
    async fn next(&mut self) -> Option<Bytes> {
        tokio::select! {
            changed = self.picture.changed() => changed.ok().map(|()| self.changes()),
            event = self.events.recv() => match event {
                Ok(event) => Some(told(&event)),
                Err(RecvError::Lagged(skipped)) => Some(line(&Skipped { skipped })),
                Err(RecvError::Closed) => None,
            },
            () = self.stop.cancelled() => None,
        }
    }

    /// What changed since this reader was told last.
    fn changes(&mut self) -> Bytes {
        let picture = self.picture.borrow_and_update().clone();
        let mut lines = Vec::new();
        self.known.retain(|key, _| {
            let is_there = picture.things.contains_key(key);
            if !is_there {
                lines.extend(line(&json!({ "kind": key.0, "id": key.1 })));
            }
            is_there
        });
        for (key, thing) in &picture.things {
            if self.known.get(key) != Some(&thing.mark) {
                lines.extend_from_slice(&thing.line);
                self.known.insert(key.clone(), thing.mark);
            }
        }
        lines.extend(line(&json!({ "at": picture.at_ms })));
        lines.into()
    }
}
