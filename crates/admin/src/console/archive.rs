//! Downloads a folder as a ZIP archive, with ordinary S3 requests by the session's key.
//!
//! The folder is listed first, so that a refusal arrives before the download starts. A later error aborts the response
//! short of its declared length, and without the archive's directory.

mod folder;
mod names;
mod zip;

pub(super) use folder::{Folder, Get};

use ashlar_api::ApiError;
use ashlar_host::KeyedSemaphore;
use axum::BoxError;
use axum::body::{Body, BodyDataStream};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use folder::Entry;
use futures::TryStreamExt as _;
use http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use zip::{Directory, File};

const DOWNLOADS_PER_NODE: usize = 16;
const DOWNLOADS_PER_ACCOUNT: usize = 2;
const RESIZED: &str = "an object's size differs from the listing";

/// Limits the downloads in progress, each of which holds its listing in memory.
pub(super) struct Archives {
    node: Arc<Semaphore>,
    accounts: KeyedSemaphore,
}

impl Default for Archives {
    fn default() -> Self {
        Self {
            node: Arc::new(Semaphore::new(DOWNLOADS_PER_NODE)),
            accounts: KeyedSemaphore::new(DOWNLOADS_PER_ACCOUNT),
        }
    }
}

impl Archives {
    pub(super) async fn open(&self, account: &str, folder: Folder) -> Result<Archive, ApiError> {
        let admit = |places: Arc<Semaphore>, holder, limit| {
            places.try_acquire_owned().map_err(|_| {
                ApiError::unavailable(format!(
                    "{holder} already has {limit} folder downloads in progress. Retry later."
                ))
            })
        };
        let _permits = [
            admit(self.accounts.of(account), "Your account", DOWNLOADS_PER_ACCOUNT)?,
            admit(Arc::clone(&self.node), "This node", DOWNLOADS_PER_NODE)?,
        ];
        let entries = folder.list().await?;
        let paths: Vec<_> = entries.iter().map(|entry| (&*entry.path, entry.size)).collect();
        let pending = names::assign(&paths)
            .into_iter()
            .zip(entries)
            .map(|(name, Entry { path, size, modified })| (path, File { name, size, modified }))
            .collect();
        let directory = Some(Directory::default());
        Ok(Archive { folder, pending, reading: None, directory, _permits })
    }
}

pub(super) struct Archive {
    folder: Folder,
    /// The remaining files, each with its path in the folder.
    pending: VecDeque<(String, File)>,
    reading: Option<Reading>,
    /// `None` once the archive is complete.
    directory: Option<Directory>,
    _permits: [OwnedSemaphorePermit; 2],
}

struct Reading {
    file: File,
    content: BodyDataStream,
    bytes_left: u64,
    crc: Digest,
}

impl Archive {
    pub(super) fn describe(&self) -> Value {
        json!({ "objects": self.pending.len(), "bytes": self.length() })
    }

    fn length(&self) -> u64 {
        zip::length(self.pending.iter().map(|(_, file)| file))
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>, BoxError> {
        let Some(directory) = &mut self.directory else { return Ok(None) };
        if let Some(Reading { file, content, bytes_left, crc }) = &mut self.reading {
            if let Some(piece) = content.try_next().await? {
                let offset = file.size - *bytes_left;
                *bytes_left = bytes_left.checked_sub(piece.len() as u64).ok_or(RESIZED)?;
                crc.update(&piece);
                return Ok(Some(file.pack(offset, &piece).into()));
            }
            if *bytes_left > 0 {
                return Err(RESIZED.into());
            }
            let descriptor = directory.add(file, crc.finalize().try_into()?);
            self.reading = None;
            return Ok(Some(descriptor.into()));
        }
        let Some((path, file)) = self.pending.pop_front() else {
            return Ok(self.directory.take().map(|directory| directory.finish().into()));
        };
        let content = self.folder.read(&path).await?.into_body().into_data_stream();
        let (header, crc) = (file.header(), Digest::new(CrcAlgorithm::Crc32IsoHdlc));
        self.reading = Some(Reading { bytes_left: file.size, file, content, crc });
        Ok(Some(header.into()))
    }
}

impl IntoResponse for Archive {
    fn into_response(self) -> Response {
        let name = ashlar_sign::encode(&names::portable(self.folder.name()));
        let headers = [
            (CONTENT_TYPE, "application/zip".to_owned()),
            (CONTENT_LENGTH, self.length().to_string()),
            (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}.zip")),
        ];
        let pieces = futures::stream::try_unfold(self, |mut archive| async move {
            Ok::<_, BoxError>(archive.next_piece().await?.map(|piece| (piece, archive)))
        });
        (headers, Body::from_stream(pieces)).into_response()
    }
}
