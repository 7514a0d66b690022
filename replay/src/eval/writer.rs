//! Writes a set under a temporary name, so that its directory is either complete or absent.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use arqon_admin::{Error, file_failed};
use tempfile::TempDir;

use super::format::{CASES_FILE, HEADER_FILE, Header, encode};
use crate::pipeline::Case;

const GIT_ATTRIBUTES: &str = "# Artifacts are checked by digest, so git must not convert their line endings.\n\
    artifacts/* -text\n";

pub(super) struct Writer {
    target: PathBuf,
    cases: BufWriter<File>,
    temporary: TempDir,
    case_count: u64,
}

impl Writer {
    pub(super) fn create(target: &Path) -> Result<Self, Error> {
        if target.exists() && !fs::read_dir(target).is_ok_and(|mut entries| entries.next().is_none()) {
            let problem = format!("{} already exists; delete it, or choose another directory", target.display());
            return Err(Error::invalid_argument(problem));
        }
        let create = || -> io::Result<Self> {
            let target = std::path::absolute(target)?;
            let parent = target.parent().unwrap_or(&target);
            fs::create_dir_all(parent)?;
            let temporary = tempfile::Builder::new().prefix(".arqon-eval-").tempdir_in(parent)?;
            let cases = BufWriter::new(File::create(temporary.path().join(CASES_FILE))?);
            Ok(Self { target, cases, temporary, case_count: 0 })
        };
        create().map_err(|error| file_failed(target, &error))
    }

    /// Where the set is until it is finished.
    pub(super) fn directory(&self) -> &Path {
        self.temporary.path()
    }

    pub(super) fn add(&mut self, case: &Case) -> Result<(), Error> {
        let line = encode(case).map_err(Error::failed)?;
        self.case_count += 1;
        writeln!(self.cases, "{line}").map_err(|error| file_failed(&self.target, &error))
    }

    pub(super) fn finish(self, mut header: Header) -> Result<(), Error> {
        let Self { target, cases, temporary, case_count } = self;
        header.shape.job_count = case_count;
        let finish = || -> io::Result<()> {
            cases.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
            fs::write(temporary.path().join(".gitattributes"), GIT_ATTRIBUTES)?;
            fs::write(temporary.path().join(HEADER_FILE), format!("{}\n", serde_json::to_string_pretty(&header)?))?;
            fs::rename(temporary.path(), &target)
        };
        finish().map_err(|error| file_failed(&target, &error))
    }
}
