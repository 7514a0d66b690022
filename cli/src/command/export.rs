//! `arqon export`: writes the objects of a tenant as the files that `arqon apply` reads.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use arqon_admin::apply::{self, Contents, Id, Kind, MODULE_EXTENSIONS, documents, is_manifest, manifests};
use arqon_admin::circuit::Source;
use arqon_sdk::OutputFile;
use serde_json::json;

use crate::connect::ConnectControl;
use crate::files::file_failed;
use crate::output::counted;
use crate::progress::warn;
use crate::{Failure, output};

/// How many files an error names.
const NAMED_COUNT_MAX: usize = 10;

/// Arguments of `arqon export`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon export staging/bus\n  \
    arqon export production/bus --only operator/genesis@2\n\n\
    Writes one file per object, in the format that `arqon apply` reads. Schedules are in the file of their\n\
    topic. Paused queues and edges get `start_paused`. Events, offsets and promotions are not exported.")]
pub struct ExportArgs {
    /// Directory to write to; created if it is missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Export only this object or kind, and leave other files alone; repeatable. KIND is topic, circuit, policy,
    /// binding, shadow-binding, quota or operator
    #[arg(long, value_name = "KIND[/NAME]", value_parser = parse_filter)]
    only: Vec<Id>,
    /// Overwrite files that differ, and remove manifests that are not part of the export
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// An empty name selects the whole kind.
fn parse_filter(text: &str) -> Result<Id, String> {
    let (word, name) = text.split_once('/').unwrap_or((text, ""));
    let kind = Kind::ALL.into_iter().find(|kind| kind.word() == word);
    kind.map(|kind| Id::new(kind, name))
        .ok_or_else(|| format!("KIND must be one of {}", Kind::ALL.map(Kind::word).join(", ")))
}

/// Writes the files.
///
/// # Errors
/// The tenant cannot be read, or the directory has other manifests, in which case nothing is written; or a file cannot
/// be written.
pub async fn export(args: ExportArgs) -> Result<(), Failure> {
    // The payloads and headers of schedules may hold secrets.
    crate::files::restrict_new_files();
    let directory = &args.directory;
    if directory.exists() && !directory.is_dir() {
        return Err(Failure::failed("expected a directory, found a file").at(directory.display()));
    }
    let (tenant, contents) = apply::export(&args.connect, &args.only, &warn).await?;
    let contents: Contents = contents.into_iter().map(|(path, bytes)| (directory.join(path), bytes)).collect();

    let written: Vec<_> = contents.keys().filter(|path| fs::read(path).ok().as_ref() != contents.get(*path)).collect();
    let stale = stale_files(&args, &contents)?;
    let overwritten = written.iter().copied().filter(|path| path.exists());
    let has_other_objects =
        |path: &&PathBuf| is_manifest(path) && Source::read(path).is_ok_and(|file| documents(&file).len() > 1);
    if let Some(shared) = overwritten.clone().find(has_other_objects).filter(|_| !args.only.is_empty()) {
        let problem = "has several objects, which --only would lose; move the others to files of their own";
        return Err(Failure::failed(format!("{} {problem}; nothing was written", shared.display())));
    }
    let conflicts: Vec<_> = overwritten
        .map(|path| format!("{} differs", path.display()))
        .chain(stale.iter().map(|path| format!("{} is not part of the export", path.display())))
        .collect();
    if !conflicts.is_empty() && !args.force {
        let (named, rest) = conflicts.split_at(conflicts.len().min(NAMED_COUNT_MAX));
        let rest = if rest.is_empty() { String::new() } else { format!(", and {} more", rest.len()) };
        return Err(Failure::failed(format!(
            "{}{rest}; add --force to overwrite or remove {}, or use an empty directory; nothing was written",
            named.join(", "),
            counted(conflicts.len(), "file")
        )));
    }

    fs::create_dir_all(directory).map_err(|error| file_failed(directory, &error))?;
    for path in &written {
        let created =
            fs::create_dir_all(path.parent().unwrap_or(directory)).and_then(|()| OutputFile::create_private(path));
        created.and_then(|file| file.commit_with(&contents[*path])).map_err(|error| file_failed(path, &error))?;
    }
    stale.iter().try_for_each(|path| fs::remove_file(path).map_err(|error| file_failed(path, &error)))?;

    let written: Vec<_> = written.iter().map(|path| path.display().to_string()).collect();
    let removed: Vec<_> = stale.iter().map(|path| path.display().to_string()).collect();
    let unchanged = contents.len() - written.len();
    if args.json {
        return output::json(
            &json!({ "tenant": tenant, "written": written, "removed": removed, "unchanged": unchanged }),
        );
    }
    written.iter().try_for_each(|path| output::line(format_args!("wrote {path}")))?;
    removed.iter().try_for_each(|path| output::line(format_args!("removed {path}")))?;
    let written = counted(written.len(), "file");
    let removed = removed.len();
    output::line(format_args!("tenant {tenant}: {written} written, {removed} removed, {unchanged} unchanged"))
}

/// The manifests that `apply` would read besides the exported ones, and the modules of earlier exports.
fn stale_files(args: &ExportArgs, contents: &Contents) -> Result<BTreeSet<PathBuf>, Failure> {
    if !args.only.is_empty() || !args.directory.exists() {
        return Ok(BTreeSet::new());
    }
    let real = |path: &Path| path.canonicalize().map_err(|error| file_failed(path, &error));
    let exported: BTreeSet<_> = contents.keys().filter_map(|path| path.canonicalize().ok()).collect();
    let root = real(&args.directory)?;
    let policies = args.directory.join("policies");
    let mut stale = BTreeSet::new();
    for manifest in manifests(std::slice::from_ref(&args.directory))?.into_iter().filter(|path| is_manifest(path)) {
        let parent = manifest.parent().unwrap_or(&args.directory);
        let modules = MODULE_EXTENSIONS.map(|extension| manifest.with_extension(extension));
        let modules = modules.into_iter().filter(|module| parent == policies && module.exists());
        for path in modules.chain([manifest.clone()]) {
            if exported.contains(&real(&path)?) {
                continue;
            }
            if !real(parent)?.starts_with(&root) {
                let problem =
                    "is not part of the export, and lies in a linked directory; remove the link, or use --only";
                return Err(Failure::failed(format!("{} {problem}", path.display())));
            }
            stale.insert(path);
        }
    }
    Ok(stale)
}
