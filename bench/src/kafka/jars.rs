//! Finds or downloads Kafka's jars.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::process::cache_directory;

/// The version that is downloaded.
const VERSION: &str = "4.4.0";
/// The name of the broker's jar, up to its version.
const BROKER_JAR: &str = "kafka_2.13-";

/// A directory with the jars of the broker and the client.
#[derive(Clone, Debug)]
pub struct Jars {
    dir: PathBuf,
    /// Kafka's version, for example `4.4.0`.
    pub version: String,
}

impl Jars {
    /// Uses `given`, or else downloads the jars from Maven Central into the user's cache.
    ///
    /// # Errors
    /// `given` has no broker, or the download fails.
    pub fn find(given: Option<&Path>) -> Result<Self, String> {
        if let Some(dir) = given {
            return Self::at(dir).ok_or_else(|| format!("--kafka-libs {}: no {BROKER_JAR}*.jar in it", dir.display()));
        }
        let cache = cache_directory()?;
        let dir = cache.join(format!("kafka-{VERSION}"));
        if !dir.exists() {
            eprintln!("downloading Kafka {VERSION} with Maven into {}", dir.display());
            download(&cache, &dir)?;
        }
        Self::at(&dir).ok_or_else(|| format!("{} has no {BROKER_JAR}*.jar; delete it and try again", dir.display()))
    }

    fn at(dir: &Path) -> Option<Self> {
        let version = std::fs::read_dir(dir).ok()?.flatten().find_map(|entry| {
            Some(entry.file_name().to_str()?.strip_prefix(BROKER_JAR)?.strip_suffix(".jar")?.to_owned())
        })?;
        Some(Self { dir: std::path::absolute(dir).ok()?, version })
    }

    /// The `java` command with these jars, and with the heap and collector of Kafka's own start script.
    pub fn java(&self) -> Command {
        let mut command = Command::new("java");
        command.args(["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"]);
        command.args(["-XX:InitiatingHeapOccupancyPercent=35", "-XX:MaxInlineLevel=15", "-cp"]).arg(self.dir.join("*"));
        command.stdin(Stdio::null());
        command
    }
}

/// Downloads into a temporary directory first, so that an interrupted download is not mistaken for a complete one.
fn download(cache: &Path, dir: &Path) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", cache.display());
    std::fs::create_dir_all(cache).map_err(failed)?;
    let project = tempfile::tempdir_in(cache).map_err(failed)?;
    let dependency = |group: &str, artifact: &str, version: &str| {
        format!(
            "<dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId>\
             <version>{version}</version></dependency>"
        )
    };
    let pom = format!(
        "<project><modelVersion>4.0.0</modelVersion><groupId>arqonbus</groupId><artifactId>kafka</artifactId>\
         <version>1</version><dependencies>{}</dependencies></project>",
        dependency("org.apache.kafka", "kafka_2.13", VERSION),
    );
    std::fs::write(project.path().join("pom.xml"), pom).map_err(failed)?;
    let mut command = Command::new("mvn");
    command.args(["--quiet", "--batch-mode", "dependency:copy-dependencies", "-DoutputDirectory=libs"]);
    let advice = "or pass the libs directory of a Kafka 4 release as --kafka-libs DIR";
    let output = command.current_dir(project.path()).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cannot run mvn: {error}; install Maven, {advice}"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stdout);
        let reason = text.lines().find(|line| line.contains("ERROR")).unwrap_or("no error output");
        return Err(format!("Maven cannot download Kafka {VERSION}: {reason}; try again, {advice}"));
    }
    match std::fs::rename(project.path().join("libs"), dir) {
        // Another run has downloaded it meanwhile.
        Err(_) if dir.exists() => Ok(()),
        renamed => renamed.map_err(failed),
    }
}
