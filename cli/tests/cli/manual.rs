//! Keeps the manual true: its commands run, its links resolve, and its generated pages are current.

mod commands;
mod configuration;
mod metrics;
mod reference;
mod rust_guide;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// A file of the repository.
fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Checks that `docs/reference/NAME.md` is the page generated from `source`, or writes it if `ARQON_WRITE_DOCS` is set.
fn check_generated(name: &str, title: &str, source: &str, body: &str) {
    let command = "ARQON_WRITE_DOCS=1 cargo test --test cli manual::";
    let page = format!("# {title}\n\nGenerated from {source} by\n`{command}`.\n{body}");
    let path = format!("docs/reference/{name}.md");
    if std::env::var_os("ARQON_WRITE_DOCS").is_some() {
        fs::write(root().join(&path), &page).unwrap();
    }
    assert!(read(&path) == page, "{path} is stale; run {command}");
}

/// Pairs each line of `source` with the doc comment above it, joined into one line. Skips attributes.
fn documented(source: &str) -> Vec<(&str, String)> {
    let mut items = Vec::new();
    let mut doc = Vec::new();
    for line in source.lines().map(str::trim).filter(|line| !line.starts_with("#[")) {
        match line.strip_prefix("///") {
            Some(text) => doc.push(text.trim()),
            None => items.push((line, std::mem::take(&mut doc).join(" ").replace("[`", "`").replace("`]", "`"))),
        }
    }
    items
}

fn pages_in(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| if path.is_dir() { pages_in(&path) } else { vec![path] };
    paths.flat_map(below).filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}

/// The anchors that GitHub derives from the headings of a page.
fn anchors(page: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let kept = heading.trim_start_matches('#').trim().chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    fs::read_to_string(page).unwrap().lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn links_between_pages_resolve() {
    let top = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"].map(|name| root().join(name));
    let mut broken = Vec::new();
    for page in pages_in(&root().join("docs")).into_iter().chain(top) {
        let text = fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains([':', ' '])) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || (!anchor.is_empty() && !anchors(&target).iter().any(|known| known == anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}
