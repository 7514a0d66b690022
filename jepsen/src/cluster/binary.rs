//! Locates node binaries and queries their versions.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{process::Command, time::timeout};

use super::{Error, fail};

/// Timeout for `--version`.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

/// The Cargo profile of this binary. Missing binaries are built with it, so that they appear next to this one.
pub(crate) const PROFILE: &str = if cfg!(debug_assertions) { "dev" } else { "release" };

/// A binary and the version that it reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binary {
    /// Path to the binary.
    pub path: PathBuf,
    /// The second word of the `--version` output, such as `0.1.0-5f0c1c2ad3b4`.
    pub version: String,
    /// `false` for a development build.
    pub is_release: bool,
}

impl Binary {
    /// Queries the version of the binary at `path`.
    ///
    /// # Errors
    /// It cannot be run or prints no version.
    pub async fn identify(path: &Path) -> Result<Self, Error> {
        let run = Command::new(path).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
        let output = match timeout(VERSION_TIMEOUT, run).await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return fail(format!("cannot run {}: {error}", path.display())),
            Err(_) => return fail(format!("{} --version timed out", path.display())),
        };
        let text = String::from_utf8_lossy(&output.stdout);
        let is_release = !text.contains("development build");
        match text.split_whitespace().nth(1).filter(|_| output.status.success()) {
            Some(version) => Ok(Self { path: path.to_owned(), version: version.to_owned(), is_release }),
            None => fail(format!("{} --version printed no version", path.display())),
        }
    }
}

/// Finds the binary with crash points: `given`, or else `arqon-planted` next to this executable.
///
/// # Errors
/// It does not exist. The error explains how to build it.
pub(crate) fn find_planted(given: Option<&Path>) -> Result<PathBuf, String> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("arqon-planted"));
    let build =
        format!("CARGO_TARGET_DIR=target cargo build --profile {PROFILE} --manifest-path testing/planted/Cargo.toml");
    let Some(path) = given.map(Path::to_owned).or_else(beside) else {
        return Err("cannot find the path of this binary; pass the path of arqon-planted with --planted".to_owned());
    };
    match path.is_file() {
        true => Ok(path),
        false => Err(format!("{}: no such file; build it: {build}", path.display())),
    }
}

/// Finds the `arqon` binary: `given`, or else the one next to this executable. Builds it with cargo if missing.
///
/// # Errors
/// It does not exist and cannot be built.
pub async fn find_arqon(given: Option<PathBuf>) -> Result<PathBuf, Error> {
    if let Some(path) = given {
        return if path.is_file() { Ok(path) } else { fail(format!("--arqon {}: no such file", path.display())) };
    }
    let own =
        std::env::current_exe().map_err(|error| Error(format!("cannot find the path of this binary: {error}")))?;
    // Test executables are one directory deeper.
    let folders = own.ancestors().skip(1).take(2);
    let beside: Vec<PathBuf> = folders.map(|folder| folder.join("arqon")).collect();
    if let Some(path) = beside.iter().find(|path| path.is_file()) {
        return Ok(path.clone());
    }
    eprintln!("arqon not found next to {}; building it: cargo build --profile {PROFILE} -p arqon-cli", own.display());
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let built = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--profile", PROFILE, "-p", "arqon-cli"])
        .current_dir(root)
        .stdout(Stdio::null())
        .status()
        .await;
    match built {
        Ok(status) if status.success() => {}
        Ok(status) => return fail(format!("cargo build --profile {PROFILE} -p arqon-cli failed with {status}")),
        Err(error) => {
            return fail(format!("cannot run cargo to build arqon: {error}; pass its path with --arqon"));
        }
    }
    match beside.iter().find(|path| path.is_file()) {
        Some(path) => Ok(path.clone()),
        None => fail("arqon was built but is not next to this binary; pass its path with --arqon"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::tests::fake_binary;

    #[tokio::test]
    async fn version_is_parsed_or_the_error_names_the_binary() {
        let dir = tempfile::tempdir().unwrap();
        let path = fake_binary(dir.path(), "echo 'arqon 0.1.0-5f0c1c2 (and more)'");
        assert_eq!(Binary::identify(&path).await.unwrap().version, "0.1.0-5f0c1c2");
        let path = fake_binary(dir.path(), "echo usage >&2; exit 2");
        let error = Binary::identify(&path).await.unwrap_err().to_string();
        assert!(error.contains("printed no version") && error.contains(&path.display().to_string()), "{error}");
    }
}
