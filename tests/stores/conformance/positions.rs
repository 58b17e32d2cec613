//! A watch after the position of a read misses no change.

use plimsoll::entry::{ListQuery, Version};
use plimsoll::store::WatchQuery;

use super::{Store, kinds};

/// Returns the keys of the first changes after a position.
async fn changed_keys(store: &Store, after: Option<Version>, count: usize) -> Vec<String> {
    assert!(after.is_some());
    let mut watch = store.watch(&WatchQuery { prefix: Vec::new(), after }).await.unwrap();
    let mut keys = Vec::new();
    for _ in 0..count {
        keys.push(watch.next(None).await.unwrap().unwrap().events[0].key.to_string());
    }
    keys
}

#[tokio::test]
async fn read_reports_the_last_change_of_any_key() {
    for kind in kinds() {
        let store = Store::open(kind, 0).await;
        let empty = store.read("old").await.unwrap().position;
        store.write("old", 1).await;
        let last = store.info.watch.then_some(store.write("other", 1).await.version);
        for key in ["old", "absent"] {
            assert_eq!(store.read(key).await.unwrap().position, last, "{kind:?}: {key}");
        }
        let no_match = ListQuery::new().prefix("absent");
        assert_eq!(store.read_page(&no_match).await.unwrap().position, last, "{kind:?}");
        if store.info.watch {
            assert_eq!(changed_keys(&store, empty, 2).await, ["old", "other"], "{kind:?}");
        }
    }
}

#[tokio::test]
async fn watch_after_the_first_page_reports_changes_between_pages() {
    for kind in kinds() {
        let store = Store::open(kind, 0).await;
        if !store.info.watch {
            continue;
        }
        store.write("a", 1).await;
        store.write("b", 1).await;
        let first = store.read_page(&ListQuery::new().limit(1)).await.unwrap();
        store.delete("a", None).await.unwrap();
        store.read_page(&ListQuery::new().after(first.found.cursor)).await.unwrap();
        store.write("b", 2).await;

        assert_eq!(changed_keys(&store, first.position, 2).await, ["a", "b"], "{kind:?}");
    }
}
