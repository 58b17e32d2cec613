//! Checks an encoded request against `store.proto` before it is decoded.
//!
//! `prost` skips unknown fields, so a condition of a newer client would be ignored.

use std::collections::HashMap;

use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

use crate::api::server::caller::check_field_size;
use crate::api::server::proto::DESCRIPTORS;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::VALUE_DEPTH_MAX;

/// Maximum nesting of messages: a transaction, its operation, the tables of a value, and a scalar.
const DEPTH_MAX: usize = VALUE_DEPTH_MAX + 3;

/// Messages and methods of the service.
pub(super) struct Schema {
    messages: Vec<DescriptorProto>,
    /// Position of each message in `messages`, by its full name.
    positions: HashMap<String, usize>,
    /// Position of the request message of each method, by the method's path.
    requests: HashMap<String, usize>,
}

impl Schema {
    pub fn new() -> Self {
        let file = FileDescriptorSet::decode(DESCRIPTORS).expect("it is valid").file.remove(0);
        let (package, service) = (file.package(), &file.service[0]);
        let names = file.message_type.iter().map(|it| format!(".{package}.{}", it.name()));
        let positions: HashMap<_, _> = names.zip(0..).collect();
        let requests = service.method.iter().map(|method| {
            let path = format!("/{package}.{}/{}", service.name(), method.name());
            (path, positions[method.input_type()])
        });
        Self { requests: requests.collect(), messages: file.message_type, positions }
    }

    /// Checks the request of a call. An unknown method passes, so that the service rejects it.
    pub fn check_request(&self, path: &str, message: &[u8]) -> Result<()> {
        let Some(&request) = self.requests.get(path) else { return Ok(()) };
        self.check_message(&self.messages[request], message, 1)
    }

    /// Checks a message at nesting level `depth`.
    fn check_message(
        &self,
        message: &DescriptorProto,
        mut bytes: &[u8],
        depth: usize,
    ) -> Result<()> {
        if depth > DEPTH_MAX {
            let message = format!("the value is too deep, the limit is {VALUE_DEPTH_MAX} levels");
            return Err(Error::invalid(message).with_detail("limit", VALUE_DEPTH_MAX));
        }
        let invalid = |problem: String| Error::invalid(format!("{}: {problem}", message.name()));
        while !bytes.is_empty() {
            let Field { number, wire_type, content, .. } = split_field(&mut bytes)
                .ok_or_else(|| invalid("invalid protobuf encoding".into()))?;
            let Some(field) = message.field.iter().find(|it| it.number() as u32 == number) else {
                return Err(invalid(format!("unknown field {number}; the node may be too old")));
            };
            if wire_type != wire_type_of(field.r#type()) {
                return Err(invalid(format!("the field {} has a wrong type", field.name())));
            }
            if field.r#type() == Type::String && str::from_utf8(content).is_err() {
                return Err(invalid(format!("the field {} is not UTF-8", field.name())));
            }
            if field.r#type() == Type::String {
                check_field_size(field.name(), content.len())?;
            }
            if field.r#type() == Type::Message {
                let nested = &self.messages[self.positions[field.type_name()]];
                self.check_message(nested, content, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// One occurrence of a field in an encoded message.
pub(super) struct Field<'a> {
    pub number: u32,
    wire_type: WireType,
    /// The bytes after the number, and after the length if the field has one.
    pub content: &'a [u8],
    /// All bytes of the field.
    pub whole: &'a [u8],
}

/// Removes the first field from `bytes`. Returns None at their end, or if they are invalid.
pub(super) fn split_field<'a>(bytes: &mut &'a [u8]) -> Option<Field<'a>> {
    // The error of `decode_key` would be allocated for nothing.
    if bytes.is_empty() {
        return None;
    }
    let start = *bytes;
    let (number, wire_type) = decode_key(bytes).ok()?;
    let length = match wire_type {
        WireType::Varint => {
            let mut after_varint = *bytes;
            decode_varint(&mut after_varint).ok()?;
            bytes.len() - after_varint.len()
        }
        WireType::LengthDelimited => decode_varint(bytes).ok()?.try_into().ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let content = bytes.split_off(..length)?;
    Some(Field { number, wire_type, content, whole: &start[..start.len() - bytes.len()] })
}

/// Returns the wire type for one of the field types in `store.proto`.
const fn wire_type_of(field_type: Type) -> WireType {
    match field_type {
        Type::String | Type::Bytes | Type::Message => WireType::LengthDelimited,
        Type::Double => WireType::SixtyFourBit,
        _ => WireType::Varint,
    }
}
