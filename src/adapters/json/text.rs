//! Functions that check JSON text or remove white space, without changing its numbers, strings or order.

use std::fmt;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::core::types::error::{Error, Result};
use crate::core::types::limits::JSON_DEPTH_MAX;

/// Removes the white space between the tokens of a JSON text. The tokens do not change: numbers keep all digits,
/// strings their escapes, and objects their null members and the order of their members.
///
/// # Errors
/// `INVALID` if the text is not JSON.
pub fn compact(text: &[u8]) -> Result<String> {
    let text = str::from_utf8(text).map_err(no_json)?;
    serde_json::from_str::<IgnoredAny>(text).map_err(no_json)?;
    Ok(Tokens(text).collect())
}

/// Returns the error for a text that is not JSON.
pub(super) fn no_json(problem: impl fmt::Display) -> Error {
    Error::invalid(format!("this is not valid JSON: {problem}"))
}

/// Validates a JSON text and returns it as a `str`. The size of numbers is not checked.
///
/// # Errors
/// `INVALID` if the text is not JSON, has an invalid `\u` escape, or is nested deeper than [`JSON_DEPTH_MAX`].
pub fn check(text: &[u8]) -> Result<&str> {
    if let Err(error) = serde_json::from_slice::<IgnoredAny>(text) {
        let precise_error = serde_json::from_slice::<Discarded>(text).err();
        return Err(no_json(precise_error.unwrap_or(error)));
    }
    let text = str::from_utf8(text).map_err(no_json)?;
    let mut depth = 0;
    for token in Tokens(text) {
        match token.as_bytes()[0] {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            // The syntax check above does not decode `\u` escapes, so reject unpaired surrogates here.
            b'"' if token.contains("\\u") => {
                serde_json::from_str::<Discarded>(token).map_err(no_json)?;
            }
            _ => {}
        }
        if depth > JSON_DEPTH_MAX {
            return Err(no_json(format_args!("nested deeper than {JSON_DEPTH_MAX} levels")));
        }
    }
    Ok(text)
}

/// A JSON value that is decoded, but not kept. Its errors are more precise than those of [`IgnoredAny`].
struct Discarded;

impl<'de> Deserialize<'de> for Discarded {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for Discarded {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(Self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(Self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(Self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(Self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(Self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(Self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self, A::Error> {
        while array.next_element::<Self>()?.is_some() {}
        Ok(Self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self, A::Error> {
        while object.next_entry::<Self, Self>()?.is_some() {}
        Ok(Self)
    }
}

/// Checks that a [`Value`](crate::value::Value) can hold every number of a JSON text exactly.
///
/// Integers must fit into 64 bits. Other numbers become floats. A float has up to 17 significant digits; a number with
/// more digits must be exactly equal to a float.
///
/// # Errors
/// `INVALID`, with the first number that would be rounded.
pub fn check_numbers(text: &str) -> Result<()> {
    match numbers(text).find(|number| !is_stored_exactly(number)) {
        None => Ok(()),
        Some(number) => Err(Error::invalid(format!(
            "the number {number:.FLOAT_DIGITS_MAX$} would be rounded; write it as a string, in quotes"
        ))),
    }
}

/// Checks that every number of a valid JSON text is the same after a store has read and written it.
///
/// This is stricter than [`check_numbers`]. The text belongs to another program, which may read its
/// numbers as decimals, so even the last of 17 digits must stay. `1.50` may become `1.5`.
///
/// # Errors
/// `INVALID`, with the first number that would change.
#[cfg(feature = "sql")]
pub(crate) fn check_rewrite(text: &str) -> Result<()> {
    for number in numbers(text).filter(|number| number.parse::<i64>().is_err()) {
        let float: f64 = number.parse().expect("every JSON number parses as a float");
        let written = serde_json::Value::from(float).to_string();
        // A float between two shortest forms has one of them in a text column, and the other in `jsonb`.
        let has_same_digits = significant_digits(&written) == significant_digits(number)
            || float_round_trips(number, float);
        // An integer beyond 64 bits would become a float, even if it kept its digits.
        let is_integer = !number.contains(['.', 'e', 'E']);
        if is_integer || !has_same_digits {
            let message = format!(
                "the update would change the number {number:.FLOAT_DIGITS_MAX$} to {written}; \
                 store that number as a string, or replace the whole value with set"
            );
            return Err(Error::invalid(message).with_detail("reason", "rounded"));
        }
    }
    Ok(())
}

/// Returns the numbers of a valid JSON text.
fn numbers(text: &str) -> impl Iterator<Item = &str> {
    Tokens(text).filter(|token| token.starts_with(|c: char| c == '-' || c.is_ascii_digit()))
}

/// Returns true if converting a valid JSON text to a [`Value`](crate::value::Value) loses nothing. The conversion
/// loses nulls, the difference between `[]` and `{}`, and the excess digits of long numbers.
pub fn parses_losslessly(text: &str) -> bool {
    let mut previous_token = "";
    for token in Tokens(text) {
        let is_empty_array = previous_token == "[" && token == "]";
        if token == "null" || is_empty_array {
            return false;
        }
        previous_token = token;
    }
    check_numbers(text).is_ok()
}

/// Returns true if a JSON number fits into a 64-bit integer or float without losing digits.
fn is_stored_exactly(number: &str) -> bool {
    if number.parse::<i64>().is_ok() {
        return true;
    }
    let Ok(float) = number.parse::<f64>() else { return false };
    let digits = significant_digits(number);
    match digits.len() {
        // The number is 0.
        0 => true,
        // Programs print floats with 16 or 17 digits, and differ in the last digit. Accept any such
        // number, unless the float is too small or too large to have that many digits.
        16..=17 if float.is_normal() => true,
        count if count > FLOAT_DIGITS_MAX => false,
        // Printing the float with the same number of digits must give the same digits.
        count => {
            let decimals = count - 1;
            significant_digits(&format!("{float:.decimals$e}")) == digits
        }
    }
}

/// Returns true if printing `float` gives the same significant digits as the text `number`.
#[cfg(any(feature = "lua-api", feature = "sql", test))]
pub(crate) fn float_round_trips(number: &str, float: f64) -> bool {
    significant_digits(&format!("{float:e}")) == significant_digits(number)
}

/// Returns the digits of a number without its exponent, and without zeros at both ends.
fn significant_digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.trim_matches(['-', '0', '.']).replace('.', "")
}

/// Iterator over the tokens of a valid JSON text.
pub(crate) struct Tokens<'a>(pub(crate) &'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = self.0.trim_start();
        let length = match text.as_bytes().first()? {
            b'"' => quoted_string_length(text.as_bytes()),
            b'{' | b'}' | b'[' | b']' | b':' | b',' => 1,
            _ => text.find([',', ']', '}', ' ', '\t', '\r', '\n']).unwrap_or(text.len()),
        };
        let (token, rest) = text.split_at(length);
        self.0 = rest;
        Some(token)
    }
}

/// Returns the length in bytes of the string at the start of the text, including its quotes.
fn quoted_string_length(text: &[u8]) -> usize {
    let mut position = 1;
    while let Some(byte) = text.get(position) {
        match byte {
            b'"' => return position + 1,
            b'\\' => position += 2,
            _ => position += 1,
        }
    }
    text.len()
}

/// Number of significant digits in the longest exact decimal expansion of an `f64`.
const FLOAT_DIGITS_MAX: usize = 767;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacting_removes_white_space_and_nothing_else() {
        for (text, compacted) in [
            ("  null\r\n", "null"),
            (
                " { \"a b\" : [ 1.0 , 1e2 ,\t12345678901234567890 ] } ",
                r#"{"a b":[1.0,1e2,12345678901234567890]}"#,
            ),
            (
                r#"{"z":null, "a":"\u00e9 \" \\", "a":{}}"#,
                r#"{"z":null,"a":"\u00e9 \" \\","a":{}}"#,
            ),
        ] {
            assert_eq!(compact(text.as_bytes()), Ok(compacted.to_owned()));
        }
        for bad in [&b""[..], b"{", b"1 2", b"'a'", b"\"\xff\""] {
            assert!(compact(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn number_check_rejects_only_numbers_that_lose_digits() {
        for exact in [
            // Zero, and the smallest 64-bit integer.
            "0",
            "-0.0",
            "0e5",
            "-9223372036854775808",
            // The nearest float prints with the same digits.
            "1.50",
            "0.1",
            "9223372036854775808",
            "1e300",
            "100000000000000000000",
            "0.1000000000000000055511151231257827",
            // Floats as other programs print them, with 17 digits.
            "0.10000000000000001",
            "2.2250738585072014e-308",
            // Subnormal floats.
            "1.216780750623423e-308",
            "4.9406564584124654e-324",
            // A string is not a number.
            "\"12345678901234567890\"",
        ] {
            assert_eq!(check_numbers(exact), Ok(()), "{exact}");
        }
        for rounded in [
            // The nearest float has other digits.
            "12345678901234567890",
            "[1,{\"a\":-9223372036854775809}]",
            "3.14159265358979323846",
            // Overflow and underflow.
            "1e999",
            "1e-400",
            "1.2345678901234567e-320",
        ] {
            assert!(check_numbers(rounded).is_err(), "{rounded}");
        }
    }

    #[test]
    fn text_is_checked_without_reading_its_numbers() {
        let deep = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        for good in [r#"{"a":[1e400,null]}"#, r#""\ud83d\ude00""#, &deep(JSON_DEPTH_MAX)] {
            assert_eq!(check(good.as_bytes()), Ok(good));
        }
        for bad in ["", "[1,]", r#""\ud800""#, &deep(JSON_DEPTH_MAX + 1), "\"\u{1}\"", "1 2"] {
            assert!(check(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(check(b"\"\xff\"").is_err());
    }

    #[test]
    fn parsing_loses_nulls_empty_arrays_and_long_numbers() {
        for lossless in ["{}", "[[1,2],\"null\"]", "{\"a\":[{}]}", "1.50"] {
            assert!(parses_losslessly(lossless), "{lossless}");
        }
        for lossy in ["null", "[]", "{\"a\":[ ]}", "[1,null]", "12345678901234567890"] {
            assert!(!parses_losslessly(lossy), "{lossy}");
        }
    }

    #[test]
    fn float_does_not_round_trip_after_overflow_or_underflow() {
        for in_range in ["1.50", "-0", "1e5"] {
            assert!(float_round_trips(in_range, in_range.parse().unwrap()), "{in_range}");
        }
        for out_of_range in ["1e400", "1e-400"] {
            assert!(
                !float_round_trips(out_of_range, out_of_range.parse().unwrap()),
                "{out_of_range}"
            );
        }
    }
}
