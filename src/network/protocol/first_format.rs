//! Converts messages for a node or client that knows only an older format version.

use super::{ClientRequest, ClientResponse, Read, ReplicaRequest};
use crate::adapters::transport::RECEIPTS_FORMAT;
use crate::core::kv::reduce_put;
use crate::core::types::error::Error;

impl ClientRequest {
    /// Answers in place of a node that does not know the request, and would close the connection.
    pub fn response_of_older_node(&self, format: u8) -> Option<ClientResponse> {
        match self {
            _ if format >= RECEIPTS_FORMAT => None,
            Self::Settle => Some(ClientResponse::Has(false)),
            Self::Stores(_) => Some(ClientResponse::Error(Error::invalid(
                "the node runs a release that can't list its stores; upgrade it, or name a store as \
                 NAMESPACE, crdt:NAMESPACE or crdt-durable:NAMESPACE",
            ))),
            _ => None,
        }
    }

    /// Removes what a format version can't express.
    pub fn in_format(mut self, format: u8) -> Self {
        match &mut self {
            Self::Write(command) => command.action.reduce_to_format(format),
            Self::Replica(_, ReplicaRequest::Put { value, ttl, .. }) => {
                reduce_put(value, ttl, format)
            }
            Self::Read(Read::Page(_, query))
            | Self::ReadWithPosition(Read::Page(_, query))
            | Self::Replica(_, ReplicaRequest::Page(_, query)) => {
                query.omits_values &= format >= RECEIPTS_FORMAT;
            }
            _ => {}
        }
        self
    }
}

impl ClientResponse {
    /// Removes the shapes of all values, and the version at which a read was served.
    pub fn in_first_format(mut self) -> Self {
        match &mut self {
            Self::Record(Some((key, record))) => record.remove_shape(key),
            Self::Page(page) => {
                page.items.iter_mut().for_each(|(key, record)| record.remove_shape(key));
            }
            Self::Revision { change, .. } => change.remove_shapes(),
            Self::ReplicaEntry(Some(entry)) => entry.value = entry.value.without_shape(),
            Self::ReplicaPage(page) => {
                page.items.iter_mut().for_each(|(_, it)| it.value = it.value.without_shape());
            }
            Self::ReadWithPosition { response, .. } => {
                **response = response.clone().in_first_format();
            }
            _ => {}
        }
        match self {
            Self::ReadAtVersion { response, .. } => response.in_first_format(),
            response => response,
        }
    }
}
