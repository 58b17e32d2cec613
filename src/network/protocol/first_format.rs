//! Converts messages for a node or client that knows only format version 1.

use super::{ClientRequest, ClientResponse, ReplicaRequest};

impl ClientRequest {
    /// Removes the shapes of all values.
    pub fn in_first_format(mut self) -> Self {
        match &mut self {
            Self::Write(command) => _ = command.action.remove_shapes(),
            Self::Replica(_, ReplicaRequest::Put { value, .. }) => *value = value.without_shape(),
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
