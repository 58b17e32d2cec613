//! The scans of programs, with which `export` and `copy` read one moment.

use madsim::time::sleep;
use plimsoll::{ErrorKind, ListQuery, Result, StoreHandle};

use super::ledger::{ScanRecord, revision};
use super::program::Program;
use crate::production::event_log::EventKind;
use crate::production::meetings::{PLAIN, StoreKind};
use crate::production::runtime::now;
use crate::promises::SCAN_IS_ONE_MOMENT;

impl Program {
    /// Scans the stores in small pages, often slowly, while the other tasks write to them.
    pub(super) async fn scan_stores(self, stores: [StoreHandle; 3]) {
        while !self.is_closing() {
            let store = &stores[self.pick(&[0, 1, 2])];
            let request = self.shared.lock().next_number();
            let start = now();
            let node = self.shared.computers.node_number(self.computer);
            let result = self.scan(store, request).await;
            self.meet(StoreKind::Raft, "scan", PLAIN, start);

            let outcome = result.as_ref().map_err(|(error, _)| error.message());
            self.log(
                EventKind::Request(request),
                format_args!("ends request {request}: {outcome:?}"),
            );
            let has_same_node = self.shared.computers.node_number(self.computer) == node;
            match result {
                Ok(()) => {}
                // A node limits the number of its moments and their memory, and runs have a small quota.
                Err((error, _)) if error.kind() == ErrorKind::RateLimited => {}
                // A moment ends with the process that keeps it, which needs no fault.
                Err((error, Stage::Reading))
                    if error.kind() == ErrorKind::Unavailable && !has_same_node => {}
                Err((error, _)) => self.check_error(&format!("request {request}"), start, &error),
            }
            sleep(self.up_to(self.pick(&[400, 4_000]))).await;
        }
    }

    async fn scan(
        &self,
        store: &StoreHandle,
        request: u64,
    ) -> Result<(), (plimsoll::Error, Stage)> {
        let prefix = self.pick(&["", "", "", "a", "0/"]);
        let query = ListQuery::new().prefix(prefix).limit(self.pick(&[1, 2, 5]));
        let what = format!("request {request}");
        let id = store.id();
        self.log(
            EventKind::Request(request),
            format_args!("sends {what}: scan {prefix:?} in {id}"),
        );

        let applied_before = self.shared.lock().ledger.last_revision();
        let started = self.in_steps(&what, store.scan(&query)).await;
        let mut scan = started.map_err(|error| (error, Stage::Starting))?;
        let mut record = ScanRecord {
            request,
            keyspace: id.trim_start_matches("app:").to_owned(),
            prefix,
            position: 0,
            found: Vec::new(),
            started_ms: self.shared.computers.true_ms(),
        };

        let pause_ms = self.pick(&[1, 300, 1_500]);
        let mut first_position = None;
        while let Some(read) =
            self.in_time(&what, scan.next()).await.map_err(|error| (error, Stage::Reading))?
        {
            record.position = *first_position.get_or_insert(revision(read.position));
            for entry in read.found {
                record.found.push((entry.key.to_string(), entry.version));
            }
            sleep(self.up_to(pause_ms)).await;
        }

        if record.position < applied_before {
            let position = record.position;
            self.fail(SCAN_IS_ONE_MOMENT.broken(format!(
                "{what} reads revision {position}, but has started after revision {applied_before}"
            )));
        }
        self.shared.lock().ledger.scans.push(record);
        Ok(())
    }
}

/// Step at which a scan has failed.
enum Stage {
    Starting,
    Reading,
}
