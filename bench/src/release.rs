//! Refuses development builds, whose figures say nothing about the product.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use arqon_jepsen::Binary;

const REMEDY: &str = "benchmarks need a release build: cargo build --release -p arqon-cli -p arqon-bench";

static ALLOWS_DEVELOPMENT: AtomicBool = AtomicBool::new(false);

/// Accepts development builds from now on. Every report states its command line, and so the option that asked for this.
pub fn allow_development() {
    ALLOWS_DEVELOPMENT.store(true, Relaxed);
}

/// Checks this binary, which contains the clients.
pub fn check_self() -> Result<(), String> {
    if cfg!(debug_assertions) && !ALLOWS_DEVELOPMENT.load(Relaxed) {
        Err(format!("arqon-bench is a development build; {REMEDY}"))
    } else {
        Ok(())
    }
}

/// Checks the `arqon` binary at `path`.
pub async fn check(path: &Path) -> Result<(), String> {
    match Binary::identify(path).await.map_err(|error| error.to_string())?.is_release
        || ALLOWS_DEVELOPMENT.load(Relaxed)
    {
        true => Ok(()),
        false => Err(format!("{} is a development build; {REMEDY}", path.display())),
    }
}

/// Finds and checks the `arqon` binary: `given`, or else the one next to this binary.
pub async fn find_arqon(given: Option<PathBuf>) -> Result<PathBuf, String> {
    let path = arqon_jepsen::find_arqon(given).await.map_err(|error| error.to_string())?;
    check(&path).await.map(|()| path)
}
