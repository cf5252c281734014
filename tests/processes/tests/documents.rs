//! Follows every relative link of the project's Markdown files, and checks the file names in their code spans.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// A Markdown file.
#[derive(Debug, Default)]
struct Page {
    /// The anchors that its headings have on GitHub.
    anchors: BTreeSet<String>,
    /// The destinations of its links and images, each with its line.
    links: Vec<(usize, String)>,
    /// The texts in its code spans, each with its line.
    spans: Vec<(usize, String)>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut heading: Option<String> = None;
        let line = |at: usize| text[..at].matches('\n').count() + 1;
        for (event, range) in Parser::new_ext(text, Options::ENABLE_TABLES).into_offset_iter() {
            if let (Some(heading), Event::Text(text) | Event::Code(text)) = (&mut heading, &event) {
                heading.push_str(text);
            }
            match event {
                Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&heading.take().unwrap_or_default()),
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push((line(range.start), dest_url.into_string()));
                }
                Event::Code(text) => page.spans.push((line(range.start), text.into_string())),
                _ => {}
            }
        }
        page
    }

    /// Names an anchor as GitHub does: `What's new?` becomes `whats-new`, and a second one `whats-new-1`.
    fn add_anchor(&mut self, heading: &str) {
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | ' '));
        let name = kept.collect::<String>().to_lowercase().replace(' ', "-");
        let repeated = (1..).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.clone()).chain(repeated).find(|name| !self.anchors.contains(name));
        self.anchors.extend(free);
    }
}

/// Returns all Markdown files below a folder, without build output and hidden folders.
fn markdown_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            if !name.starts_with('.') && name != "target" && name != "node_modules" {
                found.extend(markdown_files(&path));
            }
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
    found
}

/// Returns what is wrong with the link of a page, if anything is. Links to other sites need a network and are not followed.
fn fault(link: &str, page: &Path, pages: &BTreeMap<PathBuf, Page>) -> Option<String> {
    if ["https://", "http://", "mailto:"].iter().any(|scheme| link.starts_with(scheme)) {
        return None;
    }
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let target = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    let Ok(target) = target.canonicalize() else { return Some(format!("{file} does not exist")) };
    let anchor = anchor?;
    let Some(page) = pages.get(&target) else { return Some(format!("{file} has no headings")) };
    (!page.anchors.contains(anchor)).then(|| format!("no heading has the anchor #{anchor}"))
}

#[test]
fn every_link_leads_somewhere() {
    let root = duet_kit::root().canonicalize().unwrap();
    let files = markdown_files(&root);
    let pages: BTreeMap<PathBuf, Page> =
        files.into_iter().map(|file| (file.clone(), Page::parse(&fs::read_to_string(&file).unwrap()))).collect();
    let mut faults = Vec::new();
    for (path, page) in &pages {
        let name = path.strip_prefix(&root).unwrap().display();
        for (line, link) in &page.links {
            let fault = fault(link, path, &pages);
            faults.extend(fault.map(|fault| format!("{name}:{line}: [{link}]: {fault}")));
        }
        // A file name from the root, such as `node/src/wiring.rs`. Patterns such as `docs/*.md` are not names.
        for (line, span) in &page.spans {
            let is_name = span.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
            let folder =
                span.split_once('/').map(|(folder, _)| folder).filter(|folder| is_name && !folder.is_empty());
            if folder.is_some_and(|folder| root.join(folder).is_dir()) && !root.join(span).exists() {
                faults.push(format!("{name}:{line}: `{span}` does not exist"));
            }
        }
    }
    let links: usize = pages.values().map(|page| page.links.len()).sum();
    assert!(links > 100, "only {links} links were found in {} files", pages.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn anchors_are_named_as_on_github() {
    let page =
        Page::parse("# What's *new*?\n\n## `txn` & co.\n\n## What's new\n\n```\n# no heading\n```\n[a](b.md#c)\n");
    let anchors = ["txn--co", "whats-new", "whats-new-1"].map(str::to_owned);
    assert_eq!(page.anchors, BTreeSet::from(anchors));
    assert_eq!(page.links, [(10, "b.md#c".to_owned())]);
}
