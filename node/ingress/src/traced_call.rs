//! The head of a call on the wire, with its trace context. [`InvokeHead`] is released, and cannot get a field.

use super::frame::InvokeHead;
use minicbor::encode::{Error, Write};
use minicbor::{Decode, Decoder, Encode, Encoder, decode};
use orbweave_model::wire;
use orbweave_telemetry::TraceContext;

/// An [`InvokeHead`] whose map also has the keys of [`AddedKeys`], which earlier releases skip.
#[derive(Debug, PartialEq)]
pub struct TracedCall(pub InvokeHead, pub Option<TraceContext>);

#[derive(Encode, Decode)]
#[cbor(map)]
struct AddedKeys<'b> {
    #[b(6)]
    traceparent: Option<&'b str>,
}

impl<C> Encode<C> for TracedCall {
    fn encode<W: Write>(&self, encoder: &mut Encoder<W>, ctx: &mut C) -> Result<(), Error<W::Error>> {
        let Some(context) = self.1 else { return self.0.encode(encoder, ctx) };
        // The header of a map with fewer than 24 entries is one byte, which includes their number.
        let mut bytes = wire::encode(&self.0);
        bytes[0] += 1;
        bytes.extend(&wire::encode(&AddedKeys { traceparent: Some(&context.to_string()) })[1..]);
        encoder.writer_mut().write_all(&bytes).map_err(Error::write)
    }
}

impl<'b, C> Decode<'b, C> for TracedCall {
    fn decode(decoder: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        let added: AddedKeys<'_> = decoder.clone().decode()?;
        Ok(Self(decoder.decode()?, added.traceparent.and_then(TraceContext::parse)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_is_one_more_key_that_earlier_releases_skip() {
        let (workload, function) = ("w".parse().unwrap(), "f".to_owned());
        let head = InvokeHead { workload, function, deadline_ms: 7, wave: None, encoded: None, relays: None };
        assert_eq!(wire::encode(&TracedCall(head.clone(), None)), wire::encode(&head));
        let text = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01";
        let call = TracedCall(head, TraceContext::parse(text));
        let bytes = wire::encode(&call);
        assert_eq!(bytes, [b"\xa4\x00\x61w\x01\x61f\x02\x07\x06\x78\x37", text.as_bytes()].concat());
        assert_eq!(minicbor::decode::<InvokeHead>(&bytes).unwrap(), call.0);
        assert_eq!(minicbor::decode::<TracedCall>(&bytes).unwrap(), call);
    }
}
