//! Workloads that read what other clients have just written.

use std::collections::BTreeMap;

use super::crowd::{Crowd, Round, get, put};
use crate::core::check::history::{CallResult, Request, ReturnValue};
use crate::core::types::entry::{Condition, Key, ListQuery};
use crate::tools::fuzz::client::Exchange;
use crate::tools::fuzz::driver::value_number;
use crate::tools::fuzz::promise::Promise;

const LISTED_KEYS: usize = 5;

/// Creates, replaces and deletes a key. After each write, all clients read it.
pub async fn read_after_writes(crowd: &mut Crowd) -> Round {
    let key = crowd.key("a");
    let reads = vec![get(&key); crowd.clients.len()];
    // A cache may also remember that the key was absent.
    crowd.spread(reads.clone()).await?;

    let delete = crowd.store.deletes.then(|| Request::delete(key.clone(), None));
    let writes = [put(&key, 1, Condition::None), put(&key, 2, Condition::None)];
    for (turn, write) in writes.into_iter().chain(delete).enumerate() {
        let (write, _) = crowd.prepare(turn, write).await?;
        let calls = crowd.spread(reads.clone()).await?;
        // The reads count only if every endpoint has answered.
        let has_all_answers = calls.iter().all(Exchange::is_answered);
        let value = |call: &Exchange| call.entry().map(|(value, _)| value);
        for read in calls.iter().filter(|read| read.is_answered()) {
            if value(read) != value(&write) {
                let sentence = format!(
                    "a read that started {} µs after the answer to a write does not see the write",
                    read.sent_us - write.answered_us
                );
                crowd.violates(Promise::FreshReads, sentence, [&write, read]);
            } else if has_all_answers {
                crowd.keeps(Promise::FreshReads);
            }
        }
        if !has_all_answers {
            return Err(crowd.unanswered());
        }
    }
    Ok(())
}

/// Lists some keys page by page, changes two of them, and lists them again.
pub async fn list_after_writes(crowd: &mut Crowd) -> Round {
    let mut keys: Vec<_> = (0..LISTED_KEYS).map(|index| crowd.key(format!("b-{index}"))).collect();
    fastrand::shuffle(&mut keys);
    // The neighbors of the prefix must not appear.
    let all_keys = keys.iter().cloned().chain([crowd.key("a"), crowd.key("c")]);
    let creates = all_keys.enumerate().map(|(index, key)| put(&key, index + 1, Condition::None));
    let delete = crowd.store.deletes.then(|| Request::delete(keys[0].clone(), None));
    let changes = [put(&keys[1], 9, Condition::None)].into_iter().chain(delete);

    let mut stored = BTreeMap::new();
    let mut writes = Vec::new();
    for batch in [creates.collect::<Vec<_>>(), changes.collect()] {
        for (turn, request) in batch.into_iter().enumerate() {
            let (write, _) = crowd.prepare(turn, request).await?;
            let key = write.key().expect("a put or a delete has a key").clone();
            match write.entry() {
                Some((value, _)) if keys.contains(&key) => stored.insert(key, value),
                _ => stored.remove(&key),
            };
            writes.push(write);
        }
        compare_pages(crowd, stored.clone().into_iter().collect(), &writes).await?;
    }
    Ok(())
}

async fn compare_pages(crowd: &mut Crowd, stored: Vec<(Key, i64)>, writes: &[Exchange]) -> Round {
    let limit = 1 + crowd.round % LISTED_KEYS;
    let mut query = ListQuery::new().prefix(crowd.key("b-").as_str()).limit(limit);
    for (number, expected) in stored.chunks(limit).enumerate() {
        let call = crowd.call(LISTED_KEYS + number, Request::list(query.clone())).await?;
        let has_more = (number + 1) * limit < stored.len();
        let is_right = matches!(&call.result, CallResult::Ok(ReturnValue::Page(page))
            if page.has_more == has_more
                && page.items.iter().map(|it| (it.key.clone(), value_number(&it.value))).eq(expected.iter().cloned()));
        if !is_right {
            let items: Vec<_> =
                expected.iter().map(|(key, value)| format!("{key} = {value}")).collect();
            let more = if has_more { "more follow" } else { "none follow" };
            let sentence =
                format!("a page should contain {} and say that {more}", items.join(", "));
            crowd.violates(Promise::Lists, sentence, writes.iter().chain([&call]));
            return Ok(());
        }
        query = query.after(expected[expected.len() - 1].0.as_str());
    }
    crowd.keeps(Promise::Lists);
    Ok(())
}
