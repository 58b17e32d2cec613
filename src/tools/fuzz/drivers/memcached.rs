//! Driver for memcached 1.6.10 or newer. It uses the meta commands, because only they return the
//! CAS id of a write, which is its version, and can delete on a condition.

use async_trait::async_trait;

use super::wire::{Endpoints, Lines};
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::entry::Condition;
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, condition_failed, entry_answer, new_entry,
    unavailable, unsupported, value_number, version_number,
};
use crate::tools::fuzz::values::{parse_value, value_text};

/// The server's clock has whole seconds, and a timer advances it.
const EXPIRY: Expiry = Expiry::in_real_time(2_000, 1_200);

pub struct Memcached {
    pub endpoints: Endpoints,
}

#[async_trait]
impl Driver for Memcached {
    fn capabilities(&self) -> Capabilities {
        let store = Capabilities::CONDITIONS_ONLY.with_expiry(EXPIRY);
        Capabilities { parallel_programs: 16, endpoints: self.endpoints.count(), ..store }
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(MemcachedConnection(Lines::connect(self.endpoints.of_client(client)).await?)))
    }

    async fn server_version(&self) -> Option<String> {
        let mut lines = Lines::connect(self.endpoints.of_client(0)).await.ok()?;
        lines.send("version\r\n", None).await.ok()?;
        Some(format!("memcached {}", lines.read_line().await.ok()?.strip_prefix("VERSION ")?))
    }
}

struct MemcachedConnection(Lines);

#[async_trait]
impl Connection for MemcachedConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        self.0.send(&command(request)?, None).await?;
        let line = self.0.read_line().await?;
        let words: Vec<_> = line.split(' ').collect();
        let version = words.iter().find_map(|word| word.strip_prefix('c')?.parse().ok());
        match (request, &words[..], version) {
            (Request::Get(key), ["EN", ..], _) => Err(Error::absent(key.as_str())),
            (Request::Get(key), ["VA", length, ..], Some(version)) => {
                let value = parse_value(&self.0.read_block(length).await?);
                Ok(entry_answer(new_entry(key.clone(), value, version)))
            }
            (Request::Put(put), ["HD", ..], Some(version)) => {
                Ok(entry_answer(new_entry(put.key.clone(), value_number(&put.value), version)))
            }
            (Request::Delete(_), ["HD", ..], _) => Ok(ReturnValue::Present(true)),
            (Request::Delete(delete), ["NF", ..], _) if delete.if_version.is_none() => {
                Ok(ReturnValue::Present(false))
            }
            (Request::Put(_) | Request::Delete(_), ["NS" | "EX" | "NF", ..], _) => {
                Err(condition_failed(request))
            }
            (_, ["SERVER_ERROR", ..], _) => Err(unavailable(format!("memcached replied {line:?}"))),
            _ => Err(Error::invalid(format!(
                "the server is not memcached 1.6.10 or newer: it replied {line:?}"
            ))),
        }
    }

    fn take_transcript(&mut self) -> String {
        self.0.transcript.take()
    }
}

fn command(request: &Request) -> Result<String> {
    let flag = |condition| match condition {
        Condition::None => String::new(),
        Condition::Absent => " ME".to_owned(),
        Condition::Version(version) => format!(" C{}", version_number(version)),
    };
    Ok(match request {
        Request::Get(key) => format!("mg {key} v c\r\n"),
        Request::Put(put) => {
            let value = value_text(&put.value);
            let seconds = put.ttl.map_or(0, |ttl| ttl.as_ms() / 1_000);
            format!(
                "ms {} {} c T{seconds}{}\r\n{value}\r\n",
                put.key,
                value.len(),
                flag(put.condition)
            )
        }
        Request::Delete(delete) => {
            let condition = delete.if_version.map_or(Condition::None, Condition::Version);
            format!("md {}{}\r\n", delete.key, flag(condition))
        }
        _ => return Err(unsupported(request)),
    })
}
