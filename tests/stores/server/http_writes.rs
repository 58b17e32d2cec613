//! Tests the conditions of `PUT` and `DELETE` against RFC 9110, also with other writers and request ids.

use futures_util::future::join_all;
use plimsoll::error::Outcome;

use super::Served;
use super::http_client::Http;

const STORE: &str = "/v1/stores/app:deployments";
const KEY: &str = "/v1/stores/app:deployments/entries/k";

/// Returns a function that adds the request id with a number to a client.
async fn open_session(http: &Http) -> impl Fn(&Http, usize) -> Http + use<> {
    let session = http.send("POST", &format!("{STORE}/sessions"), "").await.json();
    let session = session["session"].as_str().unwrap().to_owned();
    move |http, number| http.with("idempotency-key", &format!("{session}/{number}"))
}

#[tokio::test]
async fn write_happens_only_if_its_conditions_hold() {
    // `V` is the last version of the key. The statuses are for a PUT and a DELETE of a present key,
    // and then for both of an absent key.
    let rows: [(&[_], [u16; 4]); 17] = [
        (&[("if-match", "*")], [200, 200, 412, 412]),
        (&[("if-match", "W/\"V\"")], [200, 200, 412, 412]),
        (&[("if-match", "\"V-gzip\"")], [200, 200, 412, 412]),
        (&[("if-match", "W/\"V.bytes--zstd\"")], [200, 200, 412, 412]),
        (&[("if-match", "\"a\", \"0000000000000001-1\", \"V\"")], [200, 200, 412, 412]),
        (&[("if-match", "\"V\""), ("if-match", "\"0000000000000001-1\"")], [200, 200, 412, 412]),
        (&[("if-match", "\"a\"")], [412; 4]),
        (&[("if-match", "\"0\", \"V0\"")], [412; 4]),
        (&[("if-match", "\"018bcfe56800-00000002-00000000000000a1-0000000003\"")], [412; 4]),
        (&[("if-none-match", "*")], [412, 412, 201, 200]),
        (&[("if-none-match", "\"a\", W/\"V\"")], [412, 412, 201, 200]),
        (&[("if-none-match", "\"V0\"")], [200, 200, 201, 200]),
        (&[("if-none-match", "\"a\"")], [200; 4]),
        (&[("if-match", "\"V\""), ("if-none-match", "*")], [412; 4]),
        (&[("if-match", "*"), ("if-none-match", "\"V\"")], [412; 4]),
        (&[("if-match", "*"), ("if-none-match", "\"V0\"")], [200, 200, 412, 412]),
        (&[("if-unmodified-since", "Sat, 01 Jan 2000 00:00:00 GMT")], [200; 4]),
    ];
    let served = Served::memory().await;
    let (cache, key) = (served.cache().await, "/v1/stores/app:cache/entries/k");
    let cases = [("PUT", Some(1)), ("DELETE", Some(1)), ("PUT", None), ("DELETE", None)];
    for (headers, statuses) in rows {
        for ((method, before), status) in cases.into_iter().zip(statuses) {
            let version = cache.put("k", 1, Default::default()).await.unwrap().version.to_string();
            if before.is_none() {
                cache.delete("k", None).await.unwrap();
            }
            let http = headers.iter().fold(served.http(), |http, (name, value)| {
                http.with_line(name, &value.replace('V', &version))
            });
            let reply = http.send(method, key, "2").await;
            assert_eq!(reply.status, status, "{method} {before:?} {headers:?}: {reply:?}");

            let after = if status == 412 { before } else { (method == "PUT").then_some(2) };
            assert_eq!(cache.get("k").await.unwrap(), after.map(Into::into));
            if status == 412 {
                assert_eq!(reply.error().outcome(), Some(Outcome::None));
                assert_eq!(
                    reply.error().detail("version"),
                    before.map(|_| version.into()).as_ref()
                );
            }
        }
    }
}

#[tokio::test]
async fn store_without_conditional_writes_rejects_each_condition() {
    let served = Served::builtin().await;
    for store in ["records", "sessions"] {
        let key = format!("/v1/stores/app:{store}/entries/k");
        served.http().send("PUT", &key, "1").await;
        for (name, value) in [("if-match", "*"), ("if-match", "\"a\""), ("if-none-match", "*")] {
            for method in ["PUT", "DELETE"] {
                let reply = served.http().with(name, value).send(method, &key, "2").await;
                assert!(reply.text.contains("has no conditional writes"), "{reply:?}");
            }
        }
        assert_eq!(served.http().get(&key).await.json()["value"], 1);
    }
}

#[tokio::test]
async fn concurrent_updates_of_a_present_key_all_succeed_and_one_delete_does() {
    let served = Served::builtin().await;
    served.http().send("PUT", KEY, "0").await;
    let http = served.http().with("if-match", "*");
    for (method, successes) in [("PUT", 16), ("DELETE", 1)] {
        // Writes without a condition take no turn, so they make the others try again.
        let others = (1..successes).map(async |_| served.http().send("PUT", KEY, "2").await);
        let writes = (0..16).map(|_| http.send(method, KEY, "1"));
        let (replies, _) = tokio::join!(join_all(writes), join_all(others));
        let count = |status| replies.iter().filter(|reply| reply.status == status).count();
        assert_eq!((count(200), count(412)), (successes, 16 - successes), "{replies:?}");
    }
}

#[tokio::test]
async fn repetition_gets_the_first_answer_whatever_the_key_has_become() {
    let served = Served::builtin().await;
    let (plain, present) = (served.http(), served.http().with("if-match", "*"));
    let absent = plain.with("if-none-match", "*");
    let numbered = open_session(&plain).await;
    let writes = [(&present, "PUT"), (&present, "DELETE"), (&absent, "DELETE")];
    let mut number = 0;
    for (http, method) in writes {
        for (before, between) in [("PUT", "PUT"), ("PUT", "DELETE"), ("DELETE", "PUT")] {
            number += 1;
            plain.send(before, KEY, "1").await;
            let first = numbered(http, number).send(method, KEY, "2").await;
            assert!(matches!(first.status, 200 | 412), "{first:?}");
            plain.send(between, KEY, "3").await;

            let state = plain.get(KEY).await.text;
            let second = numbered(http, number).send(method, KEY, "2").await;
            assert_eq!((second.status, second.text), (first.status, first.text));
            assert_eq!(plain.get(KEY).await.text, state);
        }
    }

    let unless = numbered(&plain.with("if-none-match", "\"0000000000000001-1\""), 100);
    assert!(unless.send("PUT", KEY, "4").await.text.contains("also needs If-Match"));
}

#[tokio::test]
async fn write_with_a_request_id_that_loses_a_race_is_no_failed_condition() {
    let served = Served::builtin().await;
    let http = served.http().with("if-match", "*");
    let numbered = open_session(&served.http()).await;
    served.http().send("PUT", KEY, "0").await;
    let write = async |number| {
        let reply = numbered(&http, number).send("PUT", KEY, "1").await;
        (reply.status, reply.text)
    };
    let in_turns = join_all((1..=16).map(write)).await;
    assert!(in_turns.iter().all(|(status, _)| *status == 200), "{in_turns:?}");

    let interfere = async {
        loop {
            served.engine.store("app:deployments").await.unwrap().set("k", 2, None).await.unwrap();
        }
    };
    let lose = async {
        for number in 17..1_000 {
            let answer = write(number).await;
            if answer.0 != 200 {
                return (number, answer);
            }
        }
        panic!("no write has lost a race");
    };
    let (number, answer) = tokio::select! { lost = lose => lost, never = interfere => never };
    assert!(answer.0 == 409 && answer.1.contains(r#""outcome":"none""#), "{answer:?}");
    assert_eq!(write(number).await, answer);
}
