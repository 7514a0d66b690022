//! Uploads artifacts from files and downloads them to files.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use ring::digest::{Context, SHA256};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{Artifact, ArtifactReader, ArtifactWriter, REUSE_AGE_MS_MAX, topic::ArtifactTopic};
use crate::{error::Error, output_file::OutputFile, session::Session};

const PIECE_SIZE: usize = 1 << 20;

/// Wraps an I/O error with the file's path.
fn file_error(path: &Path, error: &io::Error) -> Error {
    Error::invalid("file", format!("{}: {error}", path.display()))
}

/// Reads a file in pieces on a blocking thread, two pieces ahead.
fn read(path: &Path) -> mpsc::Receiver<Result<Vec<u8>, Error>> {
    let (sender, pieces) = mpsc::channel(2);
    let path = path.to_owned();
    spawn_blocking(move || {
        let read_all = || {
            let file = File::open(&path)?;
            loop {
                let mut piece = Vec::with_capacity(PIECE_SIZE);
                let size = (&file).take(PIECE_SIZE as u64).read_to_end(&mut piece)?;
                // Stop at the end of the file, or if the receiver is dropped.
                if size == 0 || sender.blocking_send(Ok(piece)).is_err() {
                    return Ok(());
                }
            }
        };
        if let Err(error) = read_all() {
            let _ = sender.blocking_send(Err(file_error(&path, &error)));
        }
    });
    pieces
}

/// Uploads `file`, unless a recent artifact has the same content.
pub(crate) async fn upload(
    session: &Session,
    jobs_topic: &str,
    file: &Path,
    progress: &(dyn Fn(u64) + Send + Sync),
) -> Result<Artifact, Error> {
    let kind = std::fs::metadata(file).map_err(|error| file_error(file, &error))?;
    let store = ArtifactTopic::open(session, jobs_topic).await?;
    // A pipe can be read only once.
    if kind.is_file() || kind.is_dir() {
        store.check_size(kind.len())?;
        let mut content = Context::new(&SHA256);
        let mut pieces = read(file);
        while let Some(piece) = pieces.recv().await {
            content.update(&piece?);
        }
        let mut digest = [0; 32];
        digest.copy_from_slice(content.finish().as_ref());
        if let Some(known) = store.find_sealed(&digest, REUSE_AGE_MS_MAX).await? {
            return Ok(known);
        }
    }
    let mut writer = ArtifactWriter::open(store).await?;
    let mut pieces = read(file);
    while let Some(piece) = pieces.recv().await {
        writer.write(&piece?).await?;
        progress(writer.size());
    }
    writer.finish().await
}

/// Writes the rest of `reader` to `file`.
pub(crate) async fn download(
    mut reader: ArtifactReader,
    file: &Path,
    progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<(), Error> {
    let path = file.to_owned();
    let mut size = 0;
    let mut output = blocking(file, move || OutputFile::create_private(&path)).await?;
    while let Some(bytes) = reader.next().await? {
        size += bytes.len() as u64;
        output = blocking(file, move || output.write_all(&bytes).map(|()| output)).await?;
        progress(size, reader.size());
    }
    blocking(file, move || output.commit()).await
}

/// Runs file I/O for `path` on a blocking thread.
async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work).await.map_err(|_| Error::Closed)?.map_err(|error| file_error(path, &error))
}
