//! The artifacts of a set. Each is one file, named by its SHA-256.
//!
//! An artifact's name says where it was uploaded, so it changes on another bus. Names occur in headers and in text
//! payloads, which includes large payloads that are themselves artifacts.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use arqon_admin::{Error, file_failed};
use arqon_proto::ArtifactName;
use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Event, Packed};
use ring::digest::{Context, SHA256};

use crate::pipeline::Case;

fn names_in(text: &str) -> Vec<ArtifactName> {
    ArtifactName::find_all(text).map(|(_, _, name)| name).collect()
}

/// `None` if `text` has none of the `names`.
fn renamed(text: &str, names: &HashMap<[u8; 32], ArtifactName>) -> Option<String> {
    let mut result = String::new();
    let mut end = 0;
    for (start, size, name) in ArtifactName::find_all(text) {
        if let (Some(before), Some(new)) = (text.get(end..start), names.get(&name.digest)) {
            result.push_str(before);
            result.push_str(&new.to_string());
            end = start + size;
        }
    }
    (end > 0).then(|| format!("{result}{}", &text[end..]))
}

fn events_of(case: &Case) -> Vec<Cow<'_, Event>> {
    let mut events = Vec::new();
    for step in &case.recorded.steps {
        events.extend(
            [&step.input].into_iter().chain(step.members.iter().flatten()).chain(&step.result).map(Cow::Borrowed),
        );
        let values = step.recording.iter().flat_map(|call| [&call.arguments, &call.value]).flatten();
        events.extend(values.map(|value| Cow::Owned(Event::from((**value).clone()))));
    }
    events
}

fn names_of(case: &Case) -> Vec<ArtifactName> {
    let mut names = Vec::new();
    for event in events_of(case) {
        let texts = event.headers.values().map(String::as_str).chain(str::from_utf8(&event.payload).ok());
        names.extend(texts.flat_map(names_in));
    }
    names
}

fn large_payloads_of(case: &Case) -> Vec<ArtifactName> {
    events_of(case).iter().filter_map(|event| event.payload_reference()).flat_map(names_in).collect()
}

/// The directory of artifacts.
pub(super) struct Artifacts {
    directory: PathBuf,
    intact: HashSet<[u8; 32]>,
}

impl Artifacts {
    pub(super) fn new(set: &Path) -> Self {
        Self { directory: set.join("artifacts"), intact: HashSet::new() }
    }

    /// How many were downloaded or verified.
    pub(super) fn count(&self) -> usize {
        self.intact.len()
    }

    fn path(&self, name: &ArtifactName) -> PathBuf {
        self.directory.join(name.sha256())
    }

    /// The text of a large payload, which `unpack` gives for a packed one. Empty if it is binary.
    fn text(
        &self,
        payload: &ArtifactName,
        unpack: fn(&Packed) -> Result<Vec<u8>, arqon_sdk::Error>,
    ) -> Result<String, Error> {
        let path = self.path(payload);
        let mut content = fs::read(&path).map_err(|error| file_failed(&path, &error))?;
        if Packed::has_magic(&content) {
            let text = Packed::decode(content.into()).and_then(|packed| unpack(&packed));
            content = text.map_err(|error| Error::from(error).at(path.display()))?;
        }
        Ok(String::from_utf8(content).unwrap_or_default())
    }

    /// The names inside a large payload. The parts of a packed one have none.
    fn names_inside(&self, payload: &ArtifactName) -> Result<Vec<ArtifactName>, Error> {
        Ok(names_in(&self.text(payload, |packed| Ok(packed.text_with(|_, _| Some(())).unwrap_or_default()))?))
    }

    /// The names inside the case's large payloads.
    fn nested_names(&self, case: &Case) -> Result<Vec<ArtifactName>, Error> {
        let mut names = Vec::new();
        for payload in large_payloads_of(case) {
            names.extend(self.names_inside(&payload)?);
        }
        Ok(names)
    }

    /// Downloads the case's artifacts. Returns `false` if one is deleted or damaged.
    pub(super) async fn download(&mut self, client: &Client, case: &Case) -> Result<bool, Error> {
        if !self.download_all(client, names_of(case)).await? {
            return Ok(false);
        }
        let nested = self.nested_names(case)?;
        self.download_all(client, nested).await
    }

    async fn download_all(&mut self, client: &Client, names: Vec<ArtifactName>) -> Result<bool, Error> {
        for name in names {
            if self.intact.contains(&name.digest) {
                continue;
            }
            fs::create_dir_all(&self.directory).map_err(|error| file_failed(&self.directory, &error))?;
            match client.get_artifact(&name, &self.path(&name), &|_, _| {}).await {
                Err(error) if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::Damaged)) => {
                    return Ok(false);
                }
                done => done.map_err(|error| Error::from(error).at(format_args!("cannot save {name}")))?,
            }
            self.intact.insert(name.digest);
        }
        Ok(true)
    }

    /// Checks that the case's artifacts exist, and match their digests.
    pub(super) fn verify(&mut self, case: &Case) -> Result<(), Error> {
        names_of(case).iter().try_for_each(|name| self.verify_one(name))?;
        self.nested_names(case)?.iter().try_for_each(|name| self.verify_one(name))
    }

    fn verify_one(&mut self, name: &ArtifactName) -> Result<(), Error> {
        if self.intact.contains(&name.digest) {
            return Ok(());
        }
        let path = self.path(name);
        let advice = "restore it (in git, commit the set's .gitattributes, fetch LFS files, and check .gitignore)";
        let failed = |problem: &str| Error::failed(format!("the artifact {} {problem}; {advice}", path.display()));
        if !has_digest(&path, &name.digest).map_err(|error| failed(&format!("is missing or unreadable: {error}")))? {
            return Err(failed("does not match its SHA-256"));
        }
        self.intact.insert(name.digest);
        Ok(())
    }
}

fn has_digest(path: &Path, digest: &[u8]) -> io::Result<bool> {
    let mut file = BufReader::with_capacity(1 << 16, File::open(path)?);
    let mut content = Context::new(&SHA256);
    while let piece @ [_, ..] = file.fill_buf()? {
        content.update(piece);
        let size = piece.len();
        file.consume(size);
    }
    Ok(content.finish().as_ref() == digest)
}

/// Uploads each artifact of a set once.
pub(super) struct Uploader {
    files: Artifacts,
    client: Client,
    queue: String,
    /// The new names, by digest in the set.
    names: HashMap<[u8; 32], ArtifactName>,
}

impl Uploader {
    pub(super) fn new(set: &Path, client: Client, queue: String) -> Self {
        Self { files: Artifacts::new(set), client, queue, names: HashMap::new() }
    }

    /// Uploads the case's artifacts, and replaces their names in all its events.
    pub(super) async fn upload(&mut self, case: &mut Case) -> Result<(), Error> {
        let names = names_of(case);
        if names.is_empty() {
            return Ok(());
        }
        for payload in large_payloads_of(case) {
            self.upload_payload(&payload).await?;
        }
        self.upload_files(names).await?;
        for step in &mut case.recorded.steps {
            for event in [&mut step.input].into_iter().chain(step.members.iter_mut().flatten()).chain(&mut step.result)
            {
                self.rename(event);
            }
            for value in step.recording.iter_mut().flat_map(|call| [&mut call.arguments, &mut call.value]).flatten() {
                let mut event = Event::from(std::mem::take(&mut **value));
                self.rename(&mut event);
                **value = event.into();
            }
        }
        Ok(())
    }

    /// Uploads a changed copy of a large payload, if it names other artifacts.
    async fn upload_payload(&mut self, payload: &ArtifactName) -> Result<(), Error> {
        if self.names.contains_key(&payload.digest) {
            return Ok(());
        }
        let names = self.files.names_inside(payload)?;
        if names.is_empty() {
            return Ok(());
        }
        self.upload_files(names).await?;
        if let Some(text) = renamed(&self.files.text(payload, Packed::json)?, &self.names) {
            let mut writer = self.client.artifact_writer(&self.queue).await?;
            writer.write(text.as_bytes()).await?;
            self.names.insert(payload.digest, writer.finish().await?);
        }
        Ok(())
    }

    async fn upload_files(&mut self, names: Vec<ArtifactName>) -> Result<(), Error> {
        for name in names {
            if self.names.contains_key(&name.digest) {
                continue;
            }
            let uploaded = self.client.put_artifact(&self.queue, &self.files.path(&name), &|_| {}).await?;
            self.names.insert(name.digest, uploaded);
        }
        Ok(())
    }

    fn rename(&self, event: &mut Event) {
        for value in event.headers.values_mut() {
            if let Some(new) = renamed(value, &self.names) {
                *value = new;
            }
        }
        if let Some(new) = str::from_utf8(&event.payload).ok().and_then(|text| renamed(text, &self.names)) {
            event.payload = new.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_replaced_wherever_a_text_has_them() {
        let old = ArtifactName { topic: "a.artifacts".into(), partition: 2, offset: 17, time_ms: 9, digest: [7; 32] };
        let new = ArtifactName { topic: "b.artifacts".into(), offset: 1, ..old.clone() };
        let text =
            |name: &ArtifactName| format!("{{\"é\":\"{name}\",\"no\":\"artifact:v1:\",\"b\":\"{name} {name}\"}}");
        let names = HashMap::from([(old.digest, new.clone())]);
        assert_eq!(renamed(&text(&old), &names), Some(text(&new)));
        assert_eq!(renamed(&format!("artifact:v1:a:0:1:2:x{}", "é".repeat(64)), &names), None);
    }
}
