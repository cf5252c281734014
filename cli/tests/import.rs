//! Files that people bring to `duet import`, in the forms of the tools that write them: each gives
//! the right records, or a refusal that stores nothing and names the way.

use std::{fs, io::Write, path::Path};

use assert_cmd::Command;
use flate2::{Compression, write::GzEncoder};

struct Ended {
    code: Option<i32>,
    out: String,
    err: String,
}

fn duet(arguments: &[&str], input: &[u8]) -> Ended {
    let mut command = Command::new(assert_cmd::cargo::cargo_bin!("duet"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("DUET")) {
        command.env_remove(name);
    }
    // The user's own context must not be used.
    command.env("XDG_CONFIG_HOME", env!("CARGO_TARGET_TMPDIR"));
    let output = command.args(arguments).write_stdin(input).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Ended { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// Imports a file of this name and content without storing it.
fn try_import(name: &str, text: impl AsRef<[u8]>, options: &[&str]) -> Ended {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    fs::write(&path, text).unwrap();
    duet(&[&["import", "shop", path.to_str().unwrap(), "--dry-run"], options].concat(), b"")
}

/// The records as `duet export` would write them.
fn records(of: &[(&str, &str)]) -> String {
    let json = |text: &str| serde_json::Value::from(text);
    of.iter().map(|(key, value)| format!("{{\"key\":{},\"value\":{}}}\n", json(key), json(value))).collect()
}

fn reads(name: &str, text: impl AsRef<[u8]>, options: &[&str], expected: &[(&str, &str)]) {
    let ended = try_import(name, text, options);
    assert_eq!((ended.code, ended.out), (Some(0), records(expected)), "{name}: {}", ended.err);
}

#[track_caller]
fn refuses(name: &str, text: impl AsRef<[u8]>, options: &[&str], why: &[&str]) {
    let ended = try_import(name, text, options);
    assert_eq!((ended.code, &*ended.out), (Some(1), ""), "{name}: {}", ended.err);
    for why in why {
        assert!(ended.err.contains(why), "{name}: {why} in {}", ended.err);
    }
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut file = GzEncoder::new(Vec::new(), Compression::default());
    file.write_all(text).unwrap();
    file.finish().unwrap()
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
}

const CITIES: [(&str, &str); 2] = [("oslo", "Blåbær & 7"), ("rome", "a \"quoted\" word")];

#[test]
fn json_records_may_be_laid_out_in_any_way() {
    let one = "{\"key\":\"oslo\",\"value\":\"Blåbær & 7\"}";
    let two = "{\"value\":\"a \\\"quoted\\\" word\",\"key\":\"rome\"}";
    let pretty = "{\r\n  \"key\": \"oslo\",\r\n  \"value\": \"Blåbær & 7\"\r\n}\r\n{\n\t\"key\": \"rome\",\n\"value\":\n\"a \\\"quoted\\\" word\"\n}";
    for text in [
        format!("{one}\n{two}\n"),
        format!("\u{feff}{one}\r\n\r\n{two}"),
        format!("{one}{two}"),
        format!("[{one},\n{two}]\n"),
        format!("{{\"entries\":[{one},{two}],\"more\":false}}"),
        pretty.to_owned(),
    ] {
        reads("cities.json", &text, &[], &CITIES);
        reads("cities.txt", &text, &[], &CITIES);
        reads("cities", &text, &["--format", "jsonl"], &CITIES);
        reads("cities.jsonl.gz", gzip(text.as_bytes()), &[], &CITIES);
        reads("cities.jsonl", utf16(&text, u16::to_le_bytes), &[], &CITIES);
        reads("cities.jsonl.gz", gzip(&utf16(&text, u16::to_be_bytes)), &[], &CITIES);
        let piped = duet(&["import", "shop", "-", "--dry-run"], &gzip(text.as_bytes()));
        assert_eq!((piped.code, piped.out), (Some(0), records(&CITIES)), "{}", piped.err);
    }
    reads("empty.json", "", &[], &[]);
    reads("empty.csv", "\n", &[], &[]);
    reads("empty.tsv", "", &[], &[]);
    let binary = try_import("b.jsonl", "{\"key\":\"k\",\"value\":{\"base64\":\"/wA=\"}}", &[]);
    assert_eq!(binary.out, "{\"key\":\"k\",\"value\":{\"base64\":\"/wA=\"}}\n");
}

#[test]
fn a_fault_in_json_names_line_and_key() {
    let good = "{\"key\":\"a\",\"value\":\"1\"}\n";
    refuses(
        "a.jsonl",
        format!("{good}\n{{\"key\":\"b\"}}\n"),
        &[],
        &["a.jsonl: line 3: missing field `value` at column 11", "key b"],
    );
    refuses("a.jsonl", format!("{good}{{\"value\":\"b\"}}\n"), &[], &["line 2: missing field `key`"]);
    refuses(
        "a.jsonl",
        format!("{good}{{\"key\":\"b\",\"value\":[\"paid\"]}}"),
        &[],
        &["line 2", "key b", "a list", "jq -c '.value |= tostring'"],
    );
    refuses("a.jsonl", format!("{good}{{\"key\":\"b\",\"value\":7}}"), &[], &["key b", "a number", "tostring"]);
    refuses("a.jsonl", format!("{good}[\"b\",\"2\"]"), &[], &["line 2"]);
    refuses("a.jsonl", format!("{good}{{\"key\":\"b\",\"val"), &[], &["line 2", "ends in the middle"]);
    refuses("a.jsonl", format!("{good}{{\"key\":\"\",\"value\":\"x\"}}"), &[], &["line 2", "the key is empty"]);
    refuses("a.jsonl", b"{\"key\":\"a\",\"value\":\"K\xe4se\"}\n", &[], &["iconv -f WINDOWS-1252 -t UTF-8"]);
    refuses("a.jsonl", "k\tv\n", &[], &["line 1"]);
}

#[test]
fn exports_of_other_stores_are_read() {
    let consul = [("app/", "", 0), ("app/mode", "ZGFyaw==", 0), ("app/size", "MTI=", 7)]
        .map(|(key, value, flags)| format!("{{\"key\":\"{key}\",\"flags\":{flags},\"value\":\"{value}\"}}"));
    let settings = [("app/", ""), ("app/mode", "dark"), ("app/size", "12")];
    reads("kv.json", format!("[\n{}\n]", consul.join(",\n")), &[], &settings);
    reads("kv.jsonl", consul.join("\n"), &[], &settings);
    assert!(try_import("kv.jsonl", consul.join("\n"), &[]).err.contains("1 key has flags, which Duet does not keep"));
    let api = "[{\"LockIndex\":0,\"Key\":\"a\",\"Flags\":0,\"Value\":\"MQ==\",\"CreateIndex\":5},{\"Key\":\"b\",\"Flags\":0,\"Value\":null}]";
    reads("api.json", api, &[], &[("a", "1"), ("b", "")]);
    reads("kv.jsonl", "{\"key\":\"a\",\"value\":\"MQ==\",\"flags\":\"0\"}", &[], &[("a", "1")]);
    refuses("kv.jsonl", "{\"key\":\"a\",\"value\":\"not encoded\",\"flags\":0}", &[], &["key a", "base64", "jq"]);

    let etcd = "{\"header\":{\"revision\":8},\"kvs\":[{\"key\":\"L2E=\",\"create_revision\":2,\"mod_revision\":2,\"version\":1,\
                \"value\":\"b25lCnR3bw==\",\"lease\":55},{\"key\":\"L2I=\",\"create_revision\":3,\"mod_revision\":3,\"version\":1}],\
                \"count\":2}\n";
    reads("etcd.json", etcd.replace(",\"lease\":55", ""), &[], &[("/a", "one\ntwo"), ("/b", "")]);
    reads("etcd.json", etcd, &[], &[("/b", "")]);
    assert!(try_import("etcd.json", etcd, &[]).err.contains("1 key has a lease"));
    reads("none.json", "{\"header\":{\"revision\":8}}", &[], &[]);
    let limited = etcd.replace("\"count\"", "\"more\":true,\"count\"");
    assert!(try_import("etcd.json", limited, &[]).err.contains("does not have all keys"));
    refuses(
        "keys.json",
        "{\"header\":{},\"kvs\":[{\"key\":\"L2E=\",\"mod_revision\":2}],\"count\":1}",
        &[],
        &["no key has a value", "--keys-only"],
    );

    let dump = |key: &str, ttl: i32, kind: &str, value: &str| {
        format!("{{\"db\":0,\"key\":\"{key}\",\"ttl\":{ttl},\"type\":\"{kind}\",\"value\":{value},\"size\":1}}\n")
    };
    let strings = dump("a", -1, "string", "\"1\"") + &dump("b", 60, "string", "\"2\"");
    reads("redis.json", &strings, &[], &[("a", "1"), ("b", "2")]);
    assert!(
        try_import("redis.json", &strings, &[]).err.contains("1 key has an expiry time, which Duet does not keep")
    );
    let list = strings.clone() + &dump("jobs", -1, "list", "[\"x\"]");
    refuses("redis.json", list, &[], &["line 3", "key jobs is a list", "{key, value: (.value | tostring)}"]);
    let other = strings + &dump("c", -1, "string", "\"3\"").replace("\"db\":0", "\"db\":1");
    refuses("redis.json", other, &[], &["another database", "select(.db == 0)"]);

    reads("hash.json", "{\"type\":\"x\",\"size\":\"2\"}\n", &[], &[("type", "x"), ("size", "2")]);
}

#[test]
fn counters_sets_and_maps_are_read_element_by_element() {
    let exported = r#"{"key":"visits","type":"counter","counter":"-7"}
{"key":"tags","type":"set","member":"red"}
{"key":"cart","type":"map","field":"tea","field_value":"2"}
"#;
    let by_hand = r#"[{"key":"visits","counter":-7}, {"member":"red","key":"tags"},
        {"key":"cart","field":"tea","field_value":2}]"#;
    let of_redis = r#"{"db":0,"key":"tags","ttl":-1,"type":"set","value":["red"],"size":3}
        {"db":0,"key":"cart","ttl":-1,"type":"hash","value":{"tea":"2"},"size":4}"#;
    let without_counter = exported.split_once('\n').unwrap().1;
    for (text, expected) in [(exported, exported), (by_hand, exported), (of_redis, without_counter)] {
        let ended = try_import("typed.json", text, &[]);
        assert_eq!((ended.code, &*ended.out), (Some(0), expected), "{}", ended.err);
    }
    for (fields, why) in [
        (r#""counter":"many""#, "not a whole number"),
        (r#""counter":1.5"#, "has a fraction"),
        (r#""counter":9007199254740993"#, "put it in quotes"),
        (r#""member":null"#, "expected a string"),
        (r#""field":"tea""#, r#""field" with "field_value""#),
        (r#""counter":1,"member":"red""#, "expected one of"),
        (r#""type":"set""#, "is a set without its elements"),
    ] {
        refuses("typed.json", format!("{exported}{{\"key\":\"k\",{fields}}}\n"), &[], &["line 4", "key k", why]);
    }
}

#[test]
fn documents_without_a_key_are_refused_with_the_command_that_names_it() {
    let rows = "{\"id\":7,\"name\":\"ann\"}\n{\"id\":8,\"name\":\"bo\"}\n";
    refuses("users.jsonl", rows, &[], &["\"id\", \"name\"", "jq -c '{key: (.id | tostring), value: tojson}'"]);
    refuses("users.json", "[{\"id\":7},{\"id\":8}]", &[], &["jq -c '.[] | {key: (.id | tostring), value: tojson}'"]);
    refuses("settings.json", "{\"shop\":{\"port\":80}}", &[], &["one object", "paths("]);
    let item = "{\"Item\":{\"total\":{\"N\":\"4\"},\"pk\":{\"S\":\"cart\"}}}\n";
    let filter = "jq -c '.Item | {key: .pk.S, value: (del(.pk) | tojson)}'";
    refuses("items.json", item, &[], &["DynamoDB", filter]);
    refuses("items.json.gz", gzip(item.as_bytes()), &[], &["gzip -dc ", filter, "| duet import shop -"]);
    refuses("app.yaml", "shop:\n  port: 80\n", &[], &["YAML", "yq -c 'paths("]);
}

#[test]
fn csv_is_read_with_any_common_separator() {
    let cells = [
        ("price/tea", "4,50"),
        ("note", "she said \"two\"; then left"),
        ("address", "Road 1\nTown"),
        ("path", "C:\\temp\\new"),
        ("dash", "-"),
    ];
    let quoted = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
    for separator in [",", ";", "\t", "|"] {
        for end in ["\n", "\r\n"] {
            let rows: Vec<String> =
                cells.iter().map(|(key, value)| quoted(key) + separator + &quoted(value) + end).collect();
            let heading = format!("Key{separator}Value{end}");
            for name in ["a.csv", "a.CSV"] {
                reads(name, rows.concat(), &[], &cells);
                reads(name, format!("\u{feff}{heading}{}", rows.concat()), &[], &cells);
                reads(name, utf16(&format!("{heading}{}", rows.concat()), u16::to_le_bytes), &[], &cells);
                reads(name, format!("sep={separator}{end}{}", rows.concat()), &[], &cells);
                reads(name, gzip(rows.concat().as_bytes()), &[], &cells);
            }
            let piped = duet(&["import", "shop", "-", "--dry-run", "--format", "csv"], rows.concat().as_bytes());
            assert_eq!((piped.code, piped.out), (Some(0), records(&cells)), "{}", piped.err);
        }
    }
    reads("a.csv", "a;1;;\n;;;\n\nb;;;\n", &[], &[("a", "1"), ("b", "")]);
    reads("a.list", "a:1\nb:2\n", &["--delimiter", ":"], &[("a", "1"), ("b", "2")]);
    reads("a.csv", "1,ann,x\n2,bo,y\n", &["--columns", "2,1"], &[("ann", "1"), ("bo", "2")]);
    let columns = "id;Value;note;Key\n1;ann;;a\n2;bo;x;b\n";
    reads("a.csv", columns, &[], &[("a", "ann"), ("b", "bo")]);
    refuses("a.csv", columns.to_owned() + "3;c;d;e;f\n", &[], &["line 4", "5 columns"]);
    reads("a.csv", "key, value\na, 1 x\nb, \n   \nc,\"2\"\n", &[], &[("a", "1 x"), ("b", ""), ("c", "2")]);
    reads("a.csv", "a, 1\nb, 2\n", &[], &[("a", "1"), ("b", "2")]);
    reads("a.csv", "a, 1\nb,2\n", &[], &[("a", " 1"), ("b", "2")]);
    refuses("a.csv", "a, \"1\"\n", &[], &["line 1", "space before a quote", "skipinitialspace"]);
    refuses("a.csv", "a,1\nb,2,3\n", &[], &["line 2", "the row of b has 3 columns", "--columns 1,2"]);
    refuses("a.csv", "a;1;x\nb;2;y\n", &[], &["line 1", "the row of a has 3 columns"]);
    refuses("a.csv", "a,1\nb\n", &[], &["line 2", "one column"]);
    refuses("a.csv", "a,1\n,2\n", &[], &["line 2", "key is empty"]);
    refuses("a.csv", "a;1,5\nb;2,5\n", &[], &["--delimiter ','", "--delimiter ';'"]);
    refuses("a.csv", "a,\"1\" x\n", &[], &["line 1", "closing quote"]);
    refuses("a.csv", "a,1\nb,\"2\nc,3\n", &[], &["line 2", "closing quote"]);
    refuses("a.csv", b"a;K\xe4se\n", &[], &["line 1", "iconv -f WINDOWS-1252 -t UTF-8", "--format csv"]);
    refuses("a.csv", "\"a\",\"1\",\"b\",\"2\"\n", &[], &["redis-cli --json"]);
}

#[test]
fn a_first_row_that_may_be_a_heading_is_asked_about() {
    let rows = "city,people\nrome,3\nparis,2\noslo,1\n";
    refuses("a.csv", rows, &[], &["line 1", "--no-heading", "--heading"]);
    reads("a.csv", rows, &["--heading"], &[("rome", "3"), ("paris", "2"), ("oslo", "1")]);
    reads("a.csv", "key,value\na,1\n", &["--no-heading"], &[("key", "value"), ("a", "1")]);
    refuses("a.csv", "id,name\n7,ann\n", &[], &["--no-heading"]);
    refuses("a.csv", "Stock list,\n,\nkey,value\na,1\n", &[], &["line 3", "heading"]);
    assert!(try_import("a.csv", "key,value\na,1\n", &[]).err.contains("the first row names the columns"));
}

#[test]
fn tabs_separate_what_duet_and_what_spreadsheets_write() {
    // An export of Duet.
    reads(
        "a.tsv",
        "a\tone\\ntwo\nkey\tvalue\nq\t\"text\"\n",
        &[],
        &[("a", "one\ntwo"), ("key", "value"), ("q", "\"text\"")],
    );
    reads("a.tsv", "key\tvalue\n", &[], &[("key", "value")]);
    reads("a.tsv", "\u{feff}a\t1\r\n\r\nb\t2", &[], &[("a", "1"), ("b", "2")]);
    // Spreadsheets.
    reads("a.txt", utf16("key\tvalue\r\nname\tKäse\r\n", u16::to_le_bytes), &[], &[("name", "Käse")]);
    reads("a.txt", "path\tC:\\temp\\new\r\n", &[], &[("path", "C:\\temp\\new")]);
    reads(
        "a.txt",
        "note\t\"say \"\"hi\"\"\"\nb\t\"two\nlines\"\n",
        &[],
        &[("note", "say \"hi\""), ("b", "two\nlines")],
    );
    reads("a.tsv", "a\t1\t\t\n\t\t\n  \nb\t2\t\t\n", &[], &[("a", "1"), ("b", "2")]);
    reads("a.txt", "\"a\tb\"\t1\nc\t2\n", &[], &[("a\tb", "1"), ("c", "2")]);
    reads("a.tsv", "value\tkey\n1\ta\n", &["--columns", "2,1"], &[("a", "1")]);
    // It cannot be told.
    for (name, separator) in [("a.tsv", "\t"), ("a.csv", ",")] {
        let titled = format!("Stock list{separator}\n{separator}\na{separator}1\n");
        refuses(name, &titled, &[], &["line 1", "title", "--heading"]);
        reads(name, &titled, &["--heading"], &[("a", "1")]);
        reads(name, &titled, &["--no-heading"], &[("Stock list", ""), ("a", "1")]);
        reads(name, format!("flag{separator}\na{separator}1\n"), &[], &[("flag", ""), ("a", "1")]);
    }
    refuses("a.tsv", "value\tkey\n1\ta\n", &[], &["line 1", "--columns 2,1"]);
    refuses("a.tsv", "a\t1\0\n", &[], &["line 1", "zero byte"]);
    refuses("a.tsv", "path\tC:\\temp\\new\n", &[], &["line 1", "--format csv", "--format tsv"]);
    refuses("a.tsv", "a\t\\d+\n", &[], &["line 1", "--format csv"]);
    reads("a.tsv", "path\tC:\\temp\n", &["--format", "csv"], &[("path", "C:\\temp")]);
    reads("a.tsv", "path\tC:\\temp\n", &["--format", "tsv"], &[("path", "C:\temp")]);
    refuses("a.tsv", "a\t1\t2\n", &[], &["line 1", "3 columns", "--columns"]);
    refuses("a.txt", b"a\tK\xe4se\r\n", &[], &["line 1", "iconv -f WINDOWS-1252"]);
    // etcdctl without -w json.
    refuses("a.txt", "/conf/port\n8080\n", &[], &["-w json"]);
}

#[test]
fn settings_are_read_where_all_programs_agree() {
    let text = "# of the shop, level=test\nNAME=\"Corner Shop\"\nexport PORT=8080\nURL=https://a.example/?a=1&b=2\nMOTTO=\n\
                DIR=C:\\temp\\new\nHASH='a $1 #b'\r\n";
    let settings = [
        ("NAME", "Corner Shop"),
        ("PORT", "8080"),
        ("URL", "https://a.example/?a=1&b=2"),
        ("MOTTO", ""),
        ("DIR", "C:\\temp\\new"),
        ("HASH", "a $1 #b"),
    ];
    for name in [".env", "app.env", ".env.local"] {
        reads(name, text, &[], &settings);
    }
    reads("settings", text, &["--format", "env"], &settings);
    for unclear in ["A=$HOME", "A=\"a\\nb\"", "A=1 # one", "A= 1", "A=it's", "A=\"two", "A", "1A=2", "A B=2"] {
        refuses(".env", format!("B=1\n{unclear}\n"), &[], &["line 2"]);
    }
}

#[test]
fn files_that_are_no_text_are_named() {
    refuses("a.xlsx", b"PK\x03\x04\x14\0", &[], &["spreadsheet", "CSV"]);
    refuses("a.jsonl.zst", b"\x28\xb5\x2f\xfd\x04", &[], &["zstdcat ", "| duet import shop -"]);
    refuses("a.jsonl", b"{\0\"\0", &[], &["iconv -f UTF-16LE"]);
    refuses("a.txt", "╭────╮\n│ Contents │\n", &[], &["nats kv get"]);
    let mut cut = gzip(b"{\"key\":\"a\",\"value\":\"1\"}\n");
    cut.truncate(20);
    refuses("a.jsonl.gz", cut, &[], &["a.jsonl.gz"]);
    let missing = duet(&["import", "shop", "/nonexistent/a.csv", "--dry-run"], b"");
    assert_eq!(missing.code, Some(1));
    assert!(missing.err.contains("/nonexistent/a.csv") && !missing.err.contains("--state"), "{}", missing.err);
}

/// The commands that refusals name are run as they stand.
#[test]
#[ignore = "make test-all: needs other programs"]
fn the_named_commands_lead_to_the_records() {
    let lead = |name: &str, text: &[u8], expected: &[(&str, &str)]| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        let refused = duet(&["import", "shop", path.to_str().unwrap(), "--dry-run"], b"");
        let (_, command) =
            refused.err.split_once("To convert it:\n").unwrap_or_else(|| panic!("{name}: {}", refused.err));
        let (convert, import) = command.trim().rsplit_once(" | duet import shop -").unwrap();
        let converted = std::process::Command::new("sh").args(["-c", convert]).output().unwrap();
        assert!(converted.status.success(), "{convert}: {}", String::from_utf8_lossy(&converted.stderr));
        let options: Vec<&str> = import.split_whitespace().collect();
        let read = duet(&[&["import", "shop", "-", "--dry-run"], &options[..]].concat(), &converted.stdout);
        assert_eq!((read.code, read.out), (Some(0), records(expected)), "{convert}: {}", read.err);
    };
    lead(
        "it's.jsonl",
        b"{\"id\":7,\"n\":null}\n{\"id\":8}\n",
        &[("7", "{\"id\":7,\"n\":null}"), ("8", "{\"id\":8}")],
    );
    lead("a.json", b"{\"a\":{\"b\":[true,null]},\"c\":\"x\"}", &[("a/b/0", "true"), ("a/b/1", "null"), ("c", "x")]);
    lead(
        "a.json.gz",
        &gzip(b"{\"Item\":{\"pk\":{\"S\":\"k\"},\"n\":{\"N\":\"1\"}}}"),
        &[("k", "{\"n\":{\"N\":\"1\"}}")],
    );
    lead("a.json", b"[{\"key\":\"a\",\"value\":[1]}]", &[("a", "[1]")]);
    lead("a.json", b"{\"db\":0,\"key\":\"a\",\"ttl\":-1,\"type\":\"list\",\"value\":[\"x\"]}", &[("a", "[\"x\"]")]);
    lead("a.csv", b"\xe4;\x80\n", &[("ä", "€")]);
    lead("a.csv", b"a; \"1; 2\"\n", &[("a", "1; 2")]);
    lead("a.json", b"[{\"key\":\"a\",\"value\":null},{\"key\":\"b\",\"value\":\"1\"}]", &[("b", "1")]);
    lead("a.txt", b"\xe4\tC:\\Data\r\n", &[("ä", "C:\\Data")]);
    lead("a.env", b"A='\xe4'\n", &[("A", "ä")]);
    lead("a.jsonl", &utf16("{\"key\":\"a\",\"value\":\"1\"}", u16::to_le_bytes)[2..], &[("a", "1")]);
}

#[test]
fn a_directory_and_contradicting_options_are_refused() {
    let ended = duet(&["import", "shop", Path::new("/tmp").to_str().unwrap(), "--dry-run"], b"");
    assert!(ended.code == Some(1) && ended.err.contains("is a directory"), "{}", ended.err);
    let ended = duet(&["import", "shop", "-", "--format", "jsonl", "--delimiter", ";", "--dry-run"], b"");
    assert!(ended.code == Some(2) && ended.err.contains("--delimiter"), "{}", ended.err);
}

#[test]
fn a_field_of_duet_is_understood_or_refused() {
    let login = |end: &str| format!(r#"{{"key":"login","value":"v","expires_ms":{end}}}"#);
    assert_eq!(try_import("a.jsonl", login(r#""4102444800000""#), &[]).out, login("4102444800000") + "\n");
    let marked = login(r#"4102444800000,"may_expire_early":true"#);
    assert_eq!(try_import("a.jsonl", marked.clone(), &[]).out, marked + "\n");
    reads("a.jsonl", login("null"), &[], &[("login", "v")]);
    for end in [r#""2100-01-01T00:00:00Z""#, "-1", "true", "[]"] {
        refuses("a.jsonl", login(end), &[], &["line 1", "expires_ms", "milliseconds since 1970"]);
    }
    for (fields, advice) in [
        (r#""type":"counter""#, "\"counter\" instead"),
        (r#""type":"Map","field":"apples""#, "\"field_value\" instead"),
        (r#""member":"red""#, "expected one of"),
    ] {
        refuses("a.jsonl", format!(r#"{{"key":"k",{fields},"value":"5"}}"#), &[], &["key k", advice]);
    }
}
