//! Generates values: the edges of numbers and strings, tables of any form, and values at each limit.

use bytes::Bytes;
use plimsoll::json::payload;
use plimsoll::limits::{
    KEY_BYTES_MAX, PAGE_BYTES_MAX, SERVER_REQUEST_BYTES_MAX, VALUE_BYTES_MAX, VALUE_DEPTH_MAX,
};
use plimsoll::value::{Encoded, Table, TableKey, Value};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

/// Start of the text that fills a value up to its size. No other string contains it.
const FILLER_START: &str = "filler:";

/// Least length of that text. From here on, its length takes three bytes in the encoding.
const FILLER_BYTES_MIN: usize = 1 << 14;

/// An entry to write.
pub struct Case {
    pub key: String,
    pub value: Value,
    pub json: String,
    /// The limit that the value exceeds, if any.
    pub exceeded_limit: Option<usize>,
}

impl Case {
    fn new(key: String, value: Value) -> Self {
        let json = String::from_utf8(payload::encode(&value).unwrap()).unwrap();
        Self { key, value, json, exceeded_limit: None }
    }

    /// Returns the line that an export has for this entry.
    pub fn line(&self) -> String {
        format!("{{\"key\":\"{}\",\"value\":{}}}\n", self.key, self.json)
    }
}

/// The members of a large table, besides its filler. Each form has another ratio of JSON to size.
#[derive(Clone, Copy, Debug)]
pub enum Form {
    ListWithField,
    ListFromZero,
    SparseList,
    FloatKeys,
    BinaryKeys,
    /// Text keys that look like the names in a tagged table.
    TypedNames,
    BinaryItems,
    TinyFloats,
    SmallTables,
}

pub const FORMS: [Form; 9] = [
    Form::ListWithField,
    Form::ListFromZero,
    Form::SparseList,
    Form::FloatKeys,
    Form::BinaryKeys,
    Form::TypedNames,
    Form::BinaryItems,
    Form::TinyFloats,
    Form::SmallTables,
];

impl Form {
    /// Returns a table with `count` members, and with the filler under a key that sorts before them.
    fn table(self, count: i64, filler: &str) -> Table {
        let mut table = Table::new();
        match self {
            Self::TypedNames => table.insert("a", filler),
            _ => table.push(filler),
        }
        for number in 0..count {
            match self {
                Self::ListWithField => table.push(false),
                Self::ListFromZero => table.push(number % 60),
                Self::SparseList => table.insert(3 + 2 * number, true),
                Self::FloatKeys => {
                    table.insert(TableKey::Float((number + 1) as f64 / -3e300), true)
                }
                Self::BinaryKeys => {
                    let key = [&[0xff], &number.to_be_bytes()[5..]].concat();
                    table.insert(Bytes::from(key), true);
                }
                Self::TypedNames => table.insert(format!("i:{number}"), true),
                Self::BinaryItems => table.push(vec![0xff]),
                Self::TinyFloats => table.push(-f64::MIN_POSITIVE.next_down()),
                Self::SmallTables => table.push(Table::from_iter([(false, false)])),
            }
        }
        match self {
            Self::TypedNames => {}
            Self::ListFromZero => table.insert(0, 0),
            _ => table.insert("n", count),
        }
        table
    }

    /// Returns nearly as many members as fit beside the shortest filler.
    fn count_max(self) -> i64 {
        let member_bytes = match self {
            Self::ListWithField => 1,
            Self::ListFromZero => 2,
            Self::BinaryItems => 3,
            Self::SparseList | Self::SmallTables => 5,
            Self::BinaryKeys => 7,
            Self::TinyFloats => 9,
            Self::FloatKeys | Self::TypedNames => 10,
        };
        (VALUE_BYTES_MAX - FILLER_BYTES_MIN - 64) as i64 / member_bytes
    }
}

/// Source of cases, which depend only on its seed.
pub struct Generator {
    runner: TestRunner,
    /// Whether values get nulls, which a script can't create.
    has_nulls: bool,
}

impl Generator {
    pub fn new(seed: u64, has_nulls: bool) -> Self {
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
        Self { runner: TestRunner::new_with_rng(Config::default(), rng), has_nulls }
    }

    fn draw<S: Strategy>(&mut self, strategy: S) -> S::Value {
        strategy.new_tree(&mut self.runner).unwrap().current()
    }

    /// Returns all edges in one list, some small values, and values at both sides of the depth limit.
    pub fn small_cases(&mut self) -> Vec<Case> {
        let all_edges: Table = (1_i64..).zip(edges()).collect();
        let mut values = self.draw(vec(any_value(), 12));
        values.push(all_edges.into());
        let mut cases = Vec::new();
        for (number, value) in values.into_iter().enumerate() {
            cases.push(Case::new(format!("small{number:02}"), value));
        }

        let mut value = self.draw(any_scalar());
        for _ in 0..VALUE_DEPTH_MAX {
            value = Table::from_iter([(self.draw(any_key()), value)]).into();
        }
        let deepest = Case::new("deepest".into(), value);
        cases.push(Case {
            key: "too-deep".into(),
            value: Table::from_iter([(1, deepest.value.clone())]).into(),
            json: format!("[{}]", deepest.json),
            exceeded_limit: Some(VALUE_DEPTH_MAX),
        });
        cases.push(deepest);
        cases
    }

    /// Returns values at both sides of the size limit. They are mostly filler, and so quick to check.
    pub fn large_cases(&mut self, form: Form) -> Vec<Case> {
        let count = self.draw(2_000..3_000_i64);
        let null_count = if self.has_nulls { self.draw(0..500_usize) } else { 0 };
        let missing = self.draw(select(vec![0, 0, 1, 2]));
        let largest = sized("k".repeat(KEY_BYTES_MAX), form, count, null_count, missing);

        let excess = self.draw(1..4_usize);
        let longer_start = FILLER_START.to_owned() + &"x".repeat(missing + excess);
        let filler = filler_of(&largest.value).replacen(FILLER_START, &longer_start, 1);
        let too_large = Case {
            key: "too-large".into(),
            value: with_nulls(form.table(count, &filler), null_count),
            json: largest.json.replacen(FILLER_START, &longer_start, 1),
            exceeded_limit: Some(VALUE_BYTES_MAX),
        };
        vec![largest, too_large]
    }

    /// Returns entries of which the first four fill a page, give or take a few bytes.
    pub fn page_cases(&mut self) -> Vec<Case> {
        // Each key has two bytes, so a page ends exactly with values that lack two bytes each.
        const { assert!(PAGE_BYTES_MAX == 4 * VALUE_BYTES_MAX) };
        let mut cases = Vec::new();
        for number in 0..4 {
            let missing = self.draw(1..4_usize);
            cases.push(sized(format!("p{number}"), Form::ListWithField, 1, 0, missing));
        }
        cases.push(Case::new("p4".into(), true.into()));
        cases
    }
}

/// Returns a value of the largest size that consists of tiny members, and so has the longest JSON.
pub fn densest_case(form: Form) -> Vec<Case> {
    vec![sized("dense".into(), form, form.count_max(), 0, 0)]
}

/// Returns values whose JSON has the size of the largest request, and one byte more.
pub fn request_cases() -> Vec<Case> {
    let with_filler = |key: &str, length: usize| {
        let value = Form::BinaryItems.table(190_000, &"x".repeat(length));
        Case::new(key.into(), value.into())
    };
    let room = SERVER_REQUEST_BYTES_MAX - with_filler("", 0).json.len();
    vec![with_filler("r0", room), with_filler("r1", room + 1)]
}

/// Returns a case whose value is `missing` bytes below the size limit.
fn sized(key: String, form: Form, count: i64, null_count: usize, missing: usize) -> Case {
    let with_filler = |length: usize| {
        let filler = FILLER_START.to_owned() + &"x".repeat(length - FILLER_START.len());
        with_nulls(form.table(count, &filler), null_count)
    };
    let size_of = |value: &Value| Encoded::new(value).unwrap().len();
    let room = VALUE_BYTES_MAX - size_of(&with_filler(FILLER_BYTES_MIN));
    let value = with_filler(FILLER_BYTES_MIN + room - missing);
    assert_eq!(size_of(&value), VALUE_BYTES_MAX - missing);
    Case::new(key, value)
}

fn with_nulls(mut table: Table, count: usize) -> Value {
    (0..count).for_each(|number| table.insert_null(format!("null{number}")));
    table.into()
}

fn filler_of(value: &Value) -> &str {
    let table = value.as_table().unwrap();
    table.get(1).or_else(|| table.get("a")).and_then(Value::as_str).unwrap()
}

fn edges() -> Vec<Value> {
    let mut edges = vec![true.into(), false.into(), i64::MIN.into(), i64::MAX.into()];
    for integer in [0_i64, 63, 64, 1 << 31, 1 << 53, (1 << 53) + 1] {
        edges.extend([integer.into(), (-integer).into()]);
    }
    // The last of these floats lies exactly between its two shortest decimal forms.
    let powers_of_two = [53, 63, 64, -25].map(|exponent| f64::from(exponent).exp2());
    let others = [0.0, 0.1, 1.0, 1e15, 1e16, 1e21, 1e23, 1e-7, 1e-310, f64::MIN_POSITIVE, f64::MAX];
    for float in others.into_iter().chain(powers_of_two) {
        for neighbour in [float.next_down(), float, float.next_up()] {
            edges.extend([neighbour.into(), (-neighbour).into()]);
        }
    }
    edges.push(f64::NAN.into());
    let texts = ["", "\0", "\r\n\"\\", "\u{feff}\u{2028}\u{10ffff}", "null", "1e999", "$plimsoll"];
    edges.extend(texts.map(Value::from));
    // These bytes are not UTF-8. The last ones are half of a surrogate pair.
    edges.extend([&b"\xff"[..], b"\0\xff", b"\xed\xa0\x80"].map(Value::from));
    edges
}

fn any_scalar() -> impl Strategy<Value = Value> {
    let float_of_bits = |bits| Value::from(f64::from_bits(bits));
    prop_oneof![
        select(edges()),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(float_of_bits),
        // These floats are subnormal.
        (0..1_u64 << 52).prop_map(float_of_bits),
        vec(any::<char>(), 0..6).prop_map(|text| Value::from(String::from_iter(text))),
        vec(any::<u8>(), 0..6).prop_map(Value::from),
    ]
}

fn any_key() -> impl Strategy<Value = TableKey> {
    let of_scalar = |scalar| match scalar {
        Value::Boolean(boolean) => Some(TableKey::Boolean(boolean)),
        Value::Integer(integer) => Some(TableKey::Integer(integer)),
        Value::Float(float) => TableKey::float(float),
        Value::String(bytes) | Value::Bytes(bytes) => Some(TableKey::String(bytes)),
        Value::Table(_) => None,
    };
    let names = vec!["$plimsoll", "hex", "value", "i:1", "i:01", "i:+1", "s:a", "x:ff", "1"];
    prop_oneof![
        any_scalar().prop_filter_map("NaN is no key", of_scalar),
        (-1..6_i64).prop_map(TableKey::Integer),
        select(names).prop_map(TableKey::from),
    ]
}

fn any_value() -> impl Strategy<Value = Value> {
    any_scalar().prop_recursive(3, 24, 6, |inner| {
        let parts = (vec(inner.clone(), 0..4), vec((any_key(), inner), 0..4));
        parts.prop_map(|(items, pairs)| {
            let positions = (1..).map(TableKey::Integer);
            Value::Table(positions.zip(items).chain(pairs).collect())
        })
    })
}
