//! A script that reads a document and writes it back changes only what it has touched.

use plimsoll::json::payload;
use plimsoll::lua::mlua::Lua;
use plimsoll::{Config, MemoryOptions, Plimsoll};

use crate::support::program::{finish, plimsoll};

const PRELUDE: &str = "local s = assert(require('store').get('app:cache'))";

/// Returns JSON with double quotes, in which `BYTES` has become the bytes `a`.
fn expanded(json: &str) -> String {
    json.replace("BYTES", "{'$plimsoll':'bytes','hex':'61'}").replace('\'', "\"")
}

/// Stores a document under `k`, runs a script, and checks the document under `out`.
async fn check(stored: &str, script: &str, expected: &str) {
    let config = Config::builder().memory("app:cache", MemoryOptions::default()).build();
    let engine = Plimsoll::open(config.unwrap()).await.unwrap();
    let (store, lua) = (engine.store("app:cache").await.unwrap(), Lua::new());
    plimsoll::lua::install(&lua, &engine).unwrap();
    store.set("k", payload::decode(expanded(stored).as_bytes()).unwrap(), None).await.unwrap();

    lua.load(format!("{PRELUDE} {script}")).exec_async().await.unwrap();
    let written = payload::encode(&store.get("out").await.unwrap().unwrap()).unwrap();
    assert_eq!(String::from_utf8(written).unwrap(), expanded(expected), "{stored}: {script}");
}

#[tokio::test]
async fn document_passes_unchanged_from_each_read_to_each_write() {
    let document = "{'a':[null,1,null],'b':BYTES,'c':['a',BYTES,'a'],'d':[[],{}],'e':null,\
                    'f':{'$plimsoll':'table','i:1':1},'g':{'$plimsoll':'table','i:1':null}}";
    let reads = [
        "local v = s:get('k')",
        "local v = s:entry('k').value",
        "local v = s:list().items[1].value",
        "local v = s:get_many({'k'}).k",
        "local v = s:put('l', s:get('k')).value",
        "local v = s:update('k', function(old) return old end)",
        "local w = s:watch() s:set('l', s:get('k')) local v = w:next().events[1].entry.value",
    ];
    let writes = [
        "assert(s:set('out', v))",
        "assert(s:put('out', v, {only_if_absent = true}))",
        "assert(s:set_many({out = v}))",
        "assert(s:transact({{op = 'put', key = 'out', value = v}}))",
        "assert(s:update('out', function() return v end))",
        "assert(s:set('out', {a = {1}})) assert(s:update('out', function() return v end))",
        "assert(s:update('out', function(old) return old end, {default = v}))",
    ];
    for read in reads {
        for write in writes {
            check(document, &format!("{read} collectgarbage() {write}"), document).await;
        }
    }
}

#[tokio::test]
async fn changed_table_keeps_the_rest_of_its_shape() {
    for (stored, change, expected) in [
        ("{'a':null,'b':null}", "v.a = 1", "{'a':1,'b':null}"),
        ("{'a':1,'b':null}", "v.a = nil", "{'b':null}"),
        ("{'a':[1]}", "table.remove(v.a)", "{'a':[]}"),
        ("{'a':[]}", "v.a.x = 1", "{'a':{'x':1}}"),
        ("{'a':{}}", "v.a[1] = 1", "{'a':[1]}"),
        ("[1,null,3,null]", "v[1] = nil", "[null,null,3,null]"),
        ("[1,null]", "v[2] = 2 v[3] = 3", "[1,2,3]"),
        ("[1,2,3]", "v[2] = nil", "{'$plimsoll':'table','i:1':1,'i:3':3}"),
        ("[1,null]", "v[1000000000] = 2", "{'$plimsoll':'table','i:1':1,'i:1000000000':2}"),
        ("['x',BYTES]", "table.remove(v, 1)", "[BYTES]"),
        ("{'a':BYTES,'b':BYTES}", "v.a = 'b' v.c = 'a'", "{'a':'b','b':BYTES,'c':'a'}"),
        ("[{'a':null},{'b':null}]", "v[1], v[2] = v[2], v[1]", "[{'b':null},{'a':null}]"),
        // A new table has no shape, but the tables in it keep theirs.
        ("{'a':null,'b':[]}", "v = {b = v.b}", "{'b':[]}"),
        ("{'a':{'x':1,'y':null}}", "v.a = {x = 1}", "{'a':{'x':1}}"),
    ] {
        let script = format!("local v = s:get('k') {change} assert(s:set('out', v))");
        check(stored, &script, expected).await;
    }
}

#[tokio::test]
async fn shapes_are_invisible_and_end_with_their_tables() {
    let script = "
        local v = s:get('k')
        assert(getmetatable(v) == nil and getmetatable(v.a) == nil and next(v, 'a') == nil)
        local function used_after(reads)
          for _ = 1, reads do s:get('k') if _ % 100 == 0 then collectgarbage() end end
          collectgarbage()
          return collectgarbage('count')
        end
        local before = used_after(200)
        assert(used_after(5000) < before + 100)
        assert(s:set('out', v))";
    check("{'a':[],'b':null}", script, "{'a':[],'b':null}").await;
}

#[test]
fn shapes_of_dropped_tables_do_not_fill_a_sandbox() {
    let folder = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| finish(&mut plimsoll(folder.path(), arguments), b"");
    let nulls = String::from_iter((0..50).map(|number| format!(r#""field{number}":null,"#)));
    let items = vec![r#"{"o":null,"t":[]}"#; 100].join(",");
    let document = format!(r#"{{{nulls}"items":[{items}]}}"#);
    assert_eq!(run(&["set", "app:records", "k", &document, "--json"]).code, 0);

    let script =
        "local s = require('store').get('app:records') for _ = 1, 300 do assert(s:get('k')) end";
    std::fs::write(folder.path().join("s.lua"), script).unwrap();
    let ran = run(&["run", "--sandbox", "--memory", "1MiB", "--time", "60s", "s.lua"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
}
