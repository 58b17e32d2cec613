//! Splits the decrypted data of a connection into frames.
//!
//! A frame is a length (4 bytes, big-endian) and its content. It can start and end anywhere in a
//! record, and can span many records. The decoder allocates memory only for data that has arrived,
//! not for the announced length.

use std::collections::VecDeque;

use bytes::Bytes;

use super::error::TransportError;

/// Size of a frame's length prefix in bytes.
pub(super) const PREFIX_BYTES: usize = 4;

/// Splits a stream of bytes into frames, and buffers a frame until it is complete.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    /// Length prefix of the current frame.
    prefix: [u8; PREFIX_BYTES],
    /// Number of bytes of the length prefix that have arrived.
    prefix_filled: usize,
    body: Vec<u8>,
}

impl FrameDecoder {
    /// Returns true if the last frame is complete.
    pub(super) const fn is_between_frames(&self) -> bool {
        self.prefix_filled == 0
    }

    /// Decodes the next bytes of the stream, and appends each completed frame to `frames`.
    ///
    /// Frames share no memory, so a frame that the caller keeps does not keep others allocated.
    ///
    /// # Errors
    /// If a frame is longer than `bytes_max`. `frames` then contains the frames before it.
    pub(super) fn decode(
        &mut self,
        mut data: &[u8],
        bytes_max: usize,
        frames: &mut VecDeque<Bytes>,
    ) -> Result<(), TransportError> {
        while !data.is_empty() {
            // Read the length prefix, which may itself arrive in parts.
            let part = take_up_to(&mut data, PREFIX_BYTES - self.prefix_filled);
            self.prefix[self.prefix_filled..][..part.len()].copy_from_slice(part);
            self.prefix_filled += part.len();
            if self.prefix_filled < PREFIX_BYTES {
                return Ok(());
            }
            let length = u32::from_be_bytes(self.prefix) as usize;
            if length > bytes_max {
                return Err(TransportError::Oversized { bytes: length, bytes_max });
            }

            // Read the body.
            let part = take_up_to(&mut data, length - self.body.len());
            self.append_to_body(part, length);
            if self.body.len() == length {
                frames.push_back(std::mem::take(&mut self.body).into());
                self.prefix_filled = 0;
            }
        }
        Ok(())
    }

    /// Appends bytes to the frame's body. The buffer doubles when it is full, up to `frame_length`.
    fn append_to_body(&mut self, part: &[u8], frame_length: usize) {
        let free_bytes = self.body.capacity() - self.body.len();
        if free_bytes < part.len() {
            let missing_bytes = frame_length - self.body.len();
            let growth_bytes = part.len().max(self.body.len());
            self.body.reserve_exact(growth_bytes.min(missing_bytes));
        }
        self.body.extend_from_slice(part);
    }
}

/// Removes up to `count` bytes from the start of `data` and returns them.
fn take_up_to<'a>(data: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, rest) = data.split_at(count.min(data.len()));
    *data = rest;
    taken
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const BYTES_MAX: usize = 300;

    /// Decoded frames, and true if no incomplete frame follows them.
    type Decoded = (Vec<Bytes>, Result<bool, TransportError>);

    /// Feeds the parts to a new decoder, one after the other.
    fn decode_parts(parts: &[&[u8]]) -> Decoded {
        let mut decoder = FrameDecoder::default();
        let mut frames = VecDeque::new();
        let result = parts.iter().try_for_each(|part| decoder.decode(part, BYTES_MAX, &mut frames));
        (frames.into(), result.map(|()| decoder.is_between_frames()))
    }

    /// Decodes all data at once. This is the reference for the incremental decoder.
    fn decode_whole(mut data: &[u8]) -> Decoded {
        let mut frames = Vec::new();
        while let Some((length, rest)) = data.split_first_chunk() {
            let bytes = u32::from_be_bytes(*length) as usize;
            if bytes > BYTES_MAX {
                return (frames, Err(TransportError::Oversized { bytes, bytes_max: BYTES_MAX }));
            }
            let Some((body, rest)) = rest.split_at_checked(bytes) else { break };
            frames.push(Bytes::copy_from_slice(body));
            data = rest;
        }
        let ends_with_complete_frame = data.is_empty();
        (frames, Ok(ends_with_complete_frame))
    }

    fn split(mut data: &[u8], lengths: Vec<usize>) -> Vec<&[u8]> {
        let mut parts = Vec::new();
        for length in lengths {
            parts.push(take_up_to(&mut data, length));
        }
        parts.push(data);
        parts
    }

    /// Generates data for the decoder: frames, or random bytes.
    fn received_data() -> impl Strategy<Value = Vec<u8>> {
        let short_body = vec(any::<u8>(), 0..40);
        let body_near_limit = vec(any::<u8>(), BYTES_MAX - 20..BYTES_MAX + 10);
        let body = prop_oneof![9 => short_body, 1 => body_near_limit];
        let frames = (vec(body, 0..8), any::<prop::sample::Index>()).prop_map(|(bodies, end)| {
            let mut data = Vec::new();
            for body in bodies {
                data.extend_from_slice(&(body.len() as u32).to_be_bytes());
                data.extend_from_slice(&body);
            }
            // Simulate a broken connection. In half of the cases, the cut is past the end.
            let cut_position = end.index(2 * data.len() + 1);
            data.truncate(cut_position);
            data
        });
        let random_bytes = vec(prop_oneof![Just(0), any::<u8>()], 0..100);
        prop_oneof![frames, random_bytes]
    }

    proptest! {
        #[test]
        fn decoder_returns_the_same_frames_for_any_split(
            data in received_data(),
            lengths in vec(0..20_usize, 0..60),
        ) {
            prop_assert_eq!(decode_parts(&split(&data, lengths)), decode_whole(&data));
        }
    }

    #[test]
    fn decoder_allocates_memory_only_as_bytes_arrive() {
        // A frame of 1,000,000 bytes arrives in parts of 1,000 bytes, after its length.
        let frame_bytes = 1_000_000_usize;
        let part = [7_u8; 1_000];
        let mut decoder = FrameDecoder::default();
        let mut frames = VecDeque::new();
        decoder.decode(&(frame_bytes as u32).to_be_bytes(), frame_bytes, &mut frames).unwrap();
        assert_eq!(decoder.body.capacity(), 0);

        // The decoder allocates at most twice as much memory as it needs for the data so far.
        let mut capacity = 0;
        for received_bytes in (part.len()..frame_bytes).step_by(part.len()) {
            decoder.decode(&part, frame_bytes, &mut frames).unwrap();
            capacity = decoder.body.capacity();
            assert!((received_bytes..=2 * received_bytes).contains(&capacity), "{capacity}");
        }
        assert_eq!((capacity, frames.len()), (frame_bytes, 0), "no more than the frame needs");

        // The last part completes the frame.
        decoder.decode(&part, frame_bytes, &mut frames).unwrap();
        assert_eq!(frames[0], vec![7; frame_bytes]);
        assert_eq!(decoder.body.capacity(), 0);
    }
}
