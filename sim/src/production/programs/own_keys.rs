//! Every read and write of every replicated store, on keys that only one seat writes.
//!
//! The writes of such a key have a known order, so all calls share one check: a key shows the last
//! acknowledged write, a later one, or one whose outcome is unknown.

use std::collections::BTreeSet;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::{
    Entry, Error, Key, ListQuery, Operation, PutOptions, Result, StoreHandle, Table, Ttl,
    UpdateOptions, Value,
};

use super::calls::is_in_doubt;
use super::computers::REMOTE;
use super::ledger::{Put, PutId};
use super::program::{Program, SECOND};
use super::state::{Kind, OwnWrite};
use crate::production::event_log::EventKind;
use crate::production::meetings::{Call, PLAIN, RAFT_WRITES, READS, StoreKind, WRITES};
use crate::production::remote_clients::has_reason;
use crate::production::runtime::now;
use crate::promises::{FULL_STORE_LIVES, REPLICA_KEEPS_WRITES, WRITES_ARE_READ};

/// Numbers of the keys of each seat.
const KEYS: [usize; 3] = [0, 1, 2];

/// Field that is null in some values.
const NULL_FIELD: &str = "none";

/// One call, and what was known at its start.
struct Request<'a> {
    program: &'a Program,
    store: &'a StoreHandle,
    kind: StoreKind,
    method: &'static str,
    option: &'static str,
    number: u64,
    /// The seat that writes the keys.
    owner: u8,
    /// Numbers of the keys. A call on many keys may repeat one.
    keys: Vec<usize>,
    start: Duration,
    start_ms: u64,
    node: Option<u64>,
    /// Position of the last acknowledged write of each key.
    newest: [Option<usize>; KEYS.len()],
}

impl Program {
    pub(super) async fn use_own_keys(self, store: StoreHandle, kind: StoreKind) {
        let is_raft = kind == StoreKind::Raft;
        let writes = [WRITES, if is_raft { RAFT_WRITES } else { &[] }].concat();
        while !self.is_closing() {
            if self.kind != Kind::Reader {
                Request::begin(&self, &store, kind, &writes, self.seat).write().await;
            }
            let other = self.shared.lock().rng.below(self.shared.plan.clients) as u8;
            let read =
                Request::begin(&self, &store, kind, READS, self.pick(&[self.seat, other, 0]));
            read.end(&read.read().await);
            sleep(self.up_to(self.pick(&[5, 5, 3_000]))).await;
        }
    }
}

impl<'a> Request<'a> {
    fn begin(
        program: &'a Program,
        store: &'a StoreHandle,
        kind: StoreKind,
        calls: &[Call],
        owner: u8,
    ) -> Self {
        let (method, options) = program.pick(calls);
        let (option, computers) = (program.pick(options), &program.shared.computers);
        let keys = match method {
            "list" | "read_page" | "items" | "transact" => KEYS.to_vec(),
            "get_many" | "set_many" | "delete_many" => {
                [(); 4].map(|()| program.pick(&KEYS)).to_vec()
            }
            _ => vec![program.pick(&KEYS)],
        };
        let number = program.shared.lock().next_number();
        let id = store.id();
        let text =
            format_args!("sends request {number}: {method}({option}) {owner}/{keys:?} in {id}");
        program.log(EventKind::Request(number), text);
        let newest = KEYS.map(|key| {
            let mut state = program.shared.lock();
            let writes = state.own_writes.entry((kind, owner, key)).or_default();
            writes.iter().rposition(|it| it.has_happened == Some(true))
        });
        let (start, start_ms) = (now(), computers.true_ms());
        let node = computers.node_number(program.computer);
        Self {
            program,
            store,
            kind,
            method,
            option,
            number,
            owner,
            keys,
            start,
            start_ms,
            node,
            newest,
        }
    }

    fn name(&self) -> String {
        format!("request {}", self.number)
    }

    fn key_names(&self) -> Vec<String> {
        self.keys.iter().map(|key| format!("{}/{key}", self.owner)).collect()
    }

    /// Returns true if a wrong clock may have put the writes of a CRDT store out of order.
    fn is_disordered(&self) -> bool {
        self.kind != StoreKind::Raft && self.program.shared.lock().ledger.had_wrong_clock
    }

    fn end(&self, result: &Result<()>) {
        let program = self.program;
        program.meet(self.kind, self.method, self.option, self.start);
        let outcome = result.as_ref().map_err(|it| (it.outcome(), it.message()));
        program.log(
            EventKind::Request(self.number),
            format_args!("ends {}: {outcome:?}", self.name()),
        );
        let follows_crash = self.start < program.shared.lock().last_crash + SECOND;
        match result {
            Ok(()) => {}
            // No session lets the client repeat this write.
            Err(error) if self.kind != StoreKind::Raft && is_in_doubt(error) && follows_crash => {}
            Err(error) if self.is_disordered() && has_reason(error, "clock") => {}
            Err(error) if has_reason(error, "full") && self.method.starts_with("delete") => {
                program.fail(FULL_STORE_LIVES.broken(format!("{} cannot delete", self.name())));
            }
            Err(error) => program.check_error(&self.name(), self.start, error),
        }
    }

    async fn write(&self) {
        let (program, today) = (self.program, self.program.time_of_day());
        let ttl_ms = program.up_to(program.pick(&[3_000, 30_000])).as_millis() as u64;
        let ttl = match self.option {
            PLAIN => None,
            "ttl" => Ttl::from_ms(ttl_ms).expect("the ttl is short"),
            _ => Some(Ttl::until(today.after(ttl_ms), today)),
        };
        let (positions, values): (Vec<_>, Vec<_>) =
            self.keys.iter().map(|key| self.add_write(*key, ttl)).unzip();
        let call = self.call_to_write(&values, ttl);
        let mut result = match self.method {
            "set_many" | "delete_many" | "update" | "update_as" => {
                program.in_steps(&self.name(), call).await
            }
            _ => program.in_time(&self.name(), call).await,
        };
        self.end(&result);
        if let Err(error) = &result
            && is_in_doubt(error)
            && error.detail("operation").is_some()
        {
            result = program.resolve(&self.name(), self.store, error.clone()).await.map(drop);
        }

        let state = &mut *program.shared.lock();
        for (item, (key, position)) in (0..).zip(self.keys.iter().zip(positions)) {
            let is_written =
                |it: &Error| it.detail("written").and_then(Value::as_integer) > Some(item);
            let has_happened = match &result {
                Err(error) if !is_in_doubt(error) => false,
                Err(error) if !is_written(error) => continue,
                _ => true,
            };
            let write =
                &mut state.own_writes.entry((self.kind, self.owner, *key)).or_default()[position];
            write.has_happened = Some(has_happened);
            let Some(value) = &write.value else { continue };
            if self.kind == StoreKind::Raft {
                let result = state.ledger.settle(value, !has_happened);
                state.check(result);
            } else {
                state.ledger.put(value).applied_ms = Some(program.shared.computers.true_ms());
            }
        }
    }

    /// Returns true if the value passes through a type, which has no nulls.
    fn is_typed(&self) -> bool {
        self.method.ends_with("_as")
    }

    /// Records a write of a new value. Returns its position among those of the key, and the value.
    fn add_write(&self, key: usize, ttl: Option<Ttl>) -> (usize, Value) {
        let (mut state, mut table) = (self.program.shared.lock(), Table::new());
        let number = state.next_number();
        table.insert("number", number.cast_signed());
        if number % 2 == 0 && !self.is_typed() && self.method != "update" {
            table.insert_null(NULL_FIELD);
        }
        let (value, request) = (Value::Table(table), self.number);
        let (ttl_ms, is_dated) = (ttl.map(Ttl::as_ms), self.option == "deadline");
        *state.ledger.put(&value) =
            Put { request, called_ms: self.start_ms, ttl_ms, is_dated, ..Put::default() };
        let writes = state.own_writes.entry((self.kind, self.owner, key)).or_default();
        let is_put = !self.method.starts_with("delete");
        writes.push(OwnWrite {
            request,
            value: is_put.then(|| value.clone()),
            put: is_put.then(|| PutId::of(&value)),
            has_happened: None,
            node: self.node,
        });
        (writes.len() - 1, value)
    }

    async fn call_to_write(&self, values: &[Value], ttl: Option<Ttl>) -> Result<()> {
        let (store, keys, value) = (self.store, self.key_names(), values[0].clone());
        let (key, options) = (&keys[0], PutOptions { ttl, ..PutOptions::default() });
        let mut operations = Vec::new();
        for (key, value) in keys.iter().zip(values) {
            let key = Key::new(key)?;
            operations.push(Operation::Put { key, value: value.clone(), options });
        }
        let retries = UpdateOptions::default().ttl(ttl).timeout(10 * SECOND);
        let change = |old: Option<Value>| {
            // The new value takes the null of the old one.
            let mut state = self.program.shared.lock();
            let writes = state.own_writes.entry((self.kind, self.owner, self.keys[0])).or_default();
            let old_put = old.as_ref().map(PutId::of);
            let old_write = writes.iter().find(|write| write.put == old_put);
            let old = old_write.and_then(|write| write.value.as_ref()?.as_table());
            let mut new = values[0].as_table().expect("the value is a table").clone();
            if old.is_some_and(|old| old.is_null(NULL_FIELD)) {
                new.insert_null(NULL_FIELD);
            }
            writes.last_mut().expect("the write is recorded").value = Some(new.into());
            Ok(values[0].clone())
        };
        match self.method {
            "set" => store.set(key, value, ttl).await?,
            "set_as" => store.set_as(key, &value, ttl).await?,
            "set_many" => {
                store.set_many(Vec::from_iter(keys.into_iter().zip(values.to_vec())), ttl).await?
            }
            "put" => _ = store.put(key, value, options).await?,
            "put_as" => _ = store.put_as(key, &value, options).await?,
            "delete" => self.check_count(store.delete(key, None).await?.into()),
            "delete_many" => self.check_count(store.delete_many(&keys).await?),
            "transact" => _ = store.transact(&operations).await?,
            "update" => _ = store.update(key, retries, change).await?,
            "update_as" => _ = store.update_as(key, retries, change).await?,
            method => unreachable!("{method} is no write"),
        }
        Ok(())
    }

    async fn read(&self) -> Result<()> {
        match self.method {
            "items" => self.iterate().await,
            _ => self.program.in_time(&self.name(), self.call_to_read()).await,
        }
    }

    async fn call_to_read(&self) -> Result<()> {
        let (store, names) = (self.store, self.key_names());
        let (key, name) = (self.keys[0], &names[0]);
        let query = ListQuery::new().prefix(format!("{}/", self.owner));
        let query = match self.option {
            "after" => query.after(name.as_str()),
            "limit" => query.limit(self.program.pick(&[1, 2])),
            _ => query,
        };
        match self.method {
            "get" => self.check_value(key, store.get(name).await?.as_ref()),
            "get_as" => self.check_value(key, store.get_as(name).await?.as_ref()),
            "entry" => self.check_entry(key, store.entry(name).await?.as_ref()),
            "entry_as" => self.check_entry(key, store.entry_as(name).await?.as_ref()),
            "has" => self.check_count(store.has(name).await?.into()),
            "read" => {
                let read = store.read(name).await?;
                self.check_entry(key, read.found.as_ref());
            }
            "get_many" => {
                let entries = store.get_many(&names).await?;
                (0..names.len())
                    .for_each(|at| self.check_entry(self.keys[at], entries[at].as_ref()));
            }
            "list" => {
                let page = store.list(&query).await?;
                self.check_page(&page.items, page.has_more);
            }
            "read_page" => {
                let read = store.read_page(&query).await?;
                self.check_page(&read.found.items, read.found.has_more);
            }
            method => unreachable!("{method} is no read"),
        }
        Ok(())
    }

    /// Reads all items, and goes on after a failure.
    async fn iterate(&self) -> Result<()> {
        let (mut items, mut found) = (self.store.items(&format!("{}/", self.owner)), Vec::new());
        let mut has_failed = false;
        loop {
            match self.program.in_time(&self.name(), items.next()).await {
                Ok(Some(entry)) if found.len() <= KEYS.len() => found.push(entry),
                Ok(_) => break,
                Err(error) if std::mem::replace(&mut has_failed, true) => return Err(error),
                Err(error) => self.end(&Err(error)),
            }
        }
        self.check_page(&found, false);
        Ok(())
    }

    fn check_page(&self, mut rest: &[Entry], has_more: bool) {
        for (key, name) in self.key_names().iter().enumerate().skip((self.option == "after").into())
        {
            if rest.is_empty() && has_more && self.option == "limit" {
                return;
            }
            let entry = rest.first().filter(|it| it.key.as_str() == name);
            rest = &rest[entry.iter().len()..];
            self.check_entry(key, entry);
        }
        if let Some(entry) = rest.first() {
            self.fail(&format!("lists {} out of order", entry.key));
        }
    }

    fn check_entry(&self, key: usize, entry: Option<&Entry>) {
        self.check_value(key, entry.map(|it| &it.value));
        if let Some(entry) = entry.filter(|_| !self.is_disordered()) {
            self.program.check_deadline(&self.name(), entry);
        }
    }

    fn check_value(&self, key: usize, value: Option<&Value>) {
        let allowed = self.allowed(key);
        let is_found = |expected: &Option<Value>| match self.is_typed() {
            true => expected.as_ref().map(PutId::of) == value.map(PutId::of),
            false => expected.as_ref() == value,
        };
        if !allowed.iter().any(|(_, expected)| is_found(expected)) {
            let (request, expected) = allowed.last().expect("a key has some state");
            self.fail(&format!(
                "finds {value:?} in key {key}, where request {request} has left {expected:?}"
            ));
        }
    }

    /// Checks the number of keys that the call has found present.
    fn check_count(&self, count: usize) {
        let keys = BTreeSet::from_iter(&self.keys);
        let least = keys.iter().filter(|key| self.allowed(***key).iter().all(|it| it.1.is_some()));
        // A key that occurs twice can return in between, by a write whose outcome was unknown.
        let most =
            self.keys.iter().filter(|key| self.allowed(**key).iter().any(|it| it.1.is_some()));
        let expected = least.count()..=most.count();
        if !expected.contains(&count) {
            self.fail(&format!("finds {count} of its keys, and not {expected:?}"));
        }
    }

    /// Returns the states in which this call may find a key, each with the request that has left it.
    fn allowed(&self, key: usize) -> Vec<(u64, Option<Value>)> {
        let (program, is_disordered) = (self.program, self.is_disordered());
        let (computers, mut state) = (&program.shared.computers, program.shared.lock());
        let is_local =
            program.computer != REMOTE && state.seat(self.owner).computer == program.computer;
        let writes = &state.own_writes[&(self.kind, self.owner, key)];
        let newest = self.newest[key].filter(|at| match self.kind {
            StoreKind::Raft => true,
            _ if is_disordered || !is_local => false,
            StoreKind::Durable => true,
            // A volatile entry lasts as long as the node that has written it.
            StoreKind::Volatile => {
                self.node.is_some()
                    && [writes[*at].node, computers.node_number(program.computer)] == [self.node; 2]
            }
        });
        let (mut allowed, now_ms) = (Vec::new(), computers.true_ms());
        let may_be_late = self.kind == StoreKind::Raft && state.ledger.may_be_late(self.start_ms);
        allowed.extend(newest.is_none().then(Default::default));
        for (at, write) in writes.iter().enumerate().filter(|it| it.1.request != self.number) {
            // A write without a response may arrive after later ones.
            if write.has_happened.is_none_or(|has_happened| has_happened && Some(at) >= newest) {
                let deadline = write.put.and_then(|id| state.ledger.deadline_ms(id, now_ms));
                let [earliest, latest] = deadline.unwrap_or([u64::MAX; 2]);
                if earliest <= now_ms {
                    allowed.push((write.request, None));
                }
                if self.start_ms <= latest || may_be_late {
                    allowed.push((write.request, write.value.clone()));
                }
            }
        }
        allowed
    }

    #[track_caller]
    fn fail(&self, fact: &str) {
        let promise =
            if self.kind == StoreKind::Raft { WRITES_ARE_READ } else { REPLICA_KEEPS_WRITES };
        self.program.fail(promise.broken(format!("{} {fact}", self.name())));
    }
}
