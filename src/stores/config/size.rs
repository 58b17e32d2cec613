//! Sizes in bytes, as options and configurations write them.

use bytesize::ByteSize;

/// Sizes from here on are mistakes, and the parser would round them.
const BYTES_MAX: u64 = 1_000_000_000_000_000_000;

/// Parses a size such as `65536`, `64MiB` or `1.5 GB`. Returns None for any other text.
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    // Programs disagree on whether `64M` counts in powers of 10 or of 2, and `1.5` lacks its unit.
    let is_count = text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_count && !text.ends_with(['b', 'B']) {
        return None;
    }
    let bytes = text.parse::<ByteSize>().ok()?.as_u64();
    (bytes < BYTES_MAX).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn size_has_a_whole_unit_or_none() {
        for (text, bytes) in [
            ("0", 0),
            ("7B", 7),
            ("64KiB", 65_536),
            ("3 mib", 3 << 20),
            ("64MB", 64_000_000),
            ("1.5GiB", 3 << 29),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "MiB", "64M", "-1", "-1MB", "1.5", "1,5GB", "99999999999GiB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
