//! Other users of a machine cannot read stored events, whatever the umask.

use std::{fs, path::Path, process::Command};

use crate::running::{Cluster, prepare, succeed};

/// The binary, started with a umask that restricts nothing.
fn permissive_arqon() -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"umask 0 && exec "$0" "$@""#, env!("CARGO_BIN_EXE_arqon")]);
    command
}

/// The paths below `directory` that pass these tests of `find`.
fn find(directory: &Path, tests: &[&str]) -> String {
    succeed(Command::new("find").arg(directory).args(["-mindepth", "1"]).args(tests), b"")
}

#[test]
fn data_archives_and_backups_are_private_even_in_a_public_directory() {
    let folder = tempfile::tempdir().unwrap();
    let [data, archive, backup, topic] = ["data", "archive", "backup", "topic"].map(|name| folder.path().join(name));
    [&data, &archive, &backup, &topic].iter().for_each(|directory| fs::create_dir(directory).unwrap());
    prepare(1, &data);
    succeed(permissive_arqon().args(["up", "--prepare", "--data"]).arg(&data).arg("--archive").arg(&archive), b"");
    let cluster = Cluster::up_with(permissive_arqon(), 1, &data);
    let arqon = |line: &str| {
        let mut command = permissive_arqon();
        command
            .args(line.split(' '))
            .env("ARQON_SERVER", cluster.text("server"))
            .env("ARQON_TOKEN", cluster.text("token"));
        command
    };
    succeed(&mut arqon("topic create cards"), b"");
    succeed(&mut arqon("publish cards"), b"4111\n");
    succeed(arqon("cluster backup --to").arg(&backup), b"");
    succeed(arqon("topic backup cards --out").arg(&topic), b"");
    cluster.stop();

    for directory in [data, archive, backup, topic] {
        assert_ne!(find(&directory, &["-type", "f"]), "", "{}", directory.display());
        assert_eq!(find(&directory, &["-perm", "-o=r"]), "");
    }
}
