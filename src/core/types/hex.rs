//! Bytes as pairs of hexadecimal digits.

/// Returns two lowercase digits for each byte.
pub(crate) fn encode(bytes: &[u8]) -> String {
    const_hex::encode(bytes)
}

/// Returns the bytes for digits in either case, or None for any other text.
pub(crate) fn decode(digits: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    let digits = digits.as_ref();
    // The library would skip a prefix `0x`, but then the length does not fit.
    let mut bytes = vec![0; digits.len() / 2];
    const_hex::decode_to_slice(digits, &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_agree_with_the_standard_library_for_each_byte_and_pair() {
        for byte in 0..=u8::MAX {
            assert_eq!(encode(&[byte]), format!("{byte:02x}"));
        }
        for high in '\0'..='\u{ff}' {
            for low in '\0'..='\u{ff}' {
                let digits = high.to_digit(16).zip(low.to_digit(16));
                let byte = digits.map(|(high, low)| u8::try_from(high * 16 + low).unwrap());
                // The longer text takes the path with vector instructions.
                for count in [1, 40] {
                    let text = format!("{high}{low}").repeat(count);
                    assert_eq!(decode(text), byte.map(|byte| vec![byte; count]));
                }
            }
        }
    }

    #[test]
    fn digits_come_in_pairs_and_have_no_prefix() {
        assert_eq!(decode(""), Some(Vec::new()));
        for text in ["a", "abc", "0x", "0xab", " ab "] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
