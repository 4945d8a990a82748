/// Concatenates two encoded CBOR maps into one. The entries of `second` follow those of `first`.
pub(crate) fn concat_cbor_maps(first: &[u8], second: &[u8]) -> Vec<u8> {
    let entries = |map: &[u8]| {
        let mut decoder = minicbor::Decoder::new(map);
        let count = decoder.map().ok().flatten().unwrap_or(0);
        (count, decoder.position())
    };
    let ((before, start), (after, next)) = (entries(first), entries(second));
    let mut encoder = minicbor::Encoder::new(Vec::with_capacity(first.len() + second.len()));
    // Writing to a Vec cannot fail.
    let _ = encoder.map(before + after);
    let mut bytes = encoder.into_writer();
    bytes.extend_from_slice(&first[start..]);
    bytes.extend_from_slice(&second[next..]);
    bytes
}
