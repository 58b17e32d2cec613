//! Encrypted records, the units of a connection.
//!
//! A record is a length (2 bytes, big-endian) and the encrypted data, which ends with an
//! authentication tag of 16 bytes. Both sides count the records of each direction from 0, and use
//! the number as the nonce. If a record is repeated, removed or reordered on the way, its
//! decryption therefore fails.
//!
//! Invariant: a key never encrypts two records with the same number.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use snow::StatelessTransportState;

use super::error::TransportError;

const PREFIX_BYTES: usize = 2;
const TAG_BYTES: usize = 16;

/// Maximum size of the data in a record before encryption, in bytes.
const PLAINTEXT_BYTES_MAX: usize = u16::MAX as usize - TAG_BYTES;

/// Encrypts the data that this side sends.
#[derive(Debug)]
pub(super) struct Encryptor {
    keys: Arc<StatelessTransportState>,
    next_record: u64,
}

/// Decrypts the data that this side receives.
#[derive(Debug)]
pub(super) struct Decryptor {
    keys: Arc<StatelessTransportState>,
    next_record: u64,
    /// Buffer for the decrypted data, used again for each record.
    plaintext: Vec<u8>,
}

pub(super) fn new_pair(keys: StatelessTransportState) -> (Encryptor, Decryptor) {
    let keys = Arc::new(keys);
    let encryptor = Encryptor { keys: keys.clone(), next_record: 0 };
    (encryptor, Decryptor { keys, next_record: 0, plaintext: Vec::new() })
}

impl Encryptor {
    /// Moves data from the start of `plaintext` to the end of `encrypted`, as one record.
    pub(super) fn encrypt(&mut self, plaintext: &mut BytesMut, encrypted: &mut BytesMut) {
        let length = plaintext.len().min(PLAINTEXT_BYTES_MAX);
        let start = encrypted.len();
        encrypted.extend_from_slice(&((length + TAG_BYTES) as u16).to_be_bytes());
        encrypted.resize(start + PREFIX_BYTES + length + TAG_BYTES, 0);
        let record = &mut encrypted[start + PREFIX_BYTES..];
        self.keys
            .write_message(self.next_record, &plaintext[..length], record)
            .expect("the record has the right size, and no connection sends 2^64 records");
        self.next_record += 1;
        plaintext.advance(length);
    }
}

impl Decryptor {
    /// Removes the first record from `input` and returns its decrypted data, or None if the record
    /// is incomplete.
    ///
    /// # Errors
    /// If authentication fails, because the record was changed or is out of order.
    pub(super) fn decrypt(
        &mut self,
        input: &mut BytesMut,
    ) -> Result<Option<&[u8]>, TransportError> {
        let Some(prefix) = input.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes(*prefix));
        let tampered = TransportError::Tampered { record: self.next_record };
        let is_empty = length <= TAG_BYTES;
        if is_empty {
            // No sender makes empty records.
            return Err(tampered);
        }
        let Some(record) = input.get(PREFIX_BYTES..PREFIX_BYTES + length) else { return Ok(None) };
        if self.plaintext.len() < length {
            self.plaintext.resize(length, 0);
        }
        let decrypted =
            self.keys.read_message(self.next_record, record, &mut self.plaintext[..length]);
        let decrypted_bytes = decrypted.map_err(|_| tampered)?;
        self.next_record += 1;
        input.advance(PREFIX_BYTES + length);
        Ok(Some(&self.plaintext[..decrypted_bytes]))
    }

    /// Frees the buffer.
    pub(super) fn release(&mut self) {
        self.plaintext = Vec::new();
    }
}
