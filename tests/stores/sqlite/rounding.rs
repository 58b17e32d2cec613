//! Tests on every database that an update changes no number that another program has written.

use plimsoll::json::payload;
use plimsoll::store::{StoreHandle, UpdateOptions};
use plimsoll::value::{Table, Value};
use plimsoll::{Entry, ErrorKind, ListQuery, Outcome};

use super::Fixture;
use super::versions::open_with;

database_tests!(
    update_fails_if_it_would_change_a_number,
    update_keeps_numbers_that_a_float_holds,
    update_accepts_every_float_that_the_store_has_written
);

/// Opens a store in which another program has set the key `k` to this JSON.
async fn store_with_row(fixture: &Fixture, json: &str) -> StoreHandle {
    let store = open_with(fixture.patient_database(), fixture.options()).await.unwrap();
    store.set("k", 0, None).await.unwrap();
    fixture.run(&format!("UPDATE kv_store SET value = '{json}'"));
    store
}

/// Sets the field `n` of the key `k` to 2.
async fn update(store: &StoreHandle) -> plimsoll::Result<Entry> {
    let change = |old: Option<Value>| {
        let mut table = old.unwrap().as_table().unwrap().clone();
        table.insert("n", 2);
        Ok(table.into())
    };
    store.update("k", UpdateOptions::default(), change).await
}

#[tokio::main(flavor = "current_thread")]
async fn update_fails_if_it_would_change_a_number() {
    for number in [
        "12345678901234567891",
        "-9223372036854775809",
        "1234567890.123456789012",
        // The nearest floats have other last digits.
        "99999999999999.99",
        "9007199254740993.0",
        "0.10000000000000001",
        // A float holds this integer, but the row would then have a float.
        "100000000000000000000",
        "1e-400",
    ] {
        let fixture = Fixture::empty();
        let store = store_with_row(&fixture, &format!(r#"{{"n":1,"x":[{number}]}}"#)).await;
        let before = store.entry("k").await.unwrap();

        let increment = store.increment("k", 1, UpdateOptions::default()).await;
        for error in [update(&store).await.unwrap_err(), increment.unwrap_err()] {
            assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
            assert_eq!(error.outcome(), Some(Outcome::None));
            assert_eq!(error.detail("reason"), Some(&"rounded".into()), "{error}");
            assert!(error.message().contains(number), "{error}");
            assert!(error.message().contains("as a string"), "{error}");
        }
        assert_eq!(store.entry("k").await.unwrap(), before);
        assert_eq!(store.list(&ListQuery::new()).await.unwrap().items.len(), 1);

        store.set("k", Value::table(), None).await.unwrap();
        update(&store).await.unwrap();
    }
}

#[tokio::main(flavor = "current_thread")]
async fn update_keeps_numbers_that_a_float_holds() {
    let fixture = Fixture::empty();
    let row = r#"{"n":1,"x":[9223372036854775807,19.90,1E2,0.000,"12345678901234567891"]}"#;
    let store = store_with_row(&fixture, row).await;
    update(&store).await.unwrap();
    let json = payload::encode(&store.get("k").await.unwrap().unwrap()).unwrap();
    let expected = r#"{"n":2,"x":[9223372036854775807,19.9,100.0,0.0,"12345678901234567891"]}"#;
    assert_eq!(str::from_utf8(&json), Ok(expected));
}

#[tokio::main(flavor = "current_thread")]
async fn update_accepts_every_float_that_the_store_has_written() {
    let fixture = Fixture::empty();
    let store = store_with_row(&fixture, "{}").await;
    // Some powers of two have two shortest decimal forms.
    let mut floats = Table::new();
    for exponent in -1074..1024 {
        let power = f64::from(exponent).exp2();
        floats.push(power);
        floats.push(-power.next_down());
    }
    store.set("k", floats.clone(), None).await.unwrap();
    floats.insert("n", 2);
    assert!(update(&store).await.unwrap().value == floats.into());
}
