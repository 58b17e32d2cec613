//! The calls of programs in CRDT stores. Each seat writes its own key, and reads all.

use madsim::time::sleep;
use plimsoll::{ListQuery, StoreHandle, Value};

use super::calls::is_in_doubt;
use super::computers::REMOTE;
use super::program::{Program, SECOND};
use super::state::{Kind, ReplicaWrite};
use crate::production::event_log::EventKind;
use crate::production::runtime::now;
use crate::promises::REPLICA_KEEPS_WRITES;

impl Program {
    pub(super) async fn use_replica(self, store: StoreHandle, is_durable: bool) {
        while !self.is_closing() {
            if self.kind != Kind::Reader {
                self.write_own_key(&store, is_durable).await;
            }
            let writer = self.shared.lock().rng.below(self.shared.plan.clients) as u8;
            self.read_key(&store, self.pick(&[self.seat, writer, 0]), is_durable).await;
            sleep(self.up_to(self.pick(&[5, 5, 3_000]))).await;
        }
    }

    async fn write_own_key(&self, store: &StoreHandle, is_durable: bool) {
        let (key, id, start) = (self.seat.to_string(), (self.seat, is_durable), now());
        let number = self.shared.lock().next_number().cast_signed();
        let value = (number % 5 > 0).then(|| Value::from(number));
        let what = format!("the write of {value:?} to {}", store.id());
        let node = self.shared.computers.node_number(self.computer);
        let write = ReplicaWrite { value: value.clone(), is_acknowledged: false, node };
        self.shared.lock().replica_writes.entry(id).or_default().push(write);
        let result = match value {
            Some(value) => self.in_time(&what, store.set(&key, value, None)).await,
            None => self.in_time(&what, store.delete(&key, None)).await.map(drop),
        };
        let follows_crash = start < self.shared.lock().last_crash + SECOND;
        match &result {
            Ok(()) => _ = self.log(EventKind::Normal, format_args!("ends {what}")),
            // No session lets the client repeat this write.
            Err(error) if is_in_doubt(error) && follows_crash => {}
            Err(error) => self.check_error(&what, start, error),
        }
        let mut state = self.shared.lock();
        let writes = state.replica_writes.entry(id).or_default();
        match (result, writes.last_mut()) {
            (Ok(()), Some(write)) => write.is_acknowledged = true,
            (Err(error), _) if !is_in_doubt(&error) => _ = writes.pop(),
            _ => {}
        }
    }

    async fn read_key(&self, store: &StoreHandle, writer: u8, is_durable: bool) {
        let (key, id) = (writer.to_string(), (writer, is_durable));
        let what = format!("the read of key {key} in {}", store.id());
        let (newest, node) = {
            let mut state = self.shared.lock();
            let newest = state
                .replica_writes
                .entry(id)
                .or_default()
                .iter()
                .rposition(|it| it.is_acknowledged);
            let has_same_node =
                self.computer != REMOTE && state.seat(writer).computer == self.computer;
            (newest.filter(|_| has_same_node), self.shared.computers.node_number(self.computer))
        };
        let read = async {
            if self.pick(&[true, false]) {
                return store.get(&key).await;
            }
            Ok(store
                .list(&ListQuery::new().prefix(key.as_str()))
                .await?
                .items
                .pop()
                .map(|it| it.value))
        };
        let Ok(found) = self.call(&what, read).await else { return };
        let step = self.log(EventKind::Normal, format_args!("gets {found:?} from {what}"));

        let state = self.shared.lock();
        let writes = &state.replica_writes[&id];
        // A volatile entry lasts as long as the node that has written it.
        let is_same_node =
            node.is_some() && node == self.shared.computers.node_number(self.computer);
        let newest = newest.filter(|at| is_durable || (is_same_node && writes[*at].node == node));
        // A write without a response may arrive after later ones.
        let is_valid = (newest.is_none() && found.is_none())
            || (0..)
                .zip(writes)
                .any(|(at, it)| it.value == found && (Some(at) >= newest || !it.is_acknowledged));
        let acknowledged = newest.map(|at| writes[at].value.clone());
        drop(state);
        if !is_valid {
            let details = format!(
                "{what} returns {found:?} in step {step}; acknowledged was {acknowledged:?}"
            );
            self.fail(REPLICA_KEEPS_WRITES.broken(details));
        }
    }
}
