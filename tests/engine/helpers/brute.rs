//! Brute-force linearizability checker: tries every order of a tiny history.
//!
//! It has no clock. It treats a version as an opaque name that is given only once, and accepts that
//! an entry with a time to live expires at any time after its write. It therefore accepts every
//! history that a checker with a clock accepts, and every history that it rejects is wrong.

use std::collections::BTreeMap;

use plimsoll::check::history::{Call, CallResult, History, Observation, Request, ReturnValue};
use plimsoll::check::spec::{FullKey, Rejection};
use plimsoll::clock::UnixMillis;
use plimsoll::entry::{
    Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Ttl, Version,
};
use plimsoll::error::ErrorKind;
use plimsoll::value::Value;

use super::histories::increment_of;

/// Returns true if some order of the calls explains the history.
pub fn is_linearizable(history: &History) -> bool {
    is_linearizable_under(history, Rules::Plimsoll)
}

/// The behavior that the checker expects of a store.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Rules {
    /// Versions are unique in the whole store, and results are complete.
    #[default]
    Plimsoll,
    /// Versions are unique for each key. Expiry times and details of rejections may be missing.
    AnyStore,
}

/// Returns true if some order of the calls explains the history under these rules.
pub fn is_linearizable_under(history: &History, rules: Rules) -> bool {
    let calls: Vec<&Call> = history
        .calls
        .iter()
        .filter(|call| match call.outcome {
            CallResult::Unknown => call.request.is_write(),
            _ => call.depends_on_state(),
        })
        .collect();
    assert!(calls.len() <= 10, "only for tiny histories");
    search(&calls, (1 << calls.len()) - 1, &State { rules, ..State::default() })
}

/// Tries each remaining call that may come next. `left` is a bit set of the remaining calls.
fn search(calls: &[&Call], left: u32, state: &State) -> bool {
    let in_left = |number: &usize| left & (1 << number) != 0;
    let remaining = || (0..calls.len()).filter(in_left);
    let first_end = remaining().filter_map(|number| calls[number].ended_at()).min();
    let Some(first_end) = first_end.or_else(|| {
        let is_open = |number: usize| calls[number].outcome == CallResult::Unknown;
        remaining().any(|number| !is_open(number)).then_some(u64::MAX)
    }) else {
        return true;
    };
    remaining().any(|number| {
        let call = calls[number];
        call.called_at <= first_end
            && state.after(call).iter().any(|next| search(calls, left & !(1 << number), next))
    })
}

#[derive(Clone, Default)]
struct State {
    rules: Rules,
    entries: BTreeMap<FullKey, Held>,
    /// All versions seen so far.
    given: Vec<(Scope, Version)>,
    /// Versions of writes with an unknown outcome, by the number of the call. A later call has
    /// revealed them.
    found: BTreeMap<(Scope, u64), Version>,
}

/// The key within which a version is unique, or None for the whole store.
type Scope = Option<FullKey>;

/// Entry of the model.
#[derive(Clone)]
struct Held {
    /// Version of the entry, or None if the outcome of its write is unknown.
    version: Option<Version>,
    /// Number of the call that wrote the entry.
    made_by: u64,
    value: Value,
    has_ttl: bool,
    /// Versions that the entry does not have, according to rejections.
    other_versions: Vec<Version>,
    /// Deadline of the entry, or None until a call reveals it.
    deadline: Option<Option<UnixMillis>>,
}

/// Some if the call could have had this outcome in this state, otherwise None.
type Possible = Option<()>;

fn only_if(condition: bool) -> Possible {
    condition.then_some(())
}

impl State {
    /// Returns the states that the call can lead to.
    fn after(&self, call: &Call) -> Vec<Self> {
        let attempt = |change: &dyn Fn(&mut Self) -> Possible| {
            let mut next = self.clone();
            change(&mut next).map(|()| next)
        };
        match (&call.request, &call.outcome) {
            (Request::Transact(operations), CallResult::Failed(refusal))
                if self.rules == Rules::AnyStore && refusal.index.is_none() =>
            {
                let fail = |operation| attempt(&|next| next.condition_fails(call, operation));
                operations.iter().filter_map(fail).collect()
            }
            _ if let Some((key, _)) = increment_of(call) => {
                let name = (call.keyspace.clone(), key.clone());
                let anew = attempt(&|next| {
                    next.see_present(&name).and(next.see_absent(&name)).and(next.add(call))
                });
                anew.into_iter().chain(attempt(&|next| next.add(call))).collect()
            }
            _ => attempt(&|next| next.make(call)).into_iter().collect(),
        }
    }

    /// Makes an increment as the put of its sum.
    fn add(&mut self, call: &Call) -> Possible {
        let (key, increment) = increment_of(call)?;
        let name = (call.keyspace.clone(), key.clone());
        let counter = self.entries.get(&name);
        let count = counter.map_or(Some(0), |held| held.value.as_integer());
        let sum = count.and_then(|count| count.checked_add(increment.by));
        let has_ttl = match (&call.outcome, counter) {
            (CallResult::Failed(refusal), _) => {
                only_if(sum.is_none() && refusal.kind == ErrorKind::AlreadyExists)?;
                return refusal.current.map_or(Some(()), |current| self.see(&name, current, None));
            }
            _ if !increment.keeps_deadline => increment.ttl.is_some(),
            (CallResult::Ok(ReturnValue::Entry(seen)), _) if self.rules == Rules::AnyStore => {
                seen.expires_at.is_some()
            }
            (_, counter) => counter.map_or(increment.ttl.is_some(), |held| held.has_ttl),
        };
        let options =
            PutOptions { ttl: Ttl::from_ms(has_ttl.into()).unwrap(), condition: Condition::None };
        self.make(&Call {
            request: Request::put(key.clone(), Value::from(sum?), options),
            ..call.clone()
        })
    }

    fn scope(&self, name: &FullKey) -> Scope {
        (self.rules == Rules::AnyStore).then(|| name.clone())
    }

    fn condition_fails(&mut self, call: &Call, operation: &Operation) -> Possible {
        let name = (call.keyspace.clone(), operation.key().clone());
        let required = match operation.condition() {
            Condition::None => return None,
            Condition::Absent => return self.see_present(&name),
            Condition::Version(required) => required,
        };
        let scope = self.scope(&name);
        let Some(held) = self.entries.get_mut(&name) else { return Some(()) };
        held.other_versions.push(required);
        let version = held.version.or_else(|| self.found.get(&(scope, held.made_by)).copied());
        if version == Some(required) { self.see_absent(&name) } else { Some(()) }
    }

    fn make(&mut self, call: &Call) -> Possible {
        let name = |key: &Key| (call.keyspace.clone(), key.clone());
        match (&call.request, &call.outcome) {
            (Request::Get(key) | Request::Entry(key), CallResult::Ok(ReturnValue::Entry(seen))) => {
                self.see(&name(key), seen.version, Some(seen))
            }
            (Request::Get(key) | Request::Entry(key), CallResult::Failed(refusal)) => {
                only_if(refusal.kind == ErrorKind::NotFound)?;
                self.see_absent(&name(key))
            }
            (Request::Has(key), CallResult::Ok(ReturnValue::Present(true))) => {
                self.see_present(&name(key))
            }
            (Request::Has(key), CallResult::Ok(ReturnValue::Present(false))) => {
                self.see_absent(&name(key))
            }
            (Request::List(query), CallResult::Ok(ReturnValue::Page(page))) => {
                self.list(call, query, page)
            }
            (request, outcome) if request.is_write() => {
                let operations = operations(request);
                match outcome {
                    CallResult::Failed(refusal) => self.refuse(call, &operations, refusal),
                    CallResult::Unknown => {
                        self.conditions_hold(call, &operations)?;
                        self.execute(call, &operations, None)
                    }
                    CallResult::Ok(answer) => {
                        self.conditions_hold(call, &operations)?;
                        let results: Vec<OperationResult> = match (answer, request) {
                            (ReturnValue::Entry(seen), Request::Put(put)) => {
                                vec![OperationResult::Put(Entry {
                                    key: put.key.clone(),
                                    value: seen.value.as_ref().clone(),
                                    version: seen.version,
                                    expires_at: seen.expires_at,
                                })]
                            }
                            (ReturnValue::Present(found), Request::Delete(_)) => {
                                vec![OperationResult::Deleted(*found)]
                            }
                            (ReturnValue::Transacted(results), Request::Transact(_)) => {
                                results.to_vec()
                            }
                            _ => return None,
                        };
                        self.execute(call, &operations, Some(&results))
                    }
                }
            }
            _ => None,
        }
    }

    fn see_present(&mut self, name: &FullKey) -> Possible {
        only_if(self.entries.contains_key(name))
    }

    /// Accepts that the key is absent. An entry with a time to live may just have expired.
    fn see_absent(&mut self, name: &FullKey) -> Possible {
        match self.entries.get(name) {
            Some(held) if !held.has_ttl => None,
            _ => {
                self.entries.remove(name);
                Some(())
            }
        }
    }

    fn see(&mut self, name: &FullKey, version: Version, seen: Option<&Observation>) -> Possible {
        let scope = self.scope(name);
        let is_new = !self.given.contains(&(scope.clone(), version));
        let held = self.entries.get_mut(name)?;
        match held.version.or_else(|| self.found.get(&(scope.clone(), held.made_by)).copied()) {
            Some(known) => only_if(known == version)?,
            None => {
                only_if(is_new && !held.other_versions.contains(&version))?;
                self.found.insert((scope.clone(), held.made_by), version);
                self.given.push((scope, version));
            }
        }
        let Some(seen) = seen else { return Some(()) };
        only_if(*seen.value == held.value)?;
        if self.rules == Rules::AnyStore {
            return Some(());
        }
        only_if(seen.expires_at.is_some() == held.has_ttl)?;
        let deadline = *held.deadline.get_or_insert(seen.expires_at);
        only_if(deadline == seen.expires_at)
    }

    fn condition_holds(&mut self, name: &FullKey, condition: Condition) -> Possible {
        match condition {
            Condition::None => Some(()),
            Condition::Absent => self.see_absent(name),
            Condition::Version(version) => self.see(name, version, None),
        }
    }

    fn conditions_hold(&mut self, call: &Call, operations: &[Operation]) -> Possible {
        for operation in operations {
            let name = (call.keyspace.clone(), operation.key().clone());
            self.condition_holds(&name, operation.condition())?;
        }
        Some(())
    }

    fn refuse(&mut self, call: &Call, operations: &[Operation], refusal: &Rejection) -> Possible {
        let failed = refusal.index.unwrap_or(1) - 1;
        only_if(failed < operations.len())?;
        self.conditions_hold(call, &operations[..failed])?;
        let operation = &operations[failed];
        let name = (call.keyspace.clone(), operation.key().clone());
        match (refusal.kind, operation.condition(), refusal.current) {
            (ErrorKind::NotFound, Condition::Version(_), _) => self.see_absent(&name),
            (ErrorKind::AlreadyExists, Condition::Absent, None)
            | (ErrorKind::Conflict, Condition::Version(_), None) => {
                only_if(self.rules == Rules::AnyStore)?;
                self.condition_fails(call, operation)
            }
            (ErrorKind::AlreadyExists, Condition::Absent, Some(current)) => {
                self.see(&name, current, None)
            }
            (ErrorKind::Conflict, Condition::Version(required), Some(current)) => {
                only_if(required != current)?;
                self.see(&name, current, None)
            }
            _ => None,
        }
    }

    fn execute(
        &mut self,
        call: &Call,
        operations: &[Operation],
        results: Option<&[OperationResult]>,
    ) -> Possible {
        only_if(results.is_none_or(|results| results.len() == operations.len()))?;
        let mut made = Vec::new();
        for (position, operation) in operations.iter().enumerate() {
            let name = (call.keyspace.clone(), operation.key().clone());
            match (operation, results.map(|results| &results[position])) {
                (Operation::Put { value, options, .. }, None) => {
                    self.entries.insert(name, held(call, value, options, None));
                }
                (Operation::Put { value, options, .. }, Some(OperationResult::Put(entry))) => {
                    let version = (self.scope(&name), entry.version);
                    only_if(!self.given.contains(&version))?;
                    only_if(entry.value == *value)?;
                    let reports_ttl = entry.expires_at.is_some() == options.ttl.is_some();
                    only_if(reports_ttl || self.rules == Rules::AnyStore)?;
                    made.push(version);
                    self.entries.insert(name, held(call, value, options, Some(entry)));
                }
                (Operation::Delete { .. }, None) => {
                    self.entries.remove(&name);
                }
                (Operation::Delete { .. }, Some(OperationResult::Deleted(true))) => {
                    self.entries.remove(&name)?;
                }
                (Operation::Delete { .. }, Some(OperationResult::Deleted(false))) => {
                    // No entry expires between the check of a condition and the operation that depends
                    // on it.
                    only_if(operation.condition() == Condition::None)?;
                    self.see_absent(&name)?;
                }
                (Operation::Check { .. }, None | Some(OperationResult::Checked)) => {}
                _ => return None,
            }
        }
        self.given.extend(made);
        Some(())
    }

    fn list(&mut self, call: &Call, query: &ListQuery, page: &Page) -> Possible {
        let in_range = |(keyspace, key): &&FullKey| {
            let key = key.as_str().as_bytes();
            *keyspace == call.keyspace
                && key.starts_with(&query.prefix)
                && key > query.after.as_slice()
        };
        let mut items = page.items.iter().peekable();
        let mut count = 0;
        for name in self.entries.keys().filter(in_range).cloned().collect::<Vec<_>>() {
            if count == query.items_max() && page.has_more {
                // The page is full, and `has_more` is right: this key follows.
                return only_if(items.next().is_none());
            }
            match items.next_if(|item| item.key == name.1) {
                Some(item) if count < query.items_max() => {
                    let Entry { value, version, expires_at, .. } = item.clone();
                    let seen = Observation { value: value.into(), version, expires_at };
                    self.see(&name, version, Some(&seen))?;
                    count += 1;
                }
                Some(_) => return None,
                None => self.see_absent(&name)?,
            }
        }
        only_if(items.next().is_none() && !page.has_more)
    }
}

fn held(call: &Call, value: &Value, options: &PutOptions, entry: Option<&Entry>) -> Held {
    Held {
        version: entry.map(|entry| entry.version),
        made_by: call.id,
        value: value.clone(),
        has_ttl: options.ttl.is_some(),
        other_versions: Vec::new(),
        deadline: entry.map(|entry| entry.expires_at),
    }
}

fn operations(request: &Request) -> Vec<Operation> {
    match request {
        Request::Put(put) => {
            let options = PutOptions { ttl: put.ttl, condition: put.condition };
            let value = put.value.as_ref().clone();
            vec![Operation::Put { key: put.key.clone(), value, options }]
        }
        Request::Delete(delete) => {
            vec![Operation::Delete { key: delete.key.clone(), if_version: delete.if_version }]
        }
        Request::Transact(operations) => operations.to_vec(),
        Request::Get(_) | Request::Entry(_) | Request::Has(_) | Request::List(_) => Vec::new(),
    }
}
