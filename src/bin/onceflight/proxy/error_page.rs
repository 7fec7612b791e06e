//! `--error-page`: what browsers get in place of the proxy's line of text, when the backend gives no response.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Response};
use parking_lot::Mutex;

use super::failure::NoBackend;
use crate::command::Failed;
use crate::text;

pub struct ErrorPage(Mutex<Option<Bytes>>);

impl ErrorPage {
    pub fn read(path: Option<&String>) -> Result<Self, Failed> {
        let read = |path| {
            text::read(path)
                .map_err(|error| Failed::Usage(format!("--error-page: {path}: {error}")))
        };
        Ok(Self(Mutex::new(path.map(read).transpose()?.map(Bytes::from))))
    }

    pub fn replace(&self, new: Self) {
        *self.0.lock() = new.0.into_inner();
    }

    /// Puts the page into a response, if that is the proxy's line, and its request has asked for HTML.
    pub fn show<B: From<Bytes>>(&self, accept: Option<&HeaderValue>, response: &mut Response<B>) {
        let is_browser =
            |accept: &HeaderValue| accept.to_str().is_ok_and(|it| it.contains("text/html"));
        if response.extensions().get::<NoBackend>().is_none() || !accept.is_some_and(is_browser) {
            return;
        }
        let Some(page) = self.0.lock().clone() else { return };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.remove(CONTENT_LENGTH);
        *response.body_mut() = page.into();
    }
}
