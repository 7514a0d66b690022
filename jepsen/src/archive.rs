//! Archive of the histories of valid runs: zstd files in one directory, limited in total size. `zstd -dc FILE` yields
//! the JSON lines for any other checker.

use std::{
    fs::{self, File},
    io::BufReader,
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::history::{Error, History};

/// File extension of a compressed history.
const SUFFIX: &str = "zst";
/// zstd level. Histories are repetitive, so higher levels save little.
const LEVEL: i32 = 3;

/// Loads the history at `path`, decompressing it if the name ends in `.zst`.
///
/// # Errors
/// [`Error::Io`], or [`Error::Malformed`] with the line number.
pub fn load(path: &Path) -> Result<History, Error> {
    if path.extension().is_none_or(|end| end != SUFFIX) {
        return History::load(path);
    }
    let io = |source| Error::Io { path: path.to_owned(), source };
    let plain = File::open(path).and_then(zstd::stream::read::Decoder::new).map_err(io)?;
    History::read(BufReader::with_capacity(1 << 20, plain)).map_err(|error| match error {
        Error::Io { source, .. } => io(source),
        other => other,
    })
}

/// Stores `history` as `NAME.jsonl.zst` in `dir`, then removes the oldest files until the total is at most `size_max`
/// bytes. Returns the new file's path.
///
/// # Errors
/// An I/O error, with the path.
pub(crate) fn store(history: &Path, dir: &Path, name: &str, size_max: u64) -> Result<PathBuf, String> {
    let with_path = |path: &Path| {
        let path = path.display().to_string();
        move |error: std::io::Error| format!("cannot archive the history at {path}: {error}")
    };
    fs::create_dir_all(dir).map_err(with_path(dir))?;
    let plain = File::open(history).map_err(with_path(history))?;
    let path = dir.join(format!("{name}.jsonl.{SUFFIX}"));
    let temporary = dir.join(format!("{name}.tmp"));
    // Write under a temporary name, so that a partial file is never mistaken for a history.
    File::create(&temporary)
        .and_then(|out| zstd::stream::copy_encode(plain, out, LEVEL))
        .and_then(|()| fs::rename(&temporary, &path))
        .map_err(with_path(&path))?;
    for old in over_limit(&kept(dir).map_err(with_path(dir))?, size_max) {
        fs::remove_file(old).map_err(with_path(old))?;
    }
    Ok(path)
}

/// An archived history.
struct Archived {
    path: PathBuf,
    size: u64,
    time: SystemTime,
}

/// Lists the histories in `dir`, newest first.
fn kept(dir: &Path) -> std::io::Result<Vec<Archived>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if path.extension().is_some_and(|end| end == SUFFIX) {
            let data = entry.metadata()?;
            found.push(Archived { path, size: data.len(), time: data.modified()? });
        }
    }
    found.sort_by(|one, other| one.time.cmp(&other.time).then_with(|| one.path.cmp(&other.path)).reverse());
    Ok(found)
}

/// The histories that do not fit into `size_max` bytes. The newest one is always kept.
fn over_limit(kept: &[Archived], size_max: u64) -> impl Iterator<Item = &Path> {
    let sizes = kept.iter().scan(0_u64, |sum, one| {
        *sum = sum.saturating_add(one.size);
        Some(*sum)
    });
    let summed = kept.iter().zip(sizes).skip(1);
    summed.filter(move |(_, sum)| *sum > size_max).map(|(one, _)| one.path.as_path())
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: &str =
        r#"{"process":"nemesis","type":"info","f":"start","nodes":[1],"keys":["t/0"],"seed":7,"time":0}"#;

    #[test]
    fn archived_history_is_compressed_and_loadable() {
        let dir = tempfile::tempdir().unwrap();
        let history = dir.path().join("history.jsonl");
        let memory = r#"{"process":"nemesis","type":"info","f":"memory","node":1,"value":33554432,"time":9}"#;
        fs::write(&history, format!("{START}\n{}", format!("{memory}\n").repeat(1_000))).unwrap();
        let kept = store(&history, &dir.path().join("kept"), "run-1-7", u64::MAX).unwrap();
        assert_eq!(kept.file_name().unwrap(), "run-1-7.jsonl.zst");
        let before = fs::metadata(&history).unwrap().len();
        let after = fs::metadata(&kept).unwrap().len();
        assert!(after < before / 10, "{before} bytes compressed to {after}");
        for path in [&history, &kept] {
            let loaded = load(path).unwrap();
            assert_eq!((loaded.seed, loaded.memory.len()), (Some(7), 1_000), "{}", path.display());
        }
        let cut = dir.path().join("cut.jsonl.zst");
        fs::write(&cut, &fs::read(&kept).unwrap()[..after as usize / 2]).unwrap();
        assert!(load(&cut).unwrap_err().to_string().contains("cut.jsonl.zst"), "a truncated file is rejected");
    }

    #[test]
    fn newest_histories_are_kept_up_to_the_size_limit() {
        let time = |seconds| SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        let kept: Vec<Archived> = [("c", 40, 3), ("b", 50, 2), ("a", 60, 1)]
            .map(|(name, size, seconds)| Archived { path: name.into(), size, time: time(seconds) })
            .into();
        let gone = |size_max| over_limit(&kept, size_max).map(|path| path.display().to_string()).collect::<Vec<_>>();
        assert_eq!(gone(150), [""; 0]);
        assert_eq!(gone(149), ["a"]);
        assert_eq!(gone(89), ["b", "a"]);
        assert_eq!(gone(0), ["b", "a"], "the newest history is always kept");
    }

    #[test]
    fn older_files_are_removed_from_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let history = dir.path().join("history.jsonl");
        let into = dir.path().join("kept");
        fs::write(&history, START).unwrap();
        let first = store(&history, &into, "run-0-7", u64::MAX).unwrap();
        File::options().write(true).open(&first).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let second = store(&history, &into, "run-1-8", 1).unwrap();
        let left: Vec<PathBuf> = fs::read_dir(&into).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left, [second]);
    }
}
