//! The programs of the manual, the example shop, and a check of the OpenAPI document.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use duet_kit::{Layout, Link, binary, leader, root, test_binary, tools};
use tempfile::TempDir;

use super::{ANONYMOUS, Program, Served, TLS, output, python};

/// Returns the blocks of code in one language on a page of the manual.
fn blocks(page: &str, language: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join("docs").join(page)).unwrap();
    let found = Vec::from_iter(
        text.split(&format!("```{language}\n")).skip(1).flat_map(|rest| rest.split("```").next()).map(String::from),
    );
    assert!(!found.is_empty(), "{page} has no {language}");
    found
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_programs_of_the_manual_run_against_a_playground() -> Result<()> {
    let folder = TempDir::new()?;
    let tools = tools()?.join("languages");
    let mut playground = Program::start(
        Command::new(binary("duet")?)
            .args(["playground", "--base-port", "0"])
            .env("XDG_CONFIG_HOME", folder.path())
            .current_dir(&folder),
    )?;
    let printed = [(); 3].map(|()| format!("curl {}\n", playground.after("  curl ").unwrap())).concat();
    output(
        Command::new(binary("duet")?)
            .args(["--context", "playground", "whoami"])
            .env("XDG_CONFIG_HOME", folder.path()),
    )?;
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.arg("-ec").arg(format!("set -a; . .playground/client.env; no_proxy=127.0.0.1,$no_proxy; {script}"));
        output(
            command
                .current_dir(&folder)
                .env("ROOT", root())
                .env("TOOLS", &tools)
                .env("RUST", test_binary("examples/first")?),
        )
    };
    assert!(shell(&printed)?.ends_with("two coffees"));

    for step in format!("\n{}", blocks("http.md", "console").concat()).split("\n$ curl").skip(1) {
        let step = step.trim_end().replace("\n ", " ").replace("localhost:7480", "${DUET_URLS%%,*}");
        let (arguments, expected) = step.split_once('\n').unwrap_or((&step, ""));
        let answer = shell(&format!("curl --fail-with-body {arguments}"))?;
        ensure!(expected.split('…').all(|part| answer.contains(part)), "{step}: {answer}");
    }
    shell(&format!("'{}' ns create orders", binary("duet")?.display()))?;

    shell(
        r#""$ROOT/tools/languages" install
        "$ROOT/tools/cached" python3 -m pip install --quiet --target libraries "$ROOT/client/python"
        echo {} >package.json && "$ROOT/tools/cached" npm install "$ROOT/client/javascript""#,
    )?;
    let tsc = r#""$TOOLS/node_modules/.bin/tsc" --strict --module nodenext --typeRoots "$TOOLS/node_modules/@types" --types node"#;
    for (language, file, command) in [
        (
            "python",
            "first.py",
            r#"PYTHONPATH="libraries:$TOOLS/python"; python3 -m mypy --strict first.py >&2; python3 first.py"#,
        ),
        ("typescript", "first.mts", &format!("{tsc} first.mts; node first.mjs")),
        ("go", "first.go", "CGO_ENABLED=0 \"$ROOT/tools/cached\" go run -gcflags=all=-dwarf=false first.go"),
        ("rust", "first.rs", r#"tail -n +5 "$ROOT/client/examples/first.rs" | cmp - first.rs; "$RUST""#),
    ] {
        for program in blocks("languages.md", language) {
            fs::write(folder.path().join(file), program)?;
            assert_eq!(shell(command)?, "one cake\n", "{language}");
        }
        for recipe in
            ["python", "typescript"].contains(&language).then(|| blocks("recipes.md", language)).into_iter().flatten()
        {
            let (_, expected) = recipe.split_once(" prints: ").context("a recipe does not say what it prints")?;
            fs::write(folder.path().join(file), &recipe)?;
            shell(&format!("'{}' ns create app", binary("duet")?.display()))?;
            assert_eq!(shell(command)?, expected, "{recipe}");
            shell(&format!("'{}' ns delete app --yes", binary("duet")?.display()))?;
        }
    }
    assert_eq!(
        shell(r#"PYTHONPATH=libraries python3 "$ROOT/client/python/examples/shop.py""#)?,
        "ordered: {'coffee': 2}\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs other programs"]
async fn the_shop_keeps_exact_books_on_both_sides_of_a_partition_and_through_switches() -> Result<()> {
    let link = Link::make(3)?;
    let mut served = Served::start(link.layout(), TLS)?;
    for words in [
        "ns create carts --mode eventual",
        "ns create stock",
        "user add shop --password",
        "grant * --to shop --read --write",
        "grant --closed --yes",
    ] {
        served.duet(words)?;
    }
    let client = served.cluster.client().await?;
    let mut command = python()?;
    command
        .arg(root().join("tests/clients/ledger.py"))
        .arg(served.cluster.path("api.pem"))
        .env("DUET_URLS", served.urls.join(","));
    let mut shop = Program::start(&mut command)?;
    shop.ask("orders 20")?;

    let killed = leader(&client, "stock").await?;
    served.cluster.kill(killed)?;
    shop.ask("orders 5")?;
    served.cluster.revive(killed)?;
    shop.ask("orders 20")?;

    link.isolate(leader(&client, "stock").await?)?;
    shop.ask("merges 2")?;
    shop.ask("orders 2")?;
    link.heal()?;

    for (switch, wait) in [
        ("carts --to strong", "orders 20"),
        ("stock --to eventual", "refusals 10"),
        ("stock --to strong", "orders 20"),
        ("carts --to eventual", "orders 20"),
    ] {
        served.duet(&format!("ns switch {switch} --yes"))?;
        shop.ask(wait)?;
    }
    assert_eq!(shop.ask("audit")?, "ok");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_answers_fit_the_openapi_document() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.script(&[], "PUT ns/shop -> 201\nPUT ns/other -> 201");
    let mut command = python()?;
    command.current_dir(served.cluster.path("")).arg(tools()?.join("languages/python/bin/schemathesis"));
    command.arg("--config-file").arg(root().join("tests/clients/schemathesis.toml"));
    command.arg("run").arg(format!("{}/v1/openapi.json", served.urls[0]));
    println!("{}", output(&mut command)?);
    served.script(&[], "GET status -> 200");
    assert!(!served.cluster.log(1).contains("panicked"));
    Ok(())
}
