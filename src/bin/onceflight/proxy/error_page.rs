//! The `--error-page`, which browsers get instead of plain text when the backend does not respond.

use bytes::Bytes;
use http::{HeaderValue, Response};
use parking_lot::Mutex;

use super::problem::replace_body;
use crate::command::CommandError;
use crate::server::Reply;
use crate::text_file;

/// A response extension that marks the proxy's plain-text response to a backend failure.
#[derive(Clone, Copy)]
pub struct NoBackend;

pub struct ErrorPage(Mutex<Option<Bytes>>);

impl ErrorPage {
    pub fn read(path: Option<&String>) -> Result<Self, CommandError> {
        let to_error = |path, error| CommandError::Usage(format!("--error-page: {path}: {error}"));
        let read = |path| text_file::read(path).map_err(|error| to_error(path, error));
        Ok(Self(Mutex::new(path.map(read).transpose()?.map(Bytes::from))))
    }

    pub fn replace(&self, new: Self) {
        *self.0.lock() = new.0.into_inner();
    }

    /// Replaces the plain-text error with the page if the request accepts HTML.
    pub fn show(&self, accept: Option<&HeaderValue>, response: &mut Response<Reply>) {
        if response.extensions().get::<NoBackend>().is_some()
            && accept.is_some_and(|accept| accept.to_str().is_ok_and(|it| it.contains("text/html")))
            && let Some(page) = self.0.lock().clone()
        {
            replace_body(response, HeaderValue::from_static("text/html; charset=utf-8"), page);
        }
    }
}
