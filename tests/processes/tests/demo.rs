//! Runs `duet demo` as `make demo` does. Its own checks are also a test.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use duet_kit::binary;

#[test]
fn the_demo_keeps_its_promises() -> Result<()> {
    let output = Command::new(binary("duet")?)
        .arg("demo")
        .env("DUETD", binary("duetd")?)
        .env("NO_COLOR", "1")
        .output()
        .context("duet demo")?;
    let shown = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{shown}\n{errors}", output.status);
    // The output ends with the verdict, and the numbers in it are not zero.
    let figure = |name: &str| {
        let line = shown
            .lines()
            .rev()
            .find_map(|line| line.trim().strip_prefix(name))
            .with_context(|| format!("no {name}"))?;
        let digits = line.split_whitespace().next().unwrap_or_default().replace(',', "");
        digits.parse::<u64>().with_context(|| format!("{name}: {line}"))
    };
    ensure!(figure("lost")? == 0, "{shown}");
    ensure!(figure("acknowledged writes")? > 1000 && figure("found")? == figure("acknowledged writes")?, "{shown}");
    ensure!(figure("reads")? > 1000, "{shown}");
    ensure!(shown.contains("the cart has the changes of both sides: apples 6, tea 1"), "{shown}");
    ensure!(shown.contains("one deferred sale is booked, and 0 tea is left"), "{shown}");
    ensure!(shown.contains("3 of its sales are booked, 1 is refused"), "{shown}");
    ensure!(shown.contains("$ duet ns switch unicode --to strong") && shown.contains("writes |"), "{shown}");
    Ok(())
}
