//! The encrypted file: a preamble, then blocks that are each sealed to the backup key.
//!
//! The checksums of the plaintext form a chain with an end, so blocks cannot be dropped, repeated or exchanged
//! unnoticed.

use orbweave_dir::random_bytes;
use orbweave_model::PublicKey;
use orbweave_trust::{SecretKey, seal};
use std::io::{self, Read, Write};

const MAGIC: &[u8] = b"orbweave mesh backup\n";
const FORMAT_VERSION: u32 = 1;
const PLAINTEXT_BYTES_MAX: usize = 1 << 20;
/// What sealing adds to a block: an ephemeral key and a tag.
const SEAL_BYTES: usize = 32 + 16;

/// Why a file cannot be decrypted.
#[derive(Debug)]
pub enum DecryptError {
    NotABackup,
    UnsupportedVersion(u32),
    /// The file is encrypted to this other key.
    OtherKey([u8; 32]),
    /// The block at this offset is incomplete or was altered.
    Damaged(u64),
    Io(io::Error),
}

/// Returns the key that opens a file, if that is a backup of a mesh.
pub fn recipient_of(mut input: impl Read) -> Option<PublicKey> {
    let mut preamble = [0; MAGIC.len() + 4 + 32];
    input.read_exact(&mut preamble).ok()?;
    preamble.strip_prefix(MAGIC)?.last_chunk().copied().map(PublicKey)
}

/// Seals each write as one block.
pub struct EncryptingWriter<'a> {
    out: &'a mut dyn Write,
    recipient: PublicKey,
}

impl<'a> EncryptingWriter<'a> {
    pub fn start(out: &'a mut dyn Write, recipient: PublicKey) -> io::Result<Self> {
        out.write_all(&[MAGIC, &FORMAT_VERSION.to_be_bytes(), recipient.as_bytes()].concat())?;
        Ok(Self { out, recipient })
    }
}

impl Write for EncryptingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let block = &bytes[..bytes.len().min(PLAINTEXT_BYTES_MAX)];
        let sealed = seal(orbweave_model::NodeId(*self.recipient.as_bytes()), block, random_bytes()?)
            .ok_or_else(|| io::Error::other("the recipient is not a usable public key"))?;
        self.out.write_all(&(sealed.len() as u32).to_be_bytes())?;
        self.out.write_all(&sealed).map(|()| block.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Decrypts all of `input` into `out`. `progress` is called with the number of bytes read so far.
pub fn decrypt(
    input: &mut dyn Read,
    key: &SecretKey,
    out: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> Result<(), DecryptError> {
    let mut read = |count: usize| {
        let mut bytes = Vec::new();
        (&mut *input).take(count as u64).read_to_end(&mut bytes).map(|_| bytes).map_err(DecryptError::Io)
    };
    if read(MAGIC.len())? != MAGIC {
        return Err(DecryptError::NotABackup);
    }
    let mut offset = MAGIC.len() as u64;
    let number = |bytes: Vec<u8>, offset| {
        bytes.try_into().map(u32::from_be_bytes).map_err(|_| DecryptError::Damaged(offset))
    };
    let version = number(read(4)?, offset)?;
    if version != FORMAT_VERSION {
        return Err(DecryptError::UnsupportedVersion(version));
    }
    let recipient: [u8; 32] = read(32)?.try_into().map_err(|_| DecryptError::Damaged(offset))?;
    if recipient != *key.public().as_bytes() {
        return Err(DecryptError::OtherKey(recipient));
    }
    offset += 4 + 32;
    loop {
        let head = read(4)?;
        if head.is_empty() {
            return Ok(());
        }
        let length = number(head, offset)? as usize;
        let sealed = read(length.min(PLAINTEXT_BYTES_MAX + SEAL_BYTES))?;
        let block =
            key.unseal(&sealed).filter(|_| sealed.len() == length).ok_or(DecryptError::Damaged(offset))?;
        out.write_all(&block).map_err(DecryptError::Io)?;
        offset += 4 + length as u64;
        progress(offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encrypted(key: &SecretKey, plain: &[u8]) -> Vec<u8> {
        let mut file = Vec::new();
        EncryptingWriter::start(&mut file, key.public()).unwrap().write_all(plain).unwrap();
        file
    }

    fn decrypted(key: &SecretKey, mut file: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let mut plain = Vec::new();
        decrypt(&mut file, key, &mut plain, &|_| {}).map(|()| plain)
    }

    #[test]
    fn only_the_key_opens_a_file_of_several_blocks() {
        let (key, plain) =
            (SecretKey::from_bytes([1; 32]), b"a secret value".repeat(PLAINTEXT_BYTES_MAX / 8));
        let file = encrypted(&key, &plain);
        assert!(
            recipient_of(&file[..]) == Some(key.public()) && !file.windows(6).any(|part| part == b"secret")
        );
        assert!(decrypted(&key, &file).unwrap() == plain);
        assert!(matches!(decrypted(&SecretKey::from_bytes([2; 32]), &file), Err(DecryptError::OtherKey(_))));
    }

    #[test]
    fn a_change_to_any_byte_is_noticed() {
        let key = SecretKey::from_bytes([1; 32]);
        let file = encrypted(&key, b"data");
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x80;
            assert!(decrypted(&key, &changed).is_err(), "byte {at}");
            assert!(decrypted(&key, &file[..at]).ok().is_none_or(|plain| plain.is_empty()), "cut at {at}");
        }
    }
}
