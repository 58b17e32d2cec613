//! Decodes each part of the input as a request and as a response. A decoded frame must round-trip.

use super::input::parts;

pub fn run(data: &[u8]) {
    parts(data).for_each(plimsoll::protocol::assert_frame_round_trips);
}
