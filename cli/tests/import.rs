//! Files that people bring to `duet import`, in the forms of the tools that write them: each gives
//! the right records, or a refusal that stores nothing and names the way.

use std::{
    fs,
    io::Write,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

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

/// Returns the TTL of each record, in whole hours.
fn ttls(name: &str, text: &str, options: &[&str]) -> Vec<Option<u64>> {
    let before = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let ended = try_import(name, text, options);
    assert_eq!(ended.code, Some(0), "{name}: {}", ended.err);
    let expiry = |line: &str| line.parse::<serde_json::Value>().unwrap()["expires_ms"].as_u64();
    ended.out.lines().map(|line| expiry(line).map(|at| (at - before) / 3_600_000)).collect()
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut file = GzEncoder::new(Vec::new(), Compression::default());
    file.write_all(text).unwrap();
    file.finish().unwrap()
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
}

const NO_HEADING: &[&str] = &["--no-heading"];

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
    refuses(
        "a.jsonl",
        format!("{good}{{\"key\":\"b\",\"value\":\n{good}{good}"),
        &[],
        &["line 2: the record has no end"],
    );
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
    refuses("kv.jsonl", "{\"key\":\"a\",\"flags\":0,\"value\":\"not encoded\"}", &[], &["key a", "base64", "jq"]);

    let etcd = "{\"header\":{\"revision\":8},\"kvs\":[{\"key\":\"L2E=\",\"create_revision\":2,\"mod_revision\":2,\"version\":1,\
                \"value\":\"b25lCnR3bw==\",\"lease\":55},{\"key\":\"L2I=\",\"create_revision\":3,\"mod_revision\":3,\"version\":1}],\
                \"count\":2}\n";
    reads("etcd.json", etcd.replace(",\"lease\":55", ""), &[], &[("/a", "one\ntwo"), ("/b", "")]);
    reads("etcd.json", etcd, &[], &[("/b", "")]);
    assert!(try_import("etcd.json", etcd, &[]).err.contains("1 key has a lease"));
    reads("none.json", "{\"header\":{\"revision\":8}}", &[], &[]);
    let limited = etcd.replace("\"count\"", "\"more\":true,\"count\"");
    refuses("etcd.json", limited, &[], &["only the first keys"]);
    refuses(
        "keys.json",
        "{\"header\":{},\"kvs\":[{\"key\":\"L2E=\",\"mod_revision\":2}],\"count\":1}",
        &[],
        &["no key has a value", "--keys-only"],
    );

    let dump = |key: &str, ttl: i32, kind: &str, value: &str| {
        format!("{{\"db\":0,\"key\":\"{key}\",\"ttl\":{ttl},\"type\":\"{kind}\",\"value\":{value},\"size\":1}}\n")
    };
    let strings = dump("a", -1, "string", "\"1\"") + &dump("b", 3600, "string", "\"2\"");
    assert_eq!(ttls("redis.json", &strings, &[]), [None, Some(1)]);
    let list = strings.clone() + &dump("jobs", -1, "list", "[\"x\"]");
    refuses("redis.json", list, &[], &["line 3", "key jobs is a list", "{key, ttl, value: (.value | tostring)}"]);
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
                reads(name, rows.concat(), NO_HEADING, &cells);
                reads(name, format!("\u{feff}{heading}{}", rows.concat()), &[], &cells);
                reads(name, utf16(&format!("{heading}{}", rows.concat()), u16::to_le_bytes), &[], &cells);
                reads(name, format!("sep={separator}{end}{}", rows.concat()), NO_HEADING, &cells);
                reads(name, gzip(rows.concat().as_bytes()), NO_HEADING, &cells);
            }
            let piped = duet(
                &["import", "shop", "-", "--dry-run", "--format", "csv", "--no-heading"],
                rows.concat().as_bytes(),
            );
            assert_eq!((piped.code, piped.out), (Some(0), records(&cells)), "{}", piped.err);
        }
    }
    reads("a.csv", "a;1;;\n;;;\n\nb;;;\n", NO_HEADING, &[("a", "1"), ("b", "")]);
    reads("a.list", "a:1\nb:2\n", &["--delimiter", ":", "--no-heading"], &[("a", "1"), ("b", "2")]);
    reads("a.csv", "1,ann,x\n2,bo,y\n", &["--columns", "2,1", "--no-heading"], &[("ann", "1"), ("bo", "2")]);
    let columns = "id;Value;note;Key\n1;ann;;a\n2;bo;x;b\n";
    reads("a.csv", columns, &["--columns", "4,2"], &[("a", "ann"), ("b", "bo")]);
    refuses("a.csv", columns.to_owned() + "3;c;d;e;f\n", &["--columns", "4,2"], &["line 4", "5 columns"]);
    reads("a.csv", "key, value\na, 1 x\nb, \n   \nc,\"2\"\n", &[], &[("a", "1 x"), ("b", ""), ("c", "2")]);
    reads("a.csv", "a, 1\nb, 2\n", NO_HEADING, &[("a", "1"), ("b", "2")]);
    reads("a.csv", "a, 1\nb,2\n", NO_HEADING, &[("a", " 1"), ("b", "2")]);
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
    reads("a.csv.incomplete", "key,value\n\" \",\" \"\n , \n", &[], &[(" ", " ")]);
    refuses("a.csv", "id,name\n7,ann\n", &[], &["--no-heading"]);
    refuses("a.csv", "Stock list,\n,\nkey,value\na,1\n", &[], &["line 3", "heading"]);
    assert!(try_import("a.csv", "key,value\na,1\n", &[]).err.contains("the first row names the columns"));
}

#[test]
fn only_a_row_like_the_others_is_certainly_a_record() {
    for (name, separator) in [("a.csv", ","), ("a.tsv", "\t")] {
        let file = |rows: &str| rows.replace(',', separator);
        for rows in [
            "username,email\nada,a@example.org\n",
            "ID,Name\nada,Ada\n",
            "country,2024\nnorway,5\n",
            "Stock,\n,\na,1\n",
            "0,1\n1001,tea\n",
            "Column1,Column2\nColumn7,a\n",
        ] {
            refuses(name, file(rows), &[], &["line 1", "--heading", "--no-heading"]);
        }
        reads(name, file("Key,Value\ncolour,blue\n"), &[], &[("colour", "blue")]);
        reads(name, file("value,key\n1,a\n"), &[], &[("a", "1")]);
        reads(name, file("order-9,open\norder-10,paid\n"), &[], &[("order-9", "open"), ("order-10", "paid")]);
        reads(name, file("price/tea,4\nprice/pie,5\n"), &[], &[("price/tea", "4"), ("price/pie", "5")]);
    }
    refuses("a.tsv", "key\tvalue\n", &["--format", "tsv"], &["--heading", "--no-heading"]);
}

#[test]
fn tabs_separate_what_duet_and_what_spreadsheets_write() {
    // An export of Duet.
    let exported = [("a", "one\ntwo"), ("key", "value"), ("q", "\"text\"")];
    reads("a.tsv", "a\tone\\ntwo\nkey\tvalue\nq\t\"text\"\n", &["--format", "tsv"], &exported);
    reads("a.tsv", "\u{feff}a\t1\r\n\r\nb\t 2", NO_HEADING, &[("a", "1"), ("b", " 2")]);
    reads("a.tsv", "key\tx\tvalue\na\t\t1\\n\n", &["--format", "tsv", "--columns", "1,3"], &[("a", "1\n")]);

    // Spreadsheets.
    reads("a.txt", utf16("key\tvalue\r\nname\tKäse\r\n", u16::to_le_bytes), &[], &[("name", "Käse")]);
    let quoted = "note\t\"say \"\"hi\"\"\"\nb\t\"two\nlines\"\n";
    reads("a.txt", quoted, NO_HEADING, &[("note", "say \"hi\""), ("b", "two\nlines")]);
    reads("a.tsv", "a\t1\t\t\n\t\t\n  \nb\t2\t\t\n", NO_HEADING, &[("a", "1"), ("b", "2")]);
    reads("a.txt", "\"a\tb\"\t1\nc\t2\n", NO_HEADING, &[("a\tb", "1"), ("c", "2")]);

    // It cannot be told.
    for value in ["CORP\\tom\n", "C:\\temp\\new\r\n", "\\d+\n", "\"text\"\n"] {
        refuses("a.txt", format!("a\t{value}"), NO_HEADING, &["line 1", "--format csv", "--format tsv"]);
    }
    reads("a.tsv", "path\tC:\\temp\n", &["--format", "csv", "--no-heading"], &[("path", "C:\\temp")]);
    reads("a.tsv", "path\tC:\\temp\n", &["--format", "tsv"], &[("path", "C:\temp")]);
    refuses("a.tsv", "a\t1\0\n", &[], &["line 1", "zero byte"]);
    refuses("a.tsv", "a\t1\t2\n", &[], &["line 1", "3 columns", "--columns"]);
    refuses("a.txt", b"a\tK\xe4se\r\n", &[], &["line 1", "iconv -f WINDOWS-1252"]);
    // etcdctl without -w json.
    refuses("a.txt", "/conf/port\n8080\n", &[], &["-w json"]);
}

#[test]
fn a_ttl_is_kept_wherever_the_file_has_it() {
    for field in [r#""ttl":7200"#, r#""TTL":"2h""#, r#""ttl_ms":7200000"#] {
        assert_eq!(ttls("a.jsonl", &format!(r#"{{"key":"a","value":"1",{field}}}"#), &[]), [Some(2)], "{field}");
    }
    for (name, separator) in [("a.csv", ","), ("a.tsv", "\t")] {
        let file = |rows: &str| rows.replace(',', separator);
        assert_eq!(ttls(name, &file("key,ttl,value\na,3600,1\nb,,2\nc,-1,3\n"), &[]), [Some(1), None, None]);
        assert_eq!(ttls(name, &file("id,name,ttl\na,1,3h\n"), &["--columns", "1,2", "--heading"]), [Some(3)]);
        let timed = try_import(name, file("key,value,expires_ms\na,1,4102444800000\n"), &[]);
        assert_eq!(timed.out, "{\"key\":\"a\",\"value\":\"1\",\"expires_ms\":4102444800000}\n");
        refuses(name, file("key,value,expires_ms\na,1,4102444800\n"), &[], &["line 2", "another unit"]);
    }
    for field in [r#""ttl":0"#, r#""ttl":1900000000"#, r#""ttl":"soon""#, r#""ttl":5,"expires_ms":4102444800000"#] {
        refuses("a.jsonl", format!(r#"{{"key":"a","value":"1",{field}}}"#), &[], &["line 1", "expires_ms"]);
    }
}

#[test]
fn no_field_or_column_is_dropped_silently() {
    for field in [
        r#""flags":["beta"]"#,
        r#""flags":1"#,
        r#""expires":"tomorrow""#,
        r#""type":"switch""#,
        r#""version":"2.1""#,
        r#""revision":7"#,
    ] {
        let name = field.split(':').next().unwrap();
        refuses("a.jsonl", format!(r#"{{"key":"dark","value":"true",{field}}}"#), &[], &["line 1", name]);
    }
    refuses("a.json", r#"{"entries":[],"users":["ada"]}"#, &[], &["\"users\""]);

    let noted = "key,note,value\na,new,1\n";
    refuses("a.csv", noted, &[], &["\"note\"", "--columns 1,3"]);
    refuses("a.tsv", noted.replace(',', "\t"), &["--format", "tsv"], &["3 columns"]);
    assert!(try_import("a.csv", noted, &["--columns", "1,3"]).err.contains("leaves out these columns: 2"));
}

#[test]
fn one_object_is_a_list_of_settings() {
    let numbers = r#"{"port":5432,"tls":true,"id":9007199254740993}"#;
    reads("a.json", numbers, &[], &[("port", "5432"), ("tls", "true"), ("id", "9007199254740993")]);
    reads("a.json", r#"{"header":"Welcome","more":"Read"}"#, &[], &[("header", "Welcome"), ("more", "Read")]);
    refuses("a.json", r#"{"name":"tea","version":1.10}"#, &[], &["key version", "put it in quotes"]);
}

#[test]
fn settings_are_read_where_all_programs_agree() {
    let text = "# of the shop, level=test\nNAME=\"Corner Shop\"\nexport PORT=8080 # web\nURL=https://a.example/?a=1&b=2\n\
                MOTTO=\nDIR='C:\\temp\\new'\nHASH='a $1 #b'\r\nPEM=\"one\r\ntwo\\n\"\nPRICE=\"\\$5\"";
    let settings = [
        ("NAME", "Corner Shop"),
        ("PORT", "8080"),
        ("URL", "https://a.example/?a=1&b=2"),
        ("MOTTO", ""),
        ("DIR", "C:\\temp\\new"),
        ("HASH", "a $1 #b"),
        ("PEM", "one\ntwo\n"),
        ("PRICE", "$5"),
    ];
    for name in [".env", "app.env", ".env.local"] {
        reads(name, text, &[], &settings);
    }
    reads("settings", text, &["--format", "env"], &settings);
    reads(".env", "A=1\rB=2\r", &[], &[("A", "1"), ("B", "2")]);

    let variables = ["A=$HOME", "A=\"${B}\"", "A=$$"];
    let unquoted = ["A=it's", "A=C:\\new", "A=#fff", "A={\"a\":1}", "A=a b", "A=1  # it's\nC=2  # it's"];
    for unclear in [&variables[..], &unquoted, &["A=\"two", "A", "1A=2", "A B=2"]].concat() {
        refuses(".env", format!("B='1\n'\n\n# next\n{unclear}\n"), &[], &["line 5"]);
    }
}

#[test]
fn properties_are_read_as_java_reads_them() {
    let long = "ä€".repeat(200);
    let text = format!("! shop\nname = K\\u00e4se\nopening\\ hours: 9\\:00 \\\n   to 18\nlong={long}\n");
    let settings = [("name", "Käse"), ("opening hours", "9:00 to 18"), ("long", &long)];
    reads("app.properties", &text, &[], &settings);
    reads("app.properties", "a=\\ud83d\\ude00 \\\\ud83d\n", &[], &[("a", "😀 \\ud83d")]);
    reads("app.conf", &text, &["--format", "properties"], &settings);
    refuses("app.properties", &text, &["--delimiter", "="], &["leave out --delimiter"]);
    refuses("app.properties", "a=1\nb=\\u12\n", &[], &["line 2"]);
    refuses("app.properties", b"a=1\nb=K\xe4se\n", &[], &["line 2", "iconv", "--format properties"]);
}

#[test]
fn files_that_are_no_text_are_named() {
    refuses("a.xlsx", b"PK\x03\x04\x14\0", &[], &["spreadsheet", "CSV"]);
    refuses("a.jsonl.zst", b"\x28\xb5\x2f\xfd\x04", &[], &["zstdcat ", "| duet import shop -"]);
    refuses("a.jsonl", b"{\0\"\0", &[], &["iconv -f UTF-16LE"]);
    refuses("a.env", b"\xff\xfeA\0=\0\0\xd8\n\0", &[], &["not valid UTF-16"]);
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
    lead("a.csv", b"key;value\n\xe4;\x80\n", &[("ä", "€")]);
    lead("a.csv", b"key;value\na; \"1; 2\"\n", &[("a", "1; 2")]);
    lead("a.json", b"[{\"key\":\"a\",\"value\":null},{\"key\":\"b\",\"value\":\"1\"}]", &[("b", "1")]);
    lead("a.txt", b"key\tvalue\r\n\xe4\tC:\\Data\r\n", &[("ä", "C:\\Data")]);
    lead("a.json", br#"[{"key":"a","value":"1","my note":"x"}]"#, &[("a", "1")]);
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
    for end in [r#""2100-01-01T00:00:00Z""#, "-1", "true", "[]", "4102444800", "4102444800000000"] {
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
