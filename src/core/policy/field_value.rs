//! Compares the value of a condition's field with the value in the policy.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::core::types::value::{Table, Value};

/// The smallest float above all `i64` numbers.
const TWO_TO_63: f64 = 9_223_372_036_854_775_808.0;

/// The value of a field. It borrows from the call or the actor.
#[derive(Clone, Copy, Debug)]
pub(super) enum FieldValue<'a> {
    Boolean(bool),
    Integer(i64),
    Float(f64),
    Bytes(&'a [u8]),
    Table(&'a Table),
}

impl<'a> From<&'a Value> for FieldValue<'a> {
    fn from(value: &'a Value) -> Self {
        match value {
            Value::Boolean(boolean) => Self::Boolean(*boolean),
            Value::Integer(integer) => Self::Integer(*integer),
            Value::Float(float) => Self::Float(*float),
            Value::String(bytes) | Value::Bytes(bytes) => Self::Bytes(bytes),
            Value::Table(table) => Self::Table(table),
        }
    }
}

impl FieldValue<'_> {
    /// Returns true if both values are the same boolean, number or string. A table equals no value.
    pub(super) fn equals(self, other: &Value) -> bool {
        match (self, other) {
            (Self::Boolean(a), Value::Boolean(b)) => a == *b,
            _ => self.order(other) == Some(Ordering::Equal),
        }
    }

    /// Returns the order of two numbers, or of two strings by their bytes. Returns None for all
    /// other types.
    pub(super) fn order(self, other: &Value) -> Option<Ordering> {
        match (self, FieldValue::from(other)) {
            (Self::Bytes(a), FieldValue::Bytes(b)) => Some(a.cmp(b)),
            (Self::Integer(a), FieldValue::Integer(b)) => Some(a.cmp(&b)),
            (Self::Float(a), FieldValue::Float(b)) => a.partial_cmp(&b),
            (Self::Integer(a), FieldValue::Float(b)) => order_exactly(a, b),
            (Self::Float(a), FieldValue::Integer(b)) => order_exactly(b, a).map(Ordering::reverse),
            _ => None,
        }
    }

    /// Returns true if the field is a string that contains the other string, or a list that
    /// contains the item.
    pub(super) fn contains(self, part: &Value) -> bool {
        match (self, part) {
            (Self::Table(table), part) => {
                table.array().iter().any(|item| FieldValue::from(item).equals(part))
            }
            (Self::Bytes(bytes), Value::String(part) | Value::Bytes(part)) => {
                part.is_empty() || bytes.windows(part.len()).any(|window| window == part)
            }
            _ => false,
        }
    }

    /// Returns the text of a string, with U+FFFD for bytes that are not UTF-8. Returns None for
    /// other types.
    pub(super) fn text(&self) -> Option<Cow<'_, str>> {
        match self {
            Self::Bytes(bytes) => Some(String::from_utf8_lossy(bytes)),
            _ => None,
        }
    }
}

/// Returns the order of an integer and a float by their exact values, or None if the float is NaN.
fn order_exactly(integer: i64, float: f64) -> Option<Ordering> {
    if float.is_nan() {
        return None;
    }

    // The float is greater or less than all integers.
    if float >= TWO_TO_63 {
        return Some(Ordering::Less);
    }
    if float < -TWO_TO_63 {
        return Some(Ordering::Greater);
    }

    // Convert the float to an integer. The other direction would round large integers.
    let floor = float.floor();
    #[expect(clippy::cast_possible_truncation, reason = "the number is whole and fits")]
    let order = integer.cmp(&(floor as i64));
    let has_fraction = float > floor;
    if order == Ordering::Equal && has_fraction {
        return Some(Ordering::Less);
    }
    Some(order)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_and_floats_compare_by_their_exact_values() {
        use Ordering::{Equal, Greater, Less};
        for (integer, float, order) in [
            (1, 1.0, Some(Equal)),
            (1, 1.5, Some(Less)),
            (2, 1.5, Some(Greater)),
            (-1, -1.5, Some(Greater)),
            (-2, -1.5, Some(Less)),
            (0, -0.0, Some(Equal)),
            (i64::MAX, 9_223_372_036_854_775_807.0, Some(Less)),
            (i64::MIN, -9_223_372_036_854_775_808.0, Some(Equal)),
            (9_007_199_254_740_993, 9_007_199_254_740_992.0, Some(Greater)),
            (0, f64::INFINITY, Some(Less)),
            (0, f64::NEG_INFINITY, Some(Greater)),
            (0, f64::NAN, None),
        ] {
            let (a, b) = (Value::from(integer), Value::from(float));
            assert_eq!(FieldValue::from(&a).order(&b), order, "{integer} {float}");
            assert_eq!(
                FieldValue::from(&b).order(&a),
                order.map(Ordering::reverse),
                "{float} {integer}"
            );
        }
    }
}
