//! Copies a Shield's configuration and the files that it names, for a Shield that may read nothing else.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use toml::{Table, Value};

/// Holds the copies of files from outside the configuration's directory.
const EXTERNAL: &str = "external";

/// Brings the copies in `target` up to date. Any user who can reach that directory can read them.
///
/// # Errors
/// The configuration cannot be read, or `target` cannot be written.
pub(super) fn copy(config: &Path, target: &Path) -> io::Result<()> {
    let config = std::path::absolute(config)?;
    let (Some(directory), Some(name)) = (config.parent(), config.file_name()) else {
        return Err(io::ErrorKind::IsADirectory.into());
    };
    let mut text = fs::read_to_string(&config)?;
    // The Shield itself reports an invalid file.
    if let Ok(original) = toml::from_str::<Table>(&text) {
        let mut table = original.clone();
        copy_named_files(&mut table, directory, target)?;
        if table != original {
            text = toml::to_string(&table).map_err(io::Error::other)?;
        }
    }
    write(target, Path::new(name), text.as_bytes())
}

/// Copies the file of every key that ends in `_file`, and points the key at the copy.
fn copy_named_files(table: &mut Table, directory: &Path, target: &Path) -> io::Result<()> {
    for (key, value) in table {
        match value {
            Value::Table(section) => copy_named_files(section, directory, target)?,
            Value::Array(values) => {
                let mut sections = values.iter_mut().filter_map(Value::as_table_mut);
                sections.try_for_each(|section| copy_named_files(section, directory, target))?;
            }
            Value::String(path) if key.ends_with("_file") => {
                let source = directory.join(&*path);
                let name = copy_name(&source, directory);
                match fs::read(&source) {
                    Ok(bytes) => {
                        write(target, &name, &bytes)?;
                        *path = name.to_string_lossy().into_owned();
                    }
                    // The Shield may have access of its own, and otherwise reports the file.
                    Err(_) => _ = fs::remove_file(target.join(name)),
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn copy_name(source: &Path, directory: &Path) -> PathBuf {
    match source.strip_prefix(directory) {
        Ok(inner) if !inner.components().any(|part| part == Component::ParentDir) => inner.to_owned(),
        _ => Path::new(EXTERNAL).join(source.to_string_lossy().replace('%', "%25").replace('/', "%2F")),
    }
}

/// Replaces a file atomically, unless it has these bytes.
fn write(target: &Path, name: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = target.join(name);
    if fs::read(&path).is_ok_and(|current| current == bytes) {
        return Ok(());
    }
    for parent in name.ancestors().skip(1).map(|parent| target.join(parent)) {
        fs::create_dir_all(&parent)?;
        fs::set_permissions(&parent, Permissions::from_mode(0o755))?;
    }
    let mut file = tempfile::NamedTempFile::new_in(target)?;
    file.write_all(bytes)?;
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    file.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_files_are_copied_and_follow_their_originals() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("etc/shield")).unwrap();
        for name in ["etc/shield/key.pem", "etc/backup.key", "ca.pem"] {
            fs::write(path(name), name).unwrap();
        }
        let config =
            "a_file = 'missing'\n[tls]\nkey_file = 'shield/key.pem'\n[[auth.issuers]]\nca_file = '../ca.pem'\n";
        fs::write(path("etc/shield.toml"), config).unwrap();
        let copied = || {
            copy(&path("etc/shield.toml"), &path("copy")).unwrap();
            let table: Table = toml::from_str(&fs::read_to_string(path("copy/shield.toml")).unwrap()).unwrap();
            let keys = [&table["tls"]["key_file"], &table["auth"]["issuers"][0]["ca_file"], &table["a_file"]];
            keys.map(|name| fs::read_to_string(path("copy").join(name.as_str().unwrap())).unwrap_or_default())
        };
        assert_eq!(copied(), ["etc/shield/key.pem", "ca.pem", ""]);
        assert!(!path("copy/backup.key").exists());
        fs::write(path("ca.pem"), "renewed").unwrap();
        fs::remove_file(path("etc/shield/key.pem")).unwrap();
        assert_eq!(copied(), ["", "renewed", ""]);
    }
}
