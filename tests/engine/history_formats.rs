//! Tests the readers for the histories of Jepsen and Porcupine, and the search on their values.

use plimsoll::check::search::{Limits, SearchResult, check_values};
use plimsoll::history::formats::{Recording, read};
use plimsoll::history::jepsen::JepsenHistory;

use crate::helpers::histories::Dice;

fn parse(text: &str) -> JepsenHistory {
    match read(text.as_bytes()) {
        Ok(Recording::Jepsen(history)) => history,
        other => panic!("{text}: {other:?}"),
    }
}

fn is_linearizable(text: &str) -> bool {
    match check_values(&parse(text).calls, Limits::default()) {
        SearchResult::Linearizable => true,
        SearchResult::Violated(_) => false,
        SearchResult::Undecided(limit) => panic!("{limit}"),
    }
}

/// Writes one line for each event of a list such as `0 invoke write 1; 0 ok write 1`.
fn lines(events: &str, line: impl Fn([&str; 4]) -> String) -> String {
    let fields = events.split(';').map(|event| event.trim().splitn(4, ' ').collect::<Vec<_>>());
    fields.map(|fields| line(fields.try_into().unwrap()) + "\n").collect()
}

fn edn(events: &str) -> String {
    lines(events, |[p, t, f, v]| format!("{{:process {p}, :type :{t}, :f :{f}, :value {v}}}"))
}

fn json(events: &str) -> String {
    lines(events, |[p, t, f, v]| {
        let v = v.replace(' ', ",").replace("nil", "null");
        format!(r#"{{"process":{p},"type":"{t}","f":"{f}","value":{v}}}"#)
    })
}

fn log(events: &str) -> String {
    lines(events, |[p, t, f, v]| format!("INFO  jepsen.util - {p}\t:{t}\t:{f}\t{v}"))
}

fn table(events: &str) -> String {
    lines(events, |[p, t, f, v]| format!("{p}\t:{t}\t:{f}\t{v}"))
}

/// Writes the events in every form but Porcupine's log.
fn forms(events: &str) -> Vec<String> {
    let objects: Vec<serde_json::Value> =
        json(events).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let each_line = |write: &dyn Fn(&str) -> String| -> String {
        table(events).lines().map(|line| write(line) + "\n").collect()
    };
    let noise = "INFO\t[main] jepsen.core: Running test:\n{:name \"x\"\n :level :info\n 1 :n1\n \
        :done #object[jepsen.util.Forgettable 0x1]}\nINFO\t[main] jepsen.util: 3 retries left\n";
    let logged = |prefix: &str| noise.to_owned() + &each_line(&|line| format!("{prefix}{line}"));
    let json_log = |line: &str| {
        serde_json::json!({"logger_name": "jepsen.print", "message": line}).to_string()
    };
    vec![
        edn(events),
        format!("[{}]", edn(events).replace('\n', "")),
        format!("(\n{})", edn(events)),
        json(events),
        serde_json::to_string(&objects).unwrap(),
        serde_json::to_string_pretty(&objects).unwrap(),
        table(events),
        table(events).replace('\t', "   "),
        logged("2026-01-02 03:04:05,006{GMT}\tINFO\t[jepsen worker 0] jepsen.print: "),
        logged("2026-01-02 03:04:05,006{GMT}\tINFO\t[jepsen worker 0] jepsen.util: [ 17 ] "),
        logged("INFO [2026-01-02 03:04:05,006] jepsen worker 0 - jepsen.util "),
        each_line(&json_log),
    ]
}

/// Returns the events of operations that succeed one after another.
fn in_turn(operations: &[&str]) -> String {
    let events: Vec<_> = operations.iter().map(|it| format!("0 invoke {it}; 0 ok {it}")).collect();
    events.join(";")
}

#[test]
fn all_formats_give_the_same_verdicts() {
    let late = "1 invoke write 2; 1 info write 2;";
    let keys = "0 invoke write [7 1]; 0 ok write [7 1]; 0 invoke cas [7 [1 2]]; 0 ok cas [7 [1 2]]";
    for (events, expected) in [
        (in_turn(&["read nil", "write 1", "cas [1 2]", "write 1", "cas [1 3]", "read 3"]), true),
        (in_turn(&["write 1", "cas [2 3]"]), false),
        (in_turn(&["write 1", "read nil"]), false),
        (in_turn(&["cas [nil 1]", "write nil", "write nil", "read nil"]), true),
        (in_turn(&["write 1", "write nil", "read 1"]), false),
        (late.to_owned() + &in_turn(&["write 1", "read 1", "read 2"]), true),
        (late.to_owned() + &in_turn(&["read 2", "write 1", "read 2"]), false),
        ("1 invoke write 2; 1 fail write 2;".to_owned() + &in_turn(&["read 2"]), false),
        (format!("{keys}; 0 invoke read [8 nil]; 0 ok read [8 nil]"), true),
        (format!("{keys}; 0 invoke read [7 nil]; 0 ok read [7 1]"), false),
    ] {
        for text in forms(&events).into_iter().chain([log(&events)]) {
            assert_eq!(is_linearizable(&text), expected, "{text}");
            let edited = format!("\u{feff}\r\n{}", text.replace('\n', "\r\n \r\n"));
            assert_eq!(is_linearizable(&edited), expected, "{edited}");
            assert_eq!(is_linearizable(text.trim_end()), expected, "{text}");
        }
    }
}

#[test]
fn carriage_return_alone_hides_no_event() {
    let events = in_turn(&["write 1", "read 2"]);
    let commented = format!("; A comment\n{}", edn(&events));
    for text in forms(&events).into_iter().chain([log(&events), commented]) {
        assert!(!is_linearizable(&text.replace('\n', "\r")), "{text}");
    }
}

#[test]
fn failed_cas_is_a_failed_comparison_only_in_the_log_of_porcupine() {
    let events = in_turn(&["write 1"]) + "; 0 invoke cas [1 2]; 0 fail cas [1 2]";
    assert!(forms(&events).iter().all(|text| is_linearizable(text)));
    assert!(!is_linearizable(&log(&events)));
    assert!(is_linearizable(&log(&(events + " :no-leader"))));
}

#[test]
fn key_value_format_reads_an_absent_key_as_empty() {
    let history = |key: &str| {
        format!(
            r#"; A comment
            {{:process 0, :type :invoke, :f :put, :key "a", :value "x \"y\""}}
            {{:process :nemesis, :type :info, :f :cut, :value {{"n1" #{{"n2"}}, [1] \]}}}}
            #jepsen.history.Op{{:process 0, :type :ok, :f :put, :key "a", :time 1.5 #_ :old}}
            {{:process 0, :type :invoke, :f :get, :key "{key}", :value nil}}
            {{:process 0, :type :ok, :f :get, :key "{key}", :value ""}}"#
        )
    };
    assert!(is_linearizable(&history("b")));
    assert!(!is_linearizable(&history("a")));
}

#[test]
fn ignored_fields_may_contain_anything_that_clojure_prints() {
    let deep = format!("{}#{{\"]\"}}{}", "[#tag ".repeat(500), "]".repeat(500));
    let printed = [
        r#"#object[java.net.Socket 0x5f3a "Socket[addr=n1,port=1]"]"#,
        "#error {\n :cause \"x\"\n :via\n [{:type java.io.IOException\n :at [a$b invoke nil -1]}]}",
        "#<SocketTimeoutException java.net.SocketTimeoutException: a -> b (\"c>",
        "#<Atom@1f: #<Object [x>>",
        r#"#"\d+\.\"[""#,
        "#'jepsen.core/run!",
        "#:db{:id 1}",
        "^{:line 1} [1]",
        r#"[##Inf ##NaN 1/3 1.5M 99999999999999999999N \newline \" \é (1 2 ...) # @a 'b]"#,
        r#"{1 :a, "1" :b, :c :d e}"#,
        r#""\ud83d\ude00 \0""#,
        ":connection refused by 2 peers",
        "#",
        &deep,
    ];
    for (printed, read) in printed.into_iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let rest = format!("1 invoke read nil; 1 ok read {read}");
        let maps = format!(
            "{{:value {printed}, :process :nemesis, :type :info, :f [:a :b]}}
             {{:process 0, :extra {printed}, :type :invoke, :f :write, :value 1}}
             {{:value {printed}, :process 0, :type :info, :f :write, :error {printed}}}\n{}",
            edn(&rest)
        );
        let columns = format!(
            ":nemesis\t:info\t[:a :b]\t{printed}\n0\t:invoke\t:write\t1\n\
             0\t:info\t:write\t{printed}\t{printed} \"(\n\tat Client.java\n{}",
            table(&rest)
        );
        assert_eq!(is_linearizable(&maps), read == 1, "{maps}");
        assert_eq!(is_linearizable(&columns), read == 1, "{columns}");
    }
}

#[test]
fn history_of_another_kind_is_refused_by_name() {
    for (operation, kind) in [
        ("transfer 5", "a bank history"),
        ("read-balance 5", "a bank history"),
        ("add 1", "a set or counter history"),
        ("incr 1", "a counter history"),
        ("enqueue 1", "a queue history"),
        ("acquire nil", "a mutex history"),
        ("append 1", "a list-append history"),
        (r#"txn [["r" 1 nil] ["append" 1 2]]"#, "a list-append history"),
        (r#"read [["r" 1 nil] ["r" 2 nil]]"#, "a history of transactions"),
        ("read {}", "a bank history"),
        ("read [1 2 3]", "a set or list history"),
        ("fly 1", "another kind of history"),
    ] {
        for text in forms(&in_turn(&["write 1", operation])) {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.message().contains(&format!("looks like {kind}")), "{text}: {error}");
        }
    }
    assert!(is_linearizable(&edn(&in_turn(&["write {:a 1}", "read {:a 1}"]))));
    assert!(!is_linearizable(&edn(&in_turn(&["write 1", "read 1", "read [1 2 3]"]))));
}

#[test]
fn damaged_file_is_rejected_with_the_cause() {
    let events = in_turn(&["write 1"]);
    let utf16 = format!("\u{feff}{}", table(&events));
    let after_table = |line: &[u8]| [table(&events).as_bytes(), line].concat();
    for (bytes, problem) in [
        (utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(), "line 1: the file is UTF-16"),
        (b"\x1f\x8b\x08".to_vec(), "line 1: the file is compressed"),
        (after_table(b"1\t:inv"), "line 3: the event has no f"),
        (after_table(b"1\t:invoke\t:write"), "line 3: the event has no value"),
        (after_table(b"1\t:invoke\t:write\t\"\xe9\""), "line 3: the text is not UTF-8"),
        (after_table(b"1\t:invoke\t:write\ta b"), "line 3: the column value has several values"),
        (after_table(b"\t:ok\t:read\t2"), "line 3: an event must have the columns"),
        (edn("0 invoke write #<Object>").into(), "line 1: an object of Java is not a value"),
        (edn("0 invoke write :a b").into(), "line 1: the field value has several values"),
        (format!("[{}", json(&events)).into(), "line 2: the input ends before ]"),
        (b"[\n{\n\"f\": 1,\n\"type\" 2}]".to_vec(), "line 4: invalid JSON: expected `:`"),
        (
            (log(&events) + "INFO jepsen.core - Running test:").into(),
            "line 3: a second test starts",
        ),
    ] {
        let error = read(bytes.as_slice()).unwrap_err();
        assert!(error.message().starts_with(problem), "{problem}: {error}");
    }
}

#[test]
fn invalid_event_is_rejected_with_its_line() {
    let first = edn("0 invoke read nil");
    for (second, problem) in [
        (edn("0 invoke read nil"), "process 0 has not completed its operation of line 1"),
        (edn("1 ok read 1"), "process 1 completes an operation without invoking it"),
        (edn("0 ok write 1"), "process 0 invoked another operation in line 1"),
        (edn("1 invoke txn 1"), "f: \":txn\" is not supported"),
        (edn("1 invoke append 1"), "the value of an append must be a string"),
        (edn("1 invoke cas 1"), "the value of a cas must be [old new]"),
        (edn("0 done read 1"), "type: \":done\" is unknown"),
        (edn("-1 invoke read nil"), "process: -1 is invalid"),
        ("{:process 0 :type :ok :f :read}".into(), "the event has no value"),
        ("{:process 0 :process 1}".into(), "the key process occurs twice"),
        ("{:process 0".into(), "the input ends before }"),
        ("{:error \"text\n\n".into(), "a string has no closing quote"),
        ("]".into(), "unexpected ]"),
        (r#"{"process": 0}"#.into(), "this is JSON, not EDN; write one object per line"),
        ("[".repeat(100_000), "values are nested more than 64 deep"),
        ("#tag ".repeat(100_000), "values are nested more than 64 deep"),
    ] {
        let error = read(format!("{first}{second}").as_bytes()).unwrap_err();
        assert!(error.message().starts_with(&format!("line 2: {problem}")), "{error}");
    }
}

#[test]
fn history_that_would_be_misread_is_rejected() {
    let backwards = r#"{"process":0,"type":"invoke","f":"read","index":2}
        {"process":1,"type":"invoke","f":"read","index":1}"#;
    for (text, problem) in [
        (json(&in_turn(&["write 9223372036854775808"])), "does not fit a signed 64-bit integer"),
        (json(&in_turn(&["write -99999999999999999999"])), "does not fit a signed 64-bit integer"),
        (edn(&in_turn(&["write [1 2]", r#"read ["1" nil]"#])), r#"key "1" occurs with two types"#),
        (backwards.to_owned(), "index 1 follows 2; sort the events"),
    ] {
        let error = read(text.as_bytes()).unwrap_err();
        assert!(error.message().contains(problem), "{error}");
    }
    assert!(is_linearizable(&json(&in_turn(&["write 9223372036854775807"]))));
}

#[test]
fn damaged_edn_never_panics() {
    let text = edn(&in_turn(&["write \"a\\u0041\"", "cas [#{1} {:a \\b}]"])).into_bytes();
    let mut dice = Dice::new(1);
    for _ in 0..5_000 {
        let mut text = text[..=dice.below(text.len())].to_vec();
        let position = dice.below(text.len());
        text[position] = b"\\\"#_[]{}(;\n\xff"[dice.below(12)];
        if let Err(error) = read(text.as_slice()) {
            assert!(error.message().starts_with("line "), "{error}");
        }
    }
}

#[test]
fn violation_shows_values_and_lines() {
    let history = parse(&edn(&in_turn(&["write 1", "write 2", "cas [1 3]"])));
    let result = check_values(&history.calls, Limits::default());
    let SearchResult::Violated(violation) = result else { panic!("{result:?}") };
    assert!(violation.explanation.contains("\"register\" holds 2 (written by call 2)"));
    let calls: Vec<_> = violation.calls.iter().map(|call| history.describe(call)).collect();
    assert_eq!(calls[0], "call 1, process 0, lines 1 to 2: write 1 -> ok");
    assert_eq!(calls[2], "call 3, process 0, lines 5 to 6: cas [1,3] -> ok");
}
