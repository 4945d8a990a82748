//! Reads of mirrors: from this node's own, or from that of another node of the zone.

use super::view::MirrorsView;
use super::{Mirror, Mirrors, ids_of, new_request_id, send};
use crate::context::Context;
use crate::durability::StoreError;
use crate::interface::Output;
use crate::io::CommandId;
use crate::peer_message::PeerMessage;
use crate::protocol::mirror::{Key, MirrorMessage};
use crate::protocol::stored_value::CopyRole;
use crate::register::{
    ANSWER_BYTES_MAX, KEYS_AT_ONCE_MAX, RegisterBody, StoreOperation, StoreOutcome, StoreRequest,
};
use crate::replica::Register;
use minicbor::bytes::ByteVec;
use orbweave_model::uses::MIRROR_AGE_KEY;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use std::time::Duration;

/// Maximum size of the values in one message, which the last one may exceed.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const FORWARDED_READS_MAX: usize = 4_096;
/// Time after which a forwarded read goes to the next mirror.
const RESEND_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ForwardedRead {
    command: CommandId,
    name: WorkloadName,
    /// What is left to read.
    request: MirrorMessage,
    values: Vec<Option<Vec<u8>>>,
    /// The nodes with a mirror, the one that was asked last first.
    holders: Vec<NodeId>,
    resend_at: Mono,
    deadline: Mono,
}

impl ForwardedRead {
    pub fn next_due(&self) -> Mono {
        self.resend_at.min(self.deadline)
    }

    fn send(&mut self, ctx: &mut Context, id: u64) {
        self.resend_at = ctx.now.mono + RESEND_DELAY;
        self.holders
            .iter()
            .take(1)
            .for_each(|holder| send(ctx, *holder, (&self.name, id), self.request.clone()));
    }
}

/// The reason why this node's own mirror does not respond to a read.
enum ReadError {
    NoCompleteMirror,
    /// The response needs the values of these keys, and some are not in memory.
    OnlyOnDisk(Wall, Vec<Key>),
}

impl Mirror {
    /// Responds to `Get` or `List`, with values up to about `bytes_max`.
    fn read(
        &self,
        (data_id, now): (Wall, Wall),
        request: &MirrorMessage,
        bytes_max: usize,
    ) -> Result<MirrorMessage, ReadError> {
        let as_of = self.state.completion.ok_or(ReadError::NoCompleteMirror)?.as_of;
        let key_in = |store: &str, key: &str| (format!("{store}@{}", data_id.0), key.to_owned());
        let get = |key: &Key| {
            let is_present =
                |held: &&Register| held.has_value() && held.expires.is_none_or(|expires| now < expires);
            self.replica.get_register_if_written(key).filter(is_present)
        };
        match request {
            MirrorMessage::Get(store, keys) => {
                let mut bytes = 0;
                let fits = |key: &Key| {
                    let fits = bytes <= bytes_max;
                    bytes += get(key).map_or(0, Register::value_bytes);
                    fits
                };
                let keys: Vec<Key> = keys
                    .iter()
                    .take(KEYS_AT_ONCE_MAX)
                    .map(|key| key_in(store, key))
                    .take_while(fits)
                    .collect();
                let age = || ByteVec::from((now.0.saturating_sub(as_of.0) / 1_000).to_string().into_bytes());
                let value = |key: &Key| match get(key) {
                    _ if key.1 == MIRROR_AGE_KEY => Ok(Some(age())),
                    Some(held) => held.content().map(|content| content.value.clone()),
                    None => Ok(None),
                };
                let values = keys.iter().map(value).collect::<Result<_, _>>();
                values.map(MirrorMessage::Values).map_err(|_| ReadError::OnlyOnDisk(data_id, keys))
            }
            MirrorMessage::List(store, after) => {
                let RegisterBody::Listed(keys, has_more) = self.replica.list_keys(&key_in(store, after))
                else {
                    return Err(ReadError::NoCompleteMirror);
                };
                let next = keys.last().filter(|_| has_more).map(|(key, ..)| key.clone());
                let present = keys
                    .into_iter()
                    .filter(|(key, _, is_present)| *is_present && get(&key_in(store, key)).is_some());
                Ok(MirrorMessage::Keys(present.map(|(key, ..)| key).collect(), next))
            }
            _ => Err(ReadError::NoCompleteMirror),
        }
    }
}

impl Mirrors {
    /// Returns the ID of the mirror that serves reads: that of the data in use or, until it is complete, an earlier
    /// one, as during a restore.
    pub fn serving_data_id(&self, name: &WorkloadName, current: Option<Wall>) -> Option<Wall> {
        let complete =
            self.copies.range(ids_of(name)).filter(|(_, mirror)| mirror.state.completion.is_some());
        complete.map(|((_, id), _)| *id).max_by_key(|id| (Some(*id) == current, *id))
    }

    fn read_here(
        &self,
        ctx: &Context,
        view: &MirrorsView<'_>,
        name: &WorkloadName,
        (request, bytes_max): (&MirrorMessage, usize),
    ) -> Result<MirrorMessage, ReadError> {
        let id = self.serving_data_id(name, view.homes.data_id(name)).ok_or(ReadError::NoCompleteMirror)?;
        let mirror = self.copies.get(&(name.clone(), id)).ok_or(ReadError::NoCompleteMirror)?;
        mirror.read((id, ctx.wall_time()), request, bytes_max)
    }

    /// Starts a `Get` or `Keys`. `holders` are the nodes to ask if this one has no complete mirror.
    pub fn start_read(
        &mut self,
        ctx: &mut Context,
        view: &MirrorsView<'_>,
        (command, request): (CommandId, StoreRequest),
        holders: Vec<NodeId>,
    ) {
        let StoreRequest { workload: name, store, operation, within } = request;
        let request = match operation {
            StoreOperation::Get(keys) if keys.len() <= KEYS_AT_ONCE_MAX => MirrorMessage::Get(store, keys),
            StoreOperation::Keys(after) => MirrorMessage::List(store, after.unwrap_or_default()),
            _ => {
                let why = format!("an operation can access at most {KEYS_AT_ONCE_MAX} keys");
                return ctx.emit(Output::StoreResult { id: command, result: Err(StoreError::Refused(why)) });
            }
        };
        let response = self.read_here(ctx, view, &name, (&request, ANSWER_BYTES_MAX));
        // A request to this node itself can wait for the disk.
        let holders = if matches!(response, Err(ReadError::OnlyOnDisk(..))) { vec![ctx.me] } else { holders };
        let (values, resend_at, deadline) = (Vec::new(), ctx.now.mono, ctx.now.mono + within);
        let mut read = ForwardedRead { command, name, request, values, holders, resend_at, deadline };
        let result = match response {
            Ok(response) => read.add_response(response).unwrap_or_else(|| Err(too_large_error())),
            Err(_) if read.holders.is_empty() || self.forwarded_reads.len() >= FORWARDED_READS_MAX => {
                Err(unavailable_error())
            }
            Err(_) => {
                let id = new_request_id(ctx, false);
                read.send(ctx, id);
                return drop(self.forwarded_reads.insert(id, read));
            }
        };
        ctx.emit(Output::StoreResult { id: command, result });
    }

    pub(super) fn on_read(
        &self,
        ctx: &mut Context,
        view: &MirrorsView<'_>,
        (from, name, id): (NodeId, &WorkloadName, u64),
        request: MirrorMessage,
    ) {
        match self.read_here(ctx, view, name, (&request, RESPONSE_BYTES_MAX)) {
            Ok(response) => send(ctx, from, (name, id), response),
            Err(ReadError::OnlyOnDisk(data_id, keys)) => {
                if let Some(mirror) = self.copies.get(&(name.clone(), data_id)) {
                    let request = PeerMessage::Mirror(name.clone(), id, request);
                    mirror.replica.read_from_disk(
                        ctx,
                        (name, CopyRole::Mirror),
                        &keys,
                        Some((from, request)),
                    );
                }
            }
            Err(ReadError::NoCompleteMirror) => {}
        }
    }

    pub(super) fn on_read_response(
        &mut self,
        ctx: &mut Context,
        (from, id): (NodeId, u64),
        response: MirrorMessage,
    ) {
        let is_asked = self.forwarded_reads.get(&id).is_some_and(|read| read.holders.contains(&from));
        let Some(mut read) = is_asked.then(|| self.forwarded_reads.remove(&id)).flatten() else { return };
        match read.add_response(response) {
            Some(result) => ctx.emit(Output::StoreResult { id: read.command, result }),
            None => {
                // A late duplicate of this response must not pass for the next one.
                let id = new_request_id(ctx, false);
                read.send(ctx, id);
                self.forwarded_reads.insert(id, read);
            }
        }
    }

    pub(super) fn advance_forwarded_reads(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono;
        for (_, read) in self.forwarded_reads.extract_if(.., |_, read| read.deadline <= now) {
            ctx.emit(Output::StoreResult { id: read.command, result: Err(unavailable_error()) });
        }
        for (id, read) in self.forwarded_reads.iter_mut().filter(|(_, read)| read.resend_at <= now) {
            read.holders.rotate_left(1);
            read.send(ctx, *id);
        }
    }
}

impl ForwardedRead {
    /// Returns the result, or `None` if keys are left to read.
    fn add_response(&mut self, response: MirrorMessage) -> Option<Result<StoreOutcome, StoreError>> {
        match (&mut self.request, response) {
            (MirrorMessage::List(..), MirrorMessage::Keys(keys, next)) => {
                Some(Ok(StoreOutcome::Keys(keys, next)))
            }
            (MirrorMessage::Get(_, keys), MirrorMessage::Values(values))
                if values.len() <= keys.len() && (keys.is_empty() || !values.is_empty()) =>
            {
                keys.drain(..values.len());
                self.values.extend(values.into_iter().map(|value| value.map(Into::into)));
                if self.values.iter().flatten().map(Vec::len).sum::<usize>() > ANSWER_BYTES_MAX {
                    return Some(Err(too_large_error()));
                }
                keys.is_empty().then(|| Ok(StoreOutcome::Values(std::mem::take(&mut self.values))))
            }
            _ => Some(Err(unavailable_error())),
        }
    }
}

fn unavailable_error() -> StoreError {
    StoreError::NotApplied(
        "unavailable: no node in reach in this zone has a complete mirror of this store".to_owned(),
    )
}

fn too_large_error() -> StoreError {
    StoreError::Refused(format!(
        "the requested values exceed {} MiB in total: request fewer keys",
        ANSWER_BYTES_MAX >> 20
    ))
}
