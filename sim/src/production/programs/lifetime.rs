//! The life of a program: it opens an engine, works, and ends in one of the ways that programs do.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use madsim::task::{JoinHandle, NodeId as ProcessId, spawn};
use madsim::time::sleep;
use plimsoll::supervisor::Role;
use plimsoll::{Plimsoll, StoreHandle};
use tokio::sync::oneshot;

use super::program::{Program, SECOND};
use super::quota::QUOTA_BYTES;
use super::state::{Kind, Shared};
use crate::production::event_log::EventKind;
use crate::production::meetings::StoreKind;
use crate::production::runtime::{now, spawn_in};
use crate::promises::CLOSE_FREES_EVERYTHING;

impl Program {
    /// Creates the process for a seat.
    pub(super) fn new(shared: &Arc<Shared>, seat: u8) -> (Self, ProcessId) {
        let mut state = shared.lock();
        let (computer, kind) = (state.seat(seat).computer, state.seat(seat).kind);
        let process = *state.seat(seat).process.insert(shared.computers.create_process(computer));
        (
            Self { shared: Arc::clone(shared), seat, computer, kind, closing: Arc::default() },
            process,
        )
    }

    pub(super) fn start(shared: &Arc<Shared>, seat: u8) {
        let ((program, process), (keeps_open, closes)) =
            (Self::new(shared, seat), oneshot::channel());
        shared.lock().seat(seat).keeps_open = Some(keeps_open);
        spawn_in(process, program.live(process, closes));
    }

    async fn live(self, process: ProcessId, closes: oneshot::Receiver<()>) {
        let (kind, number) =
            (self.kind, plimsoll::system::System::process_id(&*self.shared.computers));
        self.log(EventKind::Major, format_args!("begins as a {kind:?} in process {number}"));
        let threshold = self.shared.plan.snapshot_threshold;
        let config = self.config_with_raft(
            &format!("snapshot_threshold: {threshold}, quota: {QUOTA_BYTES}B"),
            "",
        );
        let engine = match kind {
            Kind::Guest => Plimsoll::open_in_role(Role::Guest, config).await,
            Kind::Server => Plimsoll::open_in_role(Role::Server, config).await,
            _ => Plimsoll::open(config).await,
        };
        let (engine, mut tasks) = (engine.expect("no store starts by itself"), Vec::new());
        tokio::select! {
            biased;
            _ = closes => {}
            () = self.work(&engine, &mut tasks) => {}
        }
        let downtime = self.up_to(if kind == Kind::Command {
            self.pick(&[300, 4_000, 15_000])
        } else {
            2_000
        });
        if kind == Kind::Server || self.shared.is_cluster() {
            self.shared.excuse(downtime, |_| true);
        }
        self.end(process, engine, &tasks).await;
        tasks.iter().for_each(JoinHandle::abort);
        sleep(SECOND / 10).await;
        if self.shared.computers.kill(process) {
            self.fail(
                CLOSE_FREES_EVERYTHING
                    .broken("a file is open after the end of the engine")
                    .witness(format_args!(
                        "n{} program {1} closes or program {1} drops",
                        self.computer, self.seat
                    )),
            );
        }
        let mut state = self.shared.lock();
        (state.seat(self.seat).process, state.seat(self.seat).starts_at) = (None, now() + downtime);
    }

    /// Starts the tasks of the program. Returns when the program ends by itself.
    async fn work(&self, engine: &Plimsoll, tasks: &mut Vec<JoinHandle<()>>) {
        use Kind::{Command, Guest, Reader, Server, Watcher, Worker};
        if self.kind == Server {
            let Ok(node) = self.call("the start of the node", engine.node()).await else { return };
            let why = node.node().expect("a server runs its own node").handle().stopped().await;
            return self.check_error("the node", now(), &plimsoll::Error::unavailable(why));
        }
        let stores = [self.store(engine, "app:left").await, self.store(engine, "app:right").await];
        if matches!(self.kind, Worker | Command | Reader) {
            tasks.extend([(); 2].map(|()| spawn(self.clone().make_calls(stores.clone()))));
            let [left, right] = stores.clone();
            let own = self.store(engine, "app:own").await;
            tasks.push(spawn(self.clone().scan_stores([left, right, own])));
            for (id, kind) in [
                ("app:own", StoreKind::Raft),
                ("app:durable", StoreKind::Durable),
                ("app:volatile", StoreKind::Volatile),
            ] {
                tasks.push(spawn(self.clone().use_own_keys(self.store(engine, id).await, kind)));
            }
        }
        if matches!(self.kind, Worker | Reader | Watcher) {
            tasks.extend(stores.map(|store| spawn(self.clone().watch(store))));
        }
        if matches!(self.kind, Worker | Command | Guest) {
            tasks.push(spawn(self.clone().take_locks(self.store(engine, "app:locks").await)));
        }
        if matches!(self.kind, Worker | Command) {
            let store = self.store(engine, "app:locks").await;
            tasks.push(spawn(self.clone().keep_ballast(store.clone())));
            tasks.push(spawn(self.clone().lose_locks(store.clone())));
            for _ in 0..self.pick(&[1, 2]) {
                tasks.push(spawn(self.clone().count(store.clone())));
            }
            if self.pick(&[true, false]) {
                tasks.push(spawn(self.clone().take_locks(store)));
            }
        }
        match self.kind {
            Command => sleep(self.up_to(self.pick(&[50, 3_000]))).await,
            _ => std::future::pending().await,
        }
    }

    async fn store(&self, engine: &Plimsoll, id: &str) -> StoreHandle {
        loop {
            match self.call("the opening of a store", engine.store(id)).await {
                Ok(store) => return store,
                Err(_) => sleep(SECOND / 2).await,
            }
        }
    }

    /// Closes or drops the engine, while its calls run or after it has dropped them.
    async fn end(&self, process: ProcessId, engine: Plimsoll, tasks: &[JoinHandle<()>]) {
        let has_lock = || self.shared.computers.files(self.computer).lock().has_lock(process);
        self.closing.store(true, Ordering::Relaxed);
        if self.pick(&[true, false]) {
            tasks.iter().for_each(JoinHandle::abort);
        }
        if self.pick(&[true, false, false, false]) {
            self.log(EventKind::Major, format_args!("drops its engine"));
            self.shared.lock().last_crash = now();
            drop(engine);
            let is_free = async {
                while has_lock() {
                    sleep(SECOND / 10).await;
                }
            };
            return self.in_time("the node of a dropped engine", is_free).await;
        }
        self.log(EventKind::Major, format_args!("closes its engine"));
        self.in_time("close", engine.close()).await;
        if has_lock() {
            self.fail(
                CLOSE_FREES_EVERYTHING
                    .broken("the data folder is locked after close has returned")
                    .witness(format_args!(
                        "n{} program {1} closes or program {1} drops",
                        self.computer, self.seat
                    )),
            );
        }
    }
}
