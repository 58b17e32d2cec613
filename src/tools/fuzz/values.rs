//! The text that a store gets for a value.
//!
//! Workloads and judges know only integers. A *large* one is stored with a padding that follows from
//! it, so that a write spans several pages, and a read notices each wrong byte.

use fastrand::Rng;

use super::driver::value_number;
use crate::core::types::value::Value;

/// The first large value.
pub const LARGE: i64 = 1_500_000_000;
/// Stands for a stored text that no client has written.
pub const DAMAGED: i64 = 0;
const PADDING_BYTES_MAX: usize = 10_000;

pub fn value_text(value: &Value) -> String {
    let number = value_number(value);
    if number < LARGE {
        return number.to_string();
    }
    let mut rng = Rng::with_seed(number.cast_unsigned());
    let length_max = if rng.bool() { PADDING_BYTES_MAX } else { PADDING_BYTES_MAX / 10 };
    // Random bytes keep their size in a store that compresses.
    let mut bytes = vec![0; rng.usize(1..=length_max) * 3 / 4];
    rng.fill(&mut bytes);
    format!("{number}-{}", base64::Engine::encode(&base64::prelude::BASE64_URL_SAFE_NO_PAD, bytes))
}

pub fn parse_value(bytes: &[u8]) -> i64 {
    let text = str::from_utf8(bytes.trim_ascii()).unwrap_or_default();
    let number = text.split('-').next().and_then(|digits| digits.parse::<i64>().ok());
    number.filter(|number| value_text(&(*number).into()) == text).unwrap_or(DAMAGED)
}
