//! The requests and answers of an `exec:` driver, as JSON.

use serde_json::{Value as Json, json};

use super::version_names::VersionNames;
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::entry::{Condition, Entry, Key, Operation, OperationResult, PutOptions};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, condition_failed, entry_answer, new_entry, operations_of, page_answer,
    unsupported, value_number, version_number, write_answer,
};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::values::{LARGE, parse_value, value_text};

pub struct Codec<'a> {
    pub versions: &'a VersionNames,
    pub store: &'a Capabilities,
}

impl Codec<'_> {
    pub fn request_json(&self, request: &Request) -> Result<Json> {
        Ok(match request {
            Request::Get(key) => json!({ "op": "get", "key": key.as_str() }),
            Request::Put(_) | Request::Delete(_) => self.operation_json(&operations_of(request)[0]),
            Request::List(query) => json!({
                "op": "list",
                "prefix": String::from_utf8_lossy(&query.prefix),
                "after": String::from_utf8_lossy(&query.after),
                "limit": query.items_max(),
            }),
            Request::Transact(operations) => {
                json!({ "op": "transact", "ops": operations.iter().map(|item| self.operation_json(item)).collect::<Json>() })
            }
            Request::Entry(_) | Request::Has(_) => return Err(unsupported(request)),
        })
    }

    fn operation_json(&self, operation: &Operation) -> Json {
        let key = operation.key().as_str();
        let mut json = match operation {
            Operation::Put { value, .. } if value_number(value) >= LARGE => {
                json!({ "op": "put", "key": key, "value": value_text(value) })
            }
            Operation::Put { value, .. } => {
                json!({ "op": "put", "key": key, "value": value_number(value) })
            }
            Operation::Delete { .. } => json!({ "op": "delete", "key": key }),
            Operation::Check { .. } => json!({ "op": "check", "key": key }),
        };
        if let Operation::Put { options: PutOptions { ttl: Some(ttl), .. }, .. } = operation {
            json["ttl_ms"] = ttl.as_ms().into();
        }
        match operation.condition() {
            Condition::None => {}
            Condition::Absent => json["if_absent"] = true.into(),
            Condition::Version(version) => {
                let name = self.versions.name_of(operation.key(), version);
                json["if_version"] =
                    name.map_or_else(|| version_number(version).into(), Json::from);
            }
        }
        json
    }

    /// Converts the driver's answer. Returns None if a field is missing or has the wrong type.
    pub fn parse_answer(&self, request: &Request, answer: &Json) -> Option<Result<ReturnValue>> {
        if let Request::Get(key) = request {
            if answer.get("value")?.is_null() {
                return Some(Err(Error::absent(key.as_str())));
            }
            let value = self.value_in(answer)?;
            return Some(Ok(entry_answer(self.parse_entry(key.clone(), value, answer)?)));
        }
        if let Request::List(_) = request {
            let items =
                answer["items"].as_array()?.iter().map(|item| self.parse_listed_entry(item));
            // In many languages, `items and …` gives such a value for false.
            let is_false = [Json::Null, json!(0), json!(""), json!([])].contains(&answer["more"]);
            let has_more = !is_false && (answer["more"] == 1 || answer["more"].as_bool()?);
            return Some(Ok(page_answer(items.collect::<Option<_>>()?, has_more)));
        }

        // An unconditional delete is not `ok` if the key was absent, but it has not failed.
        let cannot_fail = matches!(request, Request::Delete(delete) if delete.if_version.is_none());
        if cannot_fail && !self.store.reports_deletes {
            return Some(Ok(ReturnValue::Present(true)));
        }
        if !answer["ok"].as_bool()? && !cannot_fail {
            return Some(Err(condition_failed(request)));
        }
        let parse_result = |(index, operation): (usize, &Operation)| match request {
            Request::Transact(_) => {
                self.parse_operation_result(operation, &answer["results"][index])
            }
            _ => self.parse_operation_result(operation, answer),
        };
        let results: Option<_> =
            operations_of(request).iter().enumerate().map(parse_result).collect();
        Some(Ok(write_answer(request, results?)))
    }

    fn parse_operation_result(
        &self,
        operation: &Operation,
        answer: &Json,
    ) -> Option<OperationResult> {
        Some(match operation {
            Operation::Put { key, value, .. } => {
                OperationResult::Put(self.parse_entry(key.clone(), value_number(value), answer)?)
            }
            Operation::Delete { .. } => OperationResult::Deleted(answer["ok"].as_bool()?),
            Operation::Check { .. } => OperationResult::Checked,
        })
    }

    fn parse_listed_entry(&self, item: &Json) -> Option<Entry> {
        self.parse_entry(Key::new(item["key"].as_str()?).ok()?, self.value_in(item)?, item)
    }

    fn value_in(&self, answer: &Json) -> Option<i64> {
        match &answer["value"] {
            Json::String(text) if self.store.has_large_values => Some(parse_value(text.as_bytes())),
            value => value.as_i64(),
        }
    }

    /// Returns an entry with the version in an answer. Without one, the value serves as the version.
    fn parse_entry(&self, key: Key, value: i64, answer: &Json) -> Option<Entry> {
        let version = match answer.get("version") {
            // Only numbers can grow.
            None | Some(Json::String(_)) if self.store.promises.has(Promise::Fencing) => {
                return None;
            }
            None => value,
            Some(Json::String(name)) => {
                self.versions.remember(&key, value, name);
                value
            }
            Some(number) => number.as_i64()?,
        };
        Some(new_entry(key, value, version))
    }
}
