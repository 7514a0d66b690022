//! Files that earlier versions wrote.

use std::{env, fs, path::Path};

/// Reads the fixture `name` in `spine/fixtures`. With `ARQON_WRITE_FIXTURES=1`, a missing one is created from `written`,
/// which is what this version writes for it.
pub fn state_fixture(name: &str, written: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../spine/fixtures").join(name);
    if !path.exists() && env::var_os("ARQON_WRITE_FIXTURES").is_some() {
        fs::write(&path, written).unwrap();
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
