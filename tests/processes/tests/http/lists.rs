//! Lists in both directions and by folder, and counts.

use anyhow::Result;
use duet_kit::Layout;
use serde_json::Value;

use super::{ANONYMOUS, Served};

/// Returns the keys of a list, which it fetches one by one.
fn keys(served: &Served, query: &str) -> Result<String> {
    let mut keys = Vec::new();
    let mut cursor = String::new();
    loop {
        let reply = served.send(1, &format!("GET ns/n/keys?limit=1&{query}{cursor}"), &[]).has("200");
        let page: Value = serde_json::from_str(&reply.body)?;
        keys.extend(page["entries"][0]["key"].as_str().map(String::from));
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(keys.join(" ")),
        }
    }
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn options_combine_across_pages_and_need_the_permission() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.duet("ns create n")?;
    for key in ["a/1", "a/b/1", "a/b/2", "a/c", "b"] {
        served.send(1, &format!("PUT ns/n/keys/{key} v"), &[]).has("204");
    }

    assert_eq!(keys(&served, "reverse")?, "b a/c a/b/2 a/b/1 a/1");
    assert_eq!(keys(&served, "prefix=a/&after=a/b/1")?, "a/b/2 a/c");
    assert_eq!(keys(&served, "prefix=a/&folders")?, "a/1 a/b/ a/c");
    assert_eq!(keys(&served, "prefix=a/&folders&after=a/b/")?, "a/c");
    assert_eq!(keys(&served, "prefix=a/&folders&reverse&after=a/c")?, "a/b/ a/1");

    served.duet("user add reader --password")?;
    served.duet("grant n --to reader --read --prefix a/")?;
    served.duet("grant --closed --yes")?;
    served.script(
        &["-ureader:secret"],
        r#"
        GET ns/n/count?prefix=a/ -> 200 {"count":4,"next":null}
        GET ns/n/keys?prefix=a/&folders -> 200 {"key":"a/b/","type":"folder"}
        GET ns/n/keys?from=a&folders -> 400 prefix
        GET ns/n/count -> 403
        GET ns/n/keys?reverse -> 403
        "#,
    );
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn an_eventual_set_beyond_the_limit_of_one_request_is_deleted() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.duet("ns create n --mode eventual")?;
    let file = served.cluster.path("members.jsonl");
    std::fs::write(
        &file,
        String::from_iter((0..10_100).map(|n| format!("{{\"key\":\"tags\",\"member\":\"{n}\"}}\n"))),
    )?;
    served.duet(&format!("import n {}", file.display()))?;

    served.script(&[], "DELETE ns/n/keys/tags -> 204\nGET ns/n/count?typed -> 200 \"count\":0");
    Ok(())
}
