//! Tests the laws of the canonical encoding: a round trip loses nothing, two values have equal
//! bytes exactly if they are equal, and all bytes that decode are canonical.

use bytes::Bytes;
use plimsoll::value::{Encoded, Table, TableKey, Value};
use proptest::collection::vec;
use proptest::prelude::*;

fn scalar() -> impl Strategy<Value = Value> {
    prop_oneof![
        any::<bool>().prop_map(Value::from),
        prop_oneof![any::<i64>(), -2..3_i64].prop_map(Value::from),
        any::<u64>().prop_map(|bits| Value::from(f64::from_bits(bits))),
        prop::sample::select(vec![0.0, -0.0, 1.0, f64::NAN, -f64::NAN, f64::INFINITY])
            .prop_map(Value::from),
        vec(any::<u8>(), 0..8).prop_map(Value::from),
    ]
}

fn key() -> impl Strategy<Value = TableKey> {
    prop_oneof![
        any::<bool>().prop_map(TableKey::from),
        (-1..6_i64).prop_map(TableKey::from),
        any::<i64>().prop_map(TableKey::from),
        any::<f64>().prop_filter_map("NaN is no key", TableKey::float),
        vec(any::<u8>(), 0..3).prop_map(|bytes| TableKey::from(Bytes::from(bytes))),
    ]
}

fn value() -> impl Strategy<Value = Value> {
    scalar().prop_recursive(4, 48, 8, |inner| {
        vec((key(), inner), 0..8)
            .prop_map(|pairs| Value::from(pairs.into_iter().collect::<Table>()))
    })
}

/// Copies a value key by key. A decoded table remembers its bytes, so encoding it again would prove nothing.
fn rebuilt(value: &Value) -> Value {
    let Value::Table(table) = value else { return value.clone() };
    let items = (1..).map(TableKey::Integer).zip(table.array());
    let others = table.non_array_pairs().map(|(key, value)| (key.clone(), value));
    Value::Table(items.chain(others).map(|(key, value)| (key, rebuilt(value))).collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn value_round_trips_unchanged(value in value()) {
        let encoded = Encoded::new(&value).unwrap();
        prop_assert_eq!(&encoded.decode(), &value);
        prop_assert_eq!(&Encoded::new(&rebuilt(&encoded.decode())).unwrap(), &encoded);
        prop_assert_eq!(Encoded::from_bytes(encoded.as_bytes().clone()).unwrap(), encoded);
    }

    #[test]
    fn encodings_are_equal_only_for_equal_values(a in value(), b in value()) {
        let equal_bytes = Encoded::new(&a).unwrap() == Encoded::new(&b).unwrap();
        prop_assert_eq!(equal_bytes, a == b);
    }

    #[test]
    fn table_encoding_is_independent_of_insertion_order(pairs in vec((key(), scalar()), 0..8), seed in any::<u64>()) {
        // The last of several values of one key wins, so keys must be distinct to be reordered.
        let mut distinct: Vec<(TableKey, Value)> = Vec::new();
        for (key, value) in pairs {
            if distinct.iter().all(|(other, _)| *other != key) {
                distinct.push((key, value));
            }
        }
        let forward: Table = distinct.iter().cloned().collect();
        distinct.sort_by_key(|(key, _)| {
            let text = format!("{key:?}");
            text.bytes().fold(seed, |hash, byte| hash.rotate_left(7) ^ u64::from(byte))
        });
        let shuffled: Table = distinct.into_iter().collect();
        prop_assert_eq!(Encoded::new(&forward.into()).unwrap(), Encoded::new(&shuffled.into()).unwrap());
    }

    #[test]
    fn decoder_accepts_only_canonical_encodings(bytes in vec(prop_oneof![0..7_u8, any::<u8>()], 0..40)) {
        if let Ok(encoded) = Encoded::from_bytes(bytes.clone().into()) {
            let again = Encoded::new(&rebuilt(&encoded.decode())).unwrap();
            prop_assert_eq!(again.as_bytes(), &bytes);
        }
    }

    #[test]
    fn damaged_encoding_is_rejected_or_decodes_to_another_value(value in value(), at in any::<prop::sample::Index>(), bit in 0..8_u32) {
        let encoded = Encoded::new(&value).unwrap();
        let mut bytes = encoded.as_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        if let Ok(other) = Encoded::from_bytes(bytes.into()) {
            prop_assert_ne!(other.decode(), value);
        }
    }
}
