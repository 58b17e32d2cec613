//! JSON on its way to or from JavaScript. Its bytes travel beside it, as *attachments*.

use std::cell::RefCell;

use bytes::Bytes;
use napi::Either;
use napi::bindgen_prelude::Buffer;
use napi_derive::napi;
use plimsoll::error::{Error, Result};
use plimsoll::json::payload;
use plimsoll::value::Value;

/// JSON text with attachments.
#[napi(object)]
pub struct Attached {
    pub json: String,
    pub attachments: Vec<Buffer>,
}

/// JSON text, which is a plain string if it has no attachments.
pub type Payload = Either<String, Attached>;

/// A payload that no longer refers to memory of JavaScript, so that another thread may read it.
pub struct Received(String, Vec<Bytes>);

impl Received {
    pub fn new(payload: Payload) -> Self {
        match payload {
            Either::A(json) => Self(json, Vec::new()),
            Either::B(Attached { json, attachments }) => {
                Self(json, attachments.iter().map(|it| Bytes::copy_from_slice(it)).collect())
            }
        }
    }

    pub fn decode(&self) -> Result<Value> {
        // For the engine, a bad payload is damaged data. Here it is a value over a limit.
        payload::decode_attached(&self.0, &self.1).map_err(|error| {
            let details = error.details().iter();
            details.fold(Error::invalid(error.message()), |invalid, (name, detail)| {
                invalid.with_detail(name, detail.clone())
            })
        })
    }
}

/// The attachments of all values in one answer.
#[derive(Default)]
pub struct Attachments(RefCell<Vec<Bytes>>);

impl Attachments {
    /// Returns the JSON that `write` makes, with the bytes of the values that it has encoded.
    pub fn collect<T: ToString>(write: impl FnOnce(&Self) -> Result<T>) -> Result<Payload> {
        let collected = Self::default();
        let json = write(&collected)?.to_string();
        let attachments = Vec::from_iter(collected.0.take().iter().map(|it| it.to_vec().into()));
        Ok(if attachments.is_empty() {
            Either::A(json)
        } else {
            Either::B(Attached { json, attachments })
        })
    }

    pub fn encode(&self, value: &Value) -> Result<String> {
        payload::encode_attaching(value, &self.0)
    }
}
