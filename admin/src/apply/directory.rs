//! Finds the manifests in a directory, and splits them into YAML documents.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::document::Document;
use crate::Error;
use crate::circuit::manifest::API_VERSION;
use crate::circuit::source::Source;
use crate::text::file_failed;

/// Limits the search of a directory that was given by mistake, such as `/`.
const ENTRY_COUNT_MAX: usize = 100_000;

/// The files named by `paths`, and the manifests below those that are directories, in the order of their names.
/// Symbolic links are followed, and a file that several lead to is listed once.
///
/// # Errors
/// A directory or a manifest cannot be read.
pub fn manifests(paths: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let mut found = Vec::new();
    let mut seen = HashSet::new();
    let mut entry_count = 0;
    let mut next: Vec<PathBuf> = paths.iter().rev().cloned().collect();
    while let Some(path) = next.pop() {
        let failed = |error| file_failed(&path, &error);
        // Standard input and pipes have no canonical path.
        if !seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())) {
            continue;
        }
        if path.as_os_str() == "-" || !path.is_dir() {
            found.push(path);
            continue;
        }
        let entries = fs::read_dir(&path).map_err(failed)?.map(|entry| entry.map(|entry| entry.path()));
        let mut entries = entries.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        entry_count += entries.len();
        if entry_count > ENTRY_COUNT_MAX {
            let problem = format!("found more than {ENTRY_COUNT_MAX} files; use a directory that has only manifests");
            return Err(Error::failed(problem).at(path.display()));
        }
        entries.sort();
        next.extend(entries.into_iter().rev().filter(|entry| is_searched(entry)));
    }
    Ok(found)
}

/// Editors' backups are hidden or have another extension. So are the `..data` directories of a mounted ConfigMap.
fn is_searched(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let is_yaml = name.ends_with(".yaml") || name.ends_with(".yml");
    // Other JSON files are common here: the data of policies.
    let has_version = || path.is_file() && Source::read(path).is_ok_and(|file| file.text.contains(API_VERSION));
    !name.starts_with('.') && (is_yaml || path.is_dir() || name.ends_with(".json") && has_version())
}

/// Whether the file starts with a manifest.
pub fn is_manifest(path: &Path) -> bool {
    let first = Source::read(path).ok().and_then(|file| documents(&file).into_iter().next());
    first.is_some_and(|source| Document::parse(source).is_ok())
}

/// The documents of a file that are not empty. YAML allows `---` and `...` at the start of a line only as markers.
pub fn documents(file: &Source) -> Vec<Source> {
    let text = file.text.replace("\r\n", "\n").replace('\r', "\n");
    let start = |lines_before| Source { name: file.name.clone(), text: String::new(), lines_before };
    let mut documents = Vec::new();
    let mut current = start(0);
    let mut has_content = false;
    for (line, index) in text.split_inclusive('\n').zip(0..) {
        // Files that were concatenated keep their byte order marks.
        let line = line.trim_start_matches('\u{feff}');
        let is_marker = |marker: &&str| line.split_whitespace().next() == Some(marker) && line.starts_with(marker);
        let marker = ["---", "..."].into_iter().find(is_marker);
        if marker.is_some() {
            let finished = std::mem::replace(&mut current, start(index));
            documents.extend(std::mem::take(&mut has_content).then_some(finished));
        }
        let content = line[marker.map_or(0, str::len)..].trim();
        has_content |= !content.is_empty() && !content.starts_with(['#', '%']);
        current.text.push_str(if marker == Some("...") { &line[3..] } else { line });
    }
    documents.extend(has_content.then_some(current));
    documents
}
