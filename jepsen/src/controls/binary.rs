//! Finds or builds the binaries with planted bugs.

use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    process::Stdio,
};

use tokio::process::Command;

use crate::cluster::PROFILE;

/// A package with planted bugs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Package {
    /// The name of its binary.
    binary: &'static str,
    /// Its manifest, relative to the repository root.
    manifest: &'static str,
    /// The flag that overrides the binary's path.
    flag: &'static str,
}

/// The node.
pub(super) const NODE: Package =
    Package { binary: "arqon-planted", manifest: "testing/planted/Cargo.toml", flag: "--planted" };
/// The simulation.
pub(super) const SIMULATION: Package =
    Package { binary: "arqon-planted-sim", manifest: "testing/planted/sim/Cargo.toml", flag: "--sim" };

/// The cargo command: `$CARGO` if set.
pub(super) fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

impl Package {
    /// Finds the binary: `given`, or else the one next to `own`. If it is missing, builds it with `cargo`, which prints
    /// its progress to standard error.
    ///
    /// # Errors
    /// The given path does not exist, or the build fails.
    pub(super) async fn find(&self, given: Option<&Path>, own: &Path, cargo: &OsStr) -> Result<PathBuf, String> {
        let Self { binary, manifest, flag } = self;
        if let Some(path) = given {
            return match path.is_file() {
                true => Ok(path.to_owned()),
                false => Err(format!("{flag} {}: no such file; omit {flag} to build it", path.display())),
            };
        }
        let beside = own.with_file_name(binary);
        if beside.is_file() {
            return Ok(beside);
        }
        let Some(target) = own.parent().and_then(Path::parent) else {
            return Err(format!("cannot find the target directory for {binary}; pass its path with {flag}"));
        };
        let shown = format!("cargo build --profile {PROFILE} --manifest-path {manifest}");
        eprintln!("{binary} not found next to {}; building it, which takes several minutes: {shown}", own.display());
        let mut command = Command::new(cargo);
        command.args(["build", "--profile", PROFILE, "--manifest-path"]);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(manifest));
        command.arg("--target-dir").arg(target).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        match command.status().await {
            Ok(status) if status.success() && beside.is_file() => Ok(beside),
            Ok(status) if status.success() => {
                Err(format!("{shown} did not produce {}; pass its path with {flag}", beside.display()))
            }
            Ok(status) => Err(format!("{shown} failed with {status}")),
            Err(error) => Err(format!("cannot run cargo to build {binary}: {error}; pass its path with {flag}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::tests::fake_binary;

    /// A fake path for this binary: `target/release/arqon-jepsen` under `dir`.
    fn own(dir: &Path) -> PathBuf {
        let folder = dir.join("target/release");
        std::fs::create_dir_all(&folder).unwrap();
        folder.join("arqon-jepsen")
    }

    #[tokio::test]
    async fn missing_binary_is_built_once() {
        let dir = tempfile::tempdir().unwrap();
        let own = own(dir.path());
        let script = r#"
echo "$*" >> "$0.asked"
while [ "$1" != --target-dir ]; do shift; done
echo built > "$2/release/arqon-planted""#;
        let cargo = fake_binary(dir.path(), script);
        for _ in 0..2 {
            let found = NODE.find(None, &own, cargo.as_os_str()).await.unwrap();
            assert_eq!(found, own.with_file_name("arqon-planted"));
        }
        let asked = std::fs::read_to_string(dir.path().join("program.asked")).unwrap();
        assert_eq!(asked.lines().count(), 1, "it is built once: {asked}");
        assert!(
            asked.starts_with(&format!("build --profile {PROFILE} --manifest-path "))
                && asked.contains("testing/planted/Cargo.toml"),
            "{asked}"
        );
    }

    #[tokio::test]
    async fn build_failures_and_missing_paths_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let own = own(dir.path());
        let fails = fake_binary(dir.path(), "exit 101");
        let error = SIMULATION.find(None, &own, fails.as_os_str()).await.unwrap_err();
        assert!(error.contains("testing/planted/sim/Cargo.toml failed with exit status: 101"), "{error}");
        let missing = dir.path().join("missing");
        let error = SIMULATION.find(Some(&missing), &own, fails.as_os_str()).await.unwrap_err();
        assert!(error.starts_with("--sim ") && error.contains("missing: no such file"), "{error}");
        assert_eq!(NODE.find(Some(&fails), &own, fails.as_os_str()).await, Ok(fails.clone()));
    }
}
