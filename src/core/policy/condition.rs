//! Conditions of policies. Each compares a field of the call or the actor with a value.

use regex_lite::Regex;

use super::field_value::FieldValue;
use super::{Actor, Decision, Subject};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::POLICY_PATTERN_BYTES_MAX;
use crate::core::types::value::Value;

/// The field that a condition reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// `key`: the key of the call. Calls without a single key do not have this field.
    Key,
    /// `prefix`: the key prefix of a `list` call. For all other calls, the field is absent.
    Prefix,
    /// `actor.id`: the id of the actor. An anonymous actor does not have this field.
    ActorId,
    /// `actor.meta.NAME`: a metadata field of the actor. Further names read nested tables.
    ActorMeta(Vec<String>),
}

impl Field {
    /// Names of all fields as they are written in a configuration file, for error messages.
    pub const FORMS: [&'static str; 4] = ["key", "prefix", "actor.id", "actor.meta.NAME"];

    /// Parses a field name such as `key` or `actor.id`. Returns None if the name is unknown.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "key" => return Some(Self::Key),
            "prefix" => return Some(Self::Prefix),
            "actor.id" => return Some(Self::ActorId),
            _ => {}
        }

        // The metadata of an actor can contain nested tables, such as `actor.meta.address.city`.
        let names = text.strip_prefix("actor.meta.")?;
        let path: Vec<String> = names.split('.').map(str::to_owned).collect();
        if path.iter().any(String::is_empty) {
            return None;
        }
        Some(Self::ActorMeta(path))
    }

    /// Returns the name of the field as it is written in a configuration file, such as `actor.id`.
    #[must_use]
    pub fn to_text(&self) -> String {
        match self {
            Self::Key => "key".to_owned(),
            Self::Prefix => "prefix".to_owned(),
            Self::ActorId => "actor.id".to_owned(),
            Self::ActorMeta(path) => format!("actor.meta.{}", path.join(".")),
        }
    }

    /// Returns true if the value of the field is always a string.
    const fn is_string(&self) -> bool {
        !matches!(self, Self::ActorMeta(_))
    }
}

/// The operator of a condition. `docs/permissions.md` describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "docs/permissions.md describes the operators")]
pub enum Operator {
    Eq,
    Ne,
    Lt,
    Gt,
    Lte,
    Gte,
    In,
    Nin,
    Exists,
    Nexists,
    Contains,
    Ncontains,
    Matches,
    Nmatches,
}

impl Operator {
    /// All operators with their names, in the order of the documentation.
    pub const ALL: [(&'static str, Self); 14] = [
        ("eq", Self::Eq),
        ("ne", Self::Ne),
        ("lt", Self::Lt),
        ("gt", Self::Gt),
        ("lte", Self::Lte),
        ("gte", Self::Gte),
        ("in", Self::In),
        ("nin", Self::Nin),
        ("exists", Self::Exists),
        ("nexists", Self::Nexists),
        ("contains", Self::Contains),
        ("ncontains", Self::Ncontains),
        ("matches", Self::Matches),
        ("nmatches", Self::Nmatches),
    ];

    /// Parses an operator name such as `eq`. Returns None if the name is unknown.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, operator)| *operator)
    }

    /// Returns the name of the operator.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        let named = Self::ALL.iter().find(|(_, known)| *known == self);
        named.map(|(name, _)| *name).expect("all operators are in the list")
    }

    /// Returns true for an operator that is the negation of another one, as `ne` is of `eq`.
    const fn is_negated(self) -> bool {
        matches!(self, Self::Ne | Self::Nin | Self::Nexists | Self::Ncontains | Self::Nmatches)
    }
}

/// The value with which a condition compares its field.
#[derive(Clone, Debug, PartialEq)]
pub enum Operand {
    /// No value, for the operator `exists` and its negation `nexists`.
    None,
    /// One value, for most operators.
    One(Value),
    /// A list of values, for `in` and `nin`.
    Many(Vec<Value>),
}

/// A condition of a policy.
#[derive(Clone, Debug)]
pub struct PolicyCondition {
    field: Field,
    operator: Operator,
    comparison: Comparison,
}

/// A comparison of a field with an operand, before any negation: `eq` and `ne` both use `Equal`.
#[derive(Clone, Debug)]
enum Comparison {
    Exists,
    Equal(Value),
    Less(Value),
    Greater(Value),
    AtMost(Value),
    AtLeast(Value),
    OneOf(Vec<Value>),
    Contains(Value),
    Matches(Regex),
}

impl PolicyCondition {
    /// Creates a condition.
    ///
    /// # Errors
    /// `INVALID` if the operand does not fit the operator or the field. For example, `in` requires
    /// a list, and `matches` requires a valid regular expression.
    pub fn new(field: Field, operator: Operator, operand: Operand) -> Result<Self> {
        check_types(&field, operator, &operand)?;

        // An operator and its negation, such as `eq` and `ne`, share a comparison.
        let comparison = match (operator, operand) {
            (Operator::Exists | Operator::Nexists, Operand::None) => Comparison::Exists,
            (Operator::In | Operator::Nin, Operand::Many(values)) => Comparison::OneOf(values),
            (Operator::Eq | Operator::Ne, Operand::One(value)) => Comparison::Equal(value),
            (Operator::Lt, Operand::One(value)) => Comparison::Less(value),
            (Operator::Gt, Operand::One(value)) => Comparison::Greater(value),
            (Operator::Lte, Operand::One(value)) => Comparison::AtMost(value),
            (Operator::Gte, Operand::One(value)) => Comparison::AtLeast(value),
            (Operator::Contains | Operator::Ncontains, Operand::One(value)) => {
                Comparison::Contains(value)
            }
            (Operator::Matches | Operator::Nmatches, Operand::One(value)) => {
                Comparison::Matches(parse_regex(&value)?)
            }

            // The operand does not fit the operator.
            (Operator::Exists | Operator::Nexists, _) => {
                return Err(Error::invalid("the operator takes no value; remove it"));
            }
            (_, Operand::None) => {
                return Err(Error::invalid("the operator needs a value; add one"));
            }
            (_, Operand::One(_)) => {
                return Err(Error::invalid("the operator takes a list of values; write [a, b]"));
            }
            (_, Operand::Many(_)) => {
                return Err(Error::invalid(
                    "the operator takes one value; write in or nin for more",
                ));
            }
        };
        Ok(Self { field, operator, comparison })
    }

    /// Returns the field that the condition tests, such as the key or the id of the actor.
    #[must_use]
    pub fn field(&self) -> &Field {
        &self.field
    }

    /// Returns the operator.
    #[must_use]
    pub fn operator(&self) -> Operator {
        self.operator
    }

    /// Returns the operand.
    #[must_use]
    pub fn operand(&self) -> Operand {
        match &self.comparison {
            Comparison::Exists => Operand::None,
            Comparison::OneOf(values) => Operand::Many(values.clone()),
            Comparison::Equal(value)
            | Comparison::Less(value)
            | Comparison::Greater(value)
            | Comparison::AtMost(value)
            | Comparison::AtLeast(value)
            | Comparison::Contains(value) => Operand::One(value.clone()),
            Comparison::Matches(pattern) => Operand::One(pattern.as_str().into()),
        }
    }

    /// Returns true if the condition can hold for at least some calls of an actor.
    ///
    /// A condition on a field of the actor holds for all calls of the actor or for none.
    pub(super) fn can_hold_for(&self, actor: &Actor) -> bool {
        match &self.field {
            Field::Key | Field::Prefix => true,
            Field::ActorId if actor.id().is_empty() => self.holds(None),
            Field::ActorId => self.holds(Some(FieldValue::Bytes(actor.id().as_bytes()))),
            Field::ActorMeta(path) => self.holds(actor.meta(path).map(FieldValue::from)),
        }
    }

    /// Decides whether the condition holds for the key or prefix of a call.
    ///
    /// Conditions on the actor count as true, so check [`PolicyCondition::can_hold_for`] first.
    pub(super) fn holds_for(&self, subject: Subject<'_>) -> Decision {
        let value = match (&self.field, subject) {
            // The caller has checked that conditions on the actor hold.
            (Field::ActorId | Field::ActorMeta(_), _) => return Decision::Yes,
            // The key is not known yet. A test for its existence gives the same result for any key.
            (Field::Key, Subject::SomeKey) => match self.comparison {
                Comparison::Exists => Some(FieldValue::Bytes(b"any key")),
                _ => return Decision::DependsOnKey,
            },
            (Field::Key, Subject::Key(key)) => Some(FieldValue::Bytes(key.as_bytes())),
            (Field::Prefix, Subject::Prefix(prefix)) => Some(FieldValue::Bytes(prefix)),
            (Field::Key | Field::Prefix, _) => None,
        };
        if self.holds(value) { Decision::Yes } else { Decision::No }
    }

    /// Returns true if the condition holds for a value of its field. Pass None for an absent field.
    fn holds(&self, value: Option<FieldValue<'_>>) -> bool {
        let is_true = value.is_some_and(|value| self.comparison.is_true(value));
        if self.operator.is_negated() { !is_true } else { is_true }
    }
}

impl Comparison {
    /// Compares a field with the operand. Values without an order, such as a number and a string,
    /// are neither less nor greater.
    fn is_true(&self, field: FieldValue<'_>) -> bool {
        match self {
            Self::Exists => true,
            Self::Equal(value) => field.equals(value),
            Self::Less(value) => field.order(value).is_some_and(|order| order.is_lt()),
            Self::Greater(value) => field.order(value).is_some_and(|order| order.is_gt()),
            Self::AtMost(value) => field.order(value).is_some_and(|order| order.is_le()),
            Self::AtLeast(value) => field.order(value).is_some_and(|order| order.is_ge()),
            Self::OneOf(values) => values.iter().any(|value| field.equals(value)),
            Self::Contains(part) => field.contains(part),
            Self::Matches(pattern) => field.text().is_some_and(|text| pattern.is_match(&text)),
        }
    }
}

/// Rejects an operand with a type that the field never has or the operator cannot compare.
fn check_types(field: &Field, operator: Operator, operand: &Operand) -> Result<()> {
    use Operator::{Gt, Gte, Lt, Lte, Matches, Nmatches};
    let values = match operand {
        Operand::None => &[],
        Operand::One(value) => std::slice::from_ref(value),
        Operand::Many(values) => values.as_slice(),
    };

    for value in values {
        let is_string = value.as_str().is_some();
        let needs_string = field.is_string() || matches!(operator, Matches | Nmatches);
        if needs_string && !is_string {
            return Err(Error::invalid(format!("{value:?} is not a string; put it in quotes")));
        }

        let has_order = is_string || matches!(value, Value::Integer(_) | Value::Float(_));
        if !has_order && matches!(operator, Lt | Gt | Lte | Gte) {
            return Err(Error::invalid(format!(
                "{value:?} has no order; write a number or string"
            )));
        }
    }
    Ok(())
}

/// Parses the regular expression of `matches` or `nmatches`.
fn parse_regex(pattern: &Value) -> Result<Regex> {
    let pattern = pattern.as_str().expect("`check_types` requires a string");
    if pattern.len() > POLICY_PATTERN_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the regular expression has {} bytes, the limit is {POLICY_PATTERN_BYTES_MAX}; \
             shorten it",
            pattern.len()
        ))
        .with_detail("limit", POLICY_PATTERN_BYTES_MAX)
        .with_detail("actual", pattern.len()));
    }
    Regex::new(pattern).map_err(|error| {
        Error::invalid(format!("{pattern:?} is not a regular expression: {error}; correct it"))
    })
}
