//! Tests values in JSONB, SQLite's binary form of JSON.

use plimsoll::value::{Table, Value};

use super::Fixture;
use crate::support::shapes::with_null;

fn list(items: impl IntoIterator<Item = Value>) -> Value {
    Value::Table(items.into_iter().enumerate().map(|(i, item)| (i as i64 + 1, item)).collect())
}

/// The length of this text is what its first byte stands for as a header of JSONB.
#[tokio::test]
async fn short_payload_means_the_same_to_other_programs() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    let object = |value| Value::Table([("a", value)].into_iter().collect::<Table>());
    for (value, json) in [
        (3123.into(), "3123"),
        (9999.into(), "9999"),
        (3.25.into(), "3.25"),
        (50.5.into(), "50.5"),
        (list([1.into(), 23.into()]), "[1,23]"),
        (object(Value::from(12)), "{\"a\":12}"),
        (list([7.into()]), "[7]"),
        ("a word".into(), "\"a word\""),
    ] {
        store.set("k", value.clone(), None).await.unwrap();
        assert_eq!(store.get("k").await, Ok(Some(value)), "{json}");
        let read = "SELECT json(value), rtrim(value) FROM kv_store";
        let row = fixture
            .other_program()
            .query_row(read, (), |row| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?)));
        // The blank hides the text from every version that looks for JSONB, by its length alone.
        let (parsed, text) = row.unwrap();
        assert_eq!((parsed.as_str(), text.as_str()), (json, json));
        let header = isize::from(json.as_bytes()[0] >> 4);
        let length = "SELECT length(value) FROM kv_store";
        let length: isize =
            fixture.other_program().query_row(length, (), |row| row.get(0)).unwrap();
        assert_ne!(length, 1 + header, "{json}");
    }
}

#[tokio::test]
async fn payload_written_without_the_blank_keeps_its_value() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    for (json, value) in
        [("3123", 3123.into()), ("3.25", 3.25.into()), ("[1,23]", list([1.into(), 23.into()]))]
    {
        fixture.run(&format!(
            "INSERT OR REPLACE INTO kv_store VALUES ('k', CAST('{json}' AS BLOB), NULL)"
        ));
        assert_eq!(store.get("k").await, Ok(Some(value)), "{json}");
    }
}

#[tokio::test]
async fn jsonb_of_other_programs_is_read() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    store.set("k", list([1.into()]), None).await.unwrap();
    fixture.run("UPDATE kv_store SET value = jsonb_set(value, '$[1]', 'two')");
    assert_eq!(store.get("k").await, Ok(Some(list([1.into(), "two".into()]))));
    for (literal, value) in [
        ("jsonb('[]')", Table::list().into()),
        ("jsonb('[1.5,true,null,\"x\"]')", {
            let items: Table =
                [(1, 1.5.into()), (2, true.into()), (4, Value::from("x"))].into_iter().collect();
            with_null(3, items.into())
        }),
        (
            "jsonb('\"a text of more than a few letters\"')",
            "a text of more than a few letters".into(),
        ),
    ] {
        fixture.run(&format!("UPDATE kv_store SET value = {literal}"));
        assert_eq!(store.get("k").await, Ok(Some(value.clone())), "{literal}");
        let page = store.list(&plimsoll::entry::ListQuery::new()).await.unwrap();
        assert_eq!(page.items[0].value, value, "{literal}");
    }
    // Words that are no JSON stay errors, even where their length fits.
    for word in ["whatever", "gabcdef", "hello"] {
        fixture.run(&format!("UPDATE kv_store SET value = CAST('{word}' AS BLOB)"));
        store.get("k").await.expect_err(word);
    }
}
