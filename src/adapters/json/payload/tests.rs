//! Tests of payloads: fixed formats, plain JSON of other programs, round trips.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::core::types::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::core::types::value::{Encoded, Table, TableKey};

fn json(value: &Value) -> String {
    String::from_utf8(encode(value).expect("within the limits")).expect("JSON is UTF-8")
}

fn read(payload: &str) -> Value {
    decode(payload.as_bytes()).unwrap_or_else(|error| panic!("{payload}: {error}"))
}

fn with_null(key: TableKey, value: Value) -> Value {
    let mut table = value.as_table().unwrap().clone();
    table.insert_null(key);
    table.into()
}

fn table(pairs: impl IntoIterator<Item = (TableKey, Value)>) -> Value {
    Value::Table(pairs.into_iter().collect())
}

#[test]
fn payload_format_does_not_change() {
    // Other programs read this format. `$plimsoll` tags a value that plain JSON can't represent.
    let key = TableKey::from;
    for (value, payload) in [
        (Value::from(true), "true"),
        (Value::from(i64::MIN), "-9223372036854775808"),
        (Value::from(i64::MAX), "9223372036854775807"),
        (Value::from(1.0), "1.0"),
        (Value::from(-0.0), "-0.0"),
        (Value::from(0.1), "0.1"),
        (Value::from(1e300), "1e+300"),
        (Value::from(5e-324), "5e-324"),
        (Value::from("é\n\0\"\u{1f600}"), "\"é\\n\\u0000\\\"\u{1f600}\""),
        (Value::table(), "{}"),
        (table([(1.into(), "a".into()), (2.into(), Value::table())]), r#"["a",{}]"#),
        (table([(key("b"), 1.into()), (key("a"), 1.5.into())]), r#"{"a":1.5,"b":1}"#),
        (Value::from(f64::NAN), r#"{"$plimsoll":"float","value":"nan"}"#),
        (Value::from(f64::NEG_INFINITY), r#"{"$plimsoll":"float","value":"-inf"}"#),
        (Value::from(vec![0xff, 0]), r#"{"$plimsoll":"bytes","hex":"ff00"}"#),
        // Mixed keys get a type prefix: integer, float, boolean, string, or hexadecimal (x).
        (
            table([
                (1.into(), "a".into()),
                (5.into(), "b".into()),
                (TableKey::Float(0.5), 1.into()),
                (TableKey::Float(f64::INFINITY), 2.into()),
                (true.into(), 3.into()),
                (key("i:1"), 4.into()),
                (TableKey::String(Bytes::from_static(b"\xff")), 5.into()),
            ]),
            concat!(
                r#"{"$plimsoll":"table","i:1":"a","b:true":3,"i:5":"b","#,
                r#""f:0.5":1,"f:inf":2,"s:i:1":4,"x:ff":5}"#
            ),
        ),
        (
            table([(key(TYPE_TAG), "float".into()), (key("value"), "nan".into())]),
            r#"{"$plimsoll":"table","s:$plimsoll":"float","s:value":"nan"}"#,
        ),
    ] {
        assert_eq!(json(&value), payload);
        assert_eq!(read(payload), value);
    }
}

#[test]
fn jsonb_payload_format_does_not_change() {
    // `jsonb` has no negative zero, exponents or NUL characters, so these values need another form.
    let key = TableKey::from;
    for (value, payload) in [
        (Value::from(-0.0), r#"{"$plimsoll": "float", "value": "-0"}"#),
        (Value::from(0.0), "0.0"),
        (Value::from(1e16), "10000000000000000.0"),
        (Value::from("a\0"), r#"{"$plimsoll": "bytes", "hex": "6100"}"#),
        (table([(1.into(), 1.into()), (2.into(), 0.5.into())]), "[1, 0.5]"),
        (table([(key("a"), 1.into()), (key("b"), 2.into())]), r#"{"a": 1, "b": 2}"#),
        // The key "a\0" is written in hexadecimal.
        (table([(key("a\0"), 1.into())]), r#"{"$plimsoll": "table", "x:6100": 1}"#),
    ] {
        let json = encode_jsonb(&value).expect("within the limits");
        assert_eq!(std::str::from_utf8(&json), Ok(payload));
        assert_eq!(decode_jsonb(&json), Ok(value));
    }
}

#[test]
fn plain_json_of_other_programs_is_readable() {
    let key = TableKey::from;
    for (payload, value) in [
        (" [ ] ", Table::list().into()),
        ("1.50", 1.5.into()),
        ("1E2", 100.0.into()),
        ("-0", (-0.0).into()),
        ("9223372036854775808", 9_223_372_036_854_775_808.0.into()),
        ("-9223372036854775809", (-9_223_372_036_854_775_808.0).into()),
        ("123456789012345678901234567890", 123_456_789_012_345_678_901_234_567_890.0.into()),
        (r#""\u00e9\ud83d\ude00""#, "é\u{1f600}".into()),
        (r#"{"a":1,"a":2}"#, table([(key("a"), 2.into())])),
        (r#"{"a":1,"a":null}"#, with_null(key("a"), table([]))),
        (r#"{"a":null,"b":1}"#, with_null(key("a"), table([(key("b"), 1.into())]))),
        (r#"{"$plimsoll":null,"b":1}"#, with_null(key(TYPE_TAG), table([(key("b"), 1.into())]))),
        ("[1,null,3]", with_null(2.into(), table([(1.into(), 1.into()), (3.into(), 3.into())]))),
        ("[null]", with_null(1.into(), table([]))),
        (r#"{"1":"a"}"#, table([(key("1"), "a".into())])),
        (r#"{"i:1":2,"i:01":3}"#, table([(key("i:1"), 2.into()), (key("i:01"), 3.into())])),
        // This is a table with an integer key, which plain JSON can't represent.
        (r#"{"i:2":2,"$plimsoll":"table"}"#, table([(2.into(), 2.into())])),
    ] {
        assert_eq!(read(payload), value, "{payload}");
    }
}

#[test]
fn invalid_payload_is_an_internal_error() {
    let too_deep = "[".repeat(VALUE_DEPTH_MAX + 1) + &"]".repeat(VALUE_DEPTH_MAX + 1);
    let far_too_deep = "[".repeat(100_000);
    // Each `0e0` becomes a float, which takes nine bytes.
    let too_large = format!("[{}0]", "0e0,".repeat(VALUE_BYTES_MAX / 9 + 1));
    let far_too_large = " ".repeat(PAYLOAD_BYTES_MAX + 1);
    for (payload, message) in [
        ("", "EOF"),
        ("hello", "expected value"),
        ("{\"a\":1", "EOF"),
        ("1 2", "trailing"),
        ("null", "null"),
        ("NaN", "expected value"),
        ("1e999", "out of range"),
        (r#""\ud800""#, "hex escape"),
        (r#"{"$plimsoll":"set"}"#, "reserved"),
        (r#"{"$plimsoll":1}"#, "reserved"),
        (r#"{"$plimsoll":"float","value":"1"}"#, "reserved"),
        (r#"{"$plimsoll":"bytes","hex":"f"}"#, "reserved"),
        (r#"{"$plimsoll":"bytes","hex":"zz"}"#, "reserved"),
        (r#"{"$plimsoll":"bytes","hex":"","more":1}"#, "reserved"),
        (r#"{"$plimsoll":"bytes","hex":"","i:1":1}"#, "reserved"),
        (r#"{"$plimsoll":"table","a":1}"#, "reserved"),
        (r#"{"$plimsoll":"table","f:nan":1}"#, "reserved"),
        (&too_deep, "deeper than 64"),
        (&far_too_deep, "deeper than 64"),
        (&too_large, "too large"),
        (&far_too_large, "the limit is"),
    ] {
        let error = decode(payload.as_bytes()).expect_err(message);
        assert_eq!(error.kind(), crate::core::types::error::ErrorKind::Internal);
        assert!(error.message().contains(message), "{error}");
    }
    assert!(decode(b"\"\xff\"").is_err());
}

#[test]
fn the_longest_payloads_are_within_their_limit() {
    // The key 0 makes the table tagged, so that each item has a name. Besides its items, it takes 8 bytes.
    let tagged_list = |item: Value, item_bytes: usize| {
        let count = ((VALUE_BYTES_MAX - 8) / item_bytes) as i64;
        let items = (1..=count).map(|position| (position.into(), item.clone()));
        table(items.chain([(0.into(), true.into())]))
    };
    let text = encode(&tagged_list(false.into(), 1)).unwrap();
    assert_eq!(text.len() / VALUE_BYTES_MAX, 16);
    let jsonb = encode_jsonb(&tagged_list((-f64::MIN_POSITIVE).into(), 9)).unwrap();
    assert_eq!(jsonb.len() / VALUE_BYTES_MAX, 37);
    assert!(jsonb.len() <= PAYLOAD_BYTES_MAX);
}

#[test]
fn parser_stops_soon_after_the_limit() {
    let names: String = (0..400_000).map(|number| format!(r#""{number}":1,"#)).collect();
    let nested = format!(r#"[{}{{"a":"#, "1,".repeat(20_000)).repeat(30);
    // Each text breaks off after the limit, so a parser that went on would report the syntax.
    for (kind, unfinished) in [
        ("records", format!("[{}", r#"{"id":1},"#.repeat(130_000))),
        ("names", format!("{{{names}")),
        ("nested", nested),
        ("items", format!(r#"{{"$plimsoll":"table",{}"#, r#""i:1":0.5,"#.repeat(120_000))),
        ("nulls", format!("[{}", "null,".repeat(300_000))),
        ("null members", format!("{{{}", r#""a":null,"#.repeat(600_000))),
        ("string", format!(r#"["{}","#, "x".repeat(2 * VALUE_BYTES_MAX))),
        ("name", format!(r#"{{"{}":"#, "x".repeat(3 * VALUE_BYTES_MAX))),
    ] {
        let error = decode_attached(&unfinished, &[]).expect_err(kind);
        assert!(error.message().starts_with("the value is too large"), "{kind}: {error}");
        assert_eq!(error.detail("limit"), Some(&VALUE_BYTES_MAX.into()), "{kind}");
    }
}

#[test]
fn row_may_have_a_shape_beyond_the_limit() {
    let row = format!("[{}1]", "null,".repeat(300_000));
    let value = decode_column(row.as_bytes(), JsonColumn::Text).unwrap();
    assert_eq!(encode(&value).unwrap(), row.as_bytes());
}

#[test]
fn count_admits_every_tagged_form_up_to_the_last_byte() {
    let bytes = |length| Value::from(vec![0xff; length]);
    let floats = (1..50_000).map(|n| (TableKey::Float(-f64::from(n) / 3e300), true.into()));
    let long_key = TableKey::String(vec![0xff; VALUE_BYTES_MAX - 20_000].into());
    let nan = Value::from(f64::NAN);
    let deep = (1..VALUE_DEPTH_MAX).fold(nan, |inner, _| table([(false.into(), inner)]));
    let from_zero = table((0..50_000).map(|position| (position.into(), true.into())));
    for rest in [bytes(0), from_zero, table(floats), table([(long_key, true.into())]), deep] {
        // The filler comes first, so that `rest` is parsed at the limit.
        let with_filler = |length| table([(1.into(), bytes(length)), (2.into(), rest.clone())]);
        let room = VALUE_BYTES_MAX - Encoded::new(&with_filler(16_384)).unwrap().len();
        let largest = with_filler(16_384 + room);
        assert_eq!(Encoded::new(&largest).unwrap().len(), VALUE_BYTES_MAX);

        let payload = json(&largest);
        assert_eq!(decode_attached(&payload, &[]).unwrap(), largest);
        let one_byte_more = payload.replacen(r#""hex":""#, r#""hex":"ff"#, 1);
        assert!(decode(one_byte_more.as_bytes()).unwrap_err().message().contains("too large"));
    }
}

#[test]
fn the_deepest_value_round_trips_in_every_form() {
    for key in [TableKey::from("a"), 1.into(), 7.into()] {
        let leaf = table([(key.clone(), vec![0xff].into())]);
        let value = (1..VALUE_DEPTH_MAX).fold(leaf, |inner, _| table([(key.clone(), inner)]));
        assert_eq!(read(&json(&value)), value);
        assert!(encode(&table([(key, value)])).is_err());
    }
}

fn any_key() -> impl Strategy<Value = TableKey> {
    // Include strings that could be mistaken for the type tag, or for a typed key such as `i:5`.
    prop_oneof![
        any::<bool>().prop_map(TableKey::Boolean),
        (-2_i64..6).prop_map(TableKey::Integer),
        any::<i64>().prop_map(TableKey::Integer),
        any::<f64>().prop_filter_map("NaN is no key", TableKey::float),
        "[a-z$:]{0,4}|\\$plimsoll|[ifbsx]:[0-9a-f]{1,2}".prop_map(TableKey::from),
        prop::collection::vec(any::<u8>(), 0..4).prop_map(|bytes| TableKey::String(bytes.into())),
    ]
}

fn any_value() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(|bits| Value::from(f64::from_bits(bits))),
        (-9_i32..9).prop_map(|i| Value::from(f64::from(i) / 2.0)),
        ".{0,8}".prop_map(Value::from),
        prop::collection::vec(any::<u8>(), 0..8).prop_map(Value::from),
        // Strings that also occur in tagged objects, such as `{"$plimsoll":"float","value":"nan"}`.
        prop::sample::select(vec!["nan", "table", "bytes", "ff"]).prop_map(Value::from),
    ];
    scalar.prop_recursive(5, 64, 8, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(|values| {
                let pairs = (1_i64..).zip(values);
                Value::Table(pairs.collect())
            }),
            prop::collection::vec((any_key(), inner), 0..6)
                .prop_map(|pairs| Value::Table(pairs.into_iter().collect())),
        ]
    })
}

/// Returns any JSON document, also with the tagged forms of bytes and maps.
fn any_document() -> impl Strategy<Value = serde_json::Value> {
    use serde_json::{Value as Json, json};
    let scalar = prop::sample::select(vec![
        Json::Null,
        json!(1),
        json!(1.0),
        json!("text"),
        json!("a\0"),
        json!({ TYPE_TAG: "bytes", "hex": "61" }),
        json!({ TYPE_TAG: "bytes", "hex": "6100" }),
        json!({ TYPE_TAG: "bytes", "hex": "ff" }),
        json!({ TYPE_TAG: null }),
    ]);
    scalar.prop_recursive(4, 32, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Json::Array),
            prop::collection::vec(("[a1\0]{0,2}", inner.clone()), 0..4).prop_map(Json::from_iter),
            (inner.clone(), inner)
                .prop_map(|(a, b)| json!({ TYPE_TAG: "table", "i:1": a, "i:2": b })),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn every_value_round_trips(value in any_value()) {
        for parsed in [decode(&encode(&value).unwrap()), decode_jsonb(&encode_jsonb(&value).unwrap())] {
            let parsed = parsed.unwrap();
            // The parser writes the same bytes as the encoder of trees.
            prop_assert_eq!(Encoded::new(&parsed), Encoded::new(&value));
            prop_assert_eq!(&parsed, &value);
        }
    }

    #[test]
    fn every_document_comes_back_equal(document in any_document()) {
        prop_assume!(!document.is_null());
        let value = decode(document.to_string().as_bytes()).unwrap();
        let stored = Encoded::new(&value).unwrap();
        let stored = Encoded::from_bytes(stored.as_bytes().clone()).unwrap();
        let text = encode(&stored.decode()).unwrap();
        prop_assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), document);

        let jsonb = encode_jsonb(&value).unwrap();
        let from_jsonb = decode_jsonb(&jsonb).unwrap();
        prop_assert_eq!(Encoded::new(&from_jsonb), Ok(stored));
        prop_assert_eq!(from_jsonb, value);
    }

    #[test]
    fn payload_decoder_never_panics(payload in prop::collection::vec(any::<u8>(), 0..64)) {
        let _ = decode(&payload);
    }
}

#[test]
fn hexadecimal_agrees_with_the_standard_library_for_each_byte_and_pair() {
    for byte in 0..=u8::MAX {
        assert_eq!(super::to_hex(&[byte]), format!("{byte:02x}"));
    }
    for high in '\0'..='\u{ff}' {
        for low in '\0'..='\u{ff}' {
            let digits = high.to_digit(16).zip(low.to_digit(16));
            let expected = digits.map(|(high, low)| vec![u8::try_from(high * 16 + low).unwrap()]);
            assert_eq!(super::from_hex(&format!("{high}{low}")), expected);
        }
    }
}
