//! The plot of `specs/performance.md`: the rates of Duet beside those of other stores.

use std::{fmt::Write as _, fs, path::Path};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::comparison::thousands;

/// The benchmarks whose results are shown, with their headings.
const SHOWN: [(&str, &str); 5] = [
    ("etcd", "Each store's own protocol"),
    ("etcd-api", "etcd's API"),
    ("http", "HTTP"),
    ("kubernetes", "Through kube-apiserver"),
    ("redis", "Beside Redis without TLS"),
];
/// The left end of the bars, and the length of the longer one of a pair, in pixels.
const LEFT: f64 = 270.0;
const LONGEST: f64 = 340.0;

/// Writes `performance.svg` into a folder with results.
pub(crate) fn run(folder: &Path) -> Result<()> {
    let mut groups = Vec::new();
    for (name, heading) in SHOWN {
        let path = folder.join(format!("{name}.json"));
        let text =
            fs::read(&path).with_context(|| format!("cannot read {}; run make bench NAME={name}", path.display()))?;
        groups.push((heading, serde_json::from_slice(&text)?));
    }
    let path = folder.join("performance.svg");
    fs::write(&path, draw(&groups)?)?;
    println!("written: {}", path.display());
    Ok(())
}

fn draw(groups: &[(&str, Value)]) -> Result<String> {
    let (mut shapes, mut y) = (String::new(), 30);
    for (heading, results) in groups {
        writeln!(shapes, r#"<text x="12" y="{}" font-weight="bold">{heading}</text>"#, y + 18)?;
        y += 24;
        let is_shown = |figure: &&Value| {
            figure["of"] == "op/s" && matches!(figure["theirs"]["system"].as_str(), Some("etcd" | "redis"))
        };
        for figure in results["figures"].as_array().context("a result has no figures")?.iter().filter(is_shown) {
            let rate = |side: &str| figure[side]["median"].as_f64().unwrap_or_default();
            writeln!(
                shapes,
                r#"<text x="24" y="{}">{}</text>"#,
                y + 19,
                figure["load"].as_str().unwrap_or_default()
            )?;
            for (side, colour) in [("ours", "#2563eb"), ("theirs", "#9ca3af")] {
                let width = LONGEST * rate(side) / rate("ours").max(rate("theirs")).max(1.0);
                let label =
                    format!("{} {}", figure[side]["system"].as_str().unwrap_or_default(), thousands(rate(side)));
                writeln!(shapes, r#"<rect x="{LEFT}" y="{y}" width="{width:.0}" height="13" fill="{colour}"/>"#)?;
                writeln!(shapes, r#"<text x="{:.0}" y="{}">{label}</text>"#, LEFT + width + 6.0, y + 11)?;
                y += 15;
            }
            y += 8;
        }
    }
    Ok(format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{y}" font-family="sans-serif" font-size="12">
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="20" font-size="14">Requests per second. Each pair of bars has its own scale, from zero.</text>
{shapes}</svg>
"#
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bars_are_as_long_as_their_rates_and_latencies_have_none() {
        let figure = |of| json!({ "load": "put", "of": of, "ours": { "system": "duet", "median": 1000 }, "theirs": { "system": "etcd", "median": 4000 } });
        let plot = draw(&[("heading", json!({ "figures": [figure("op/s"), figure("p99")] }))]).unwrap();
        for once in [r#"width="85""#, r#"width="340""#, "duet 1,000", "etcd 4,000"] {
            assert_eq!(plot.matches(once).count(), 1, "{once} in {plot}");
        }
    }
}
