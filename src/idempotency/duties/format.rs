//! What the table has to know of the responses that `http` stores.

use crate::store::Response;

pub(crate) trait ResponseFormat: Sync {
    /// The response with a mark that says: its own record has another name.
    fn copy(&self, response: &Response) -> Response;
    fn is_copy(&self, response: &Response) -> bool;
    /// Whether it says that nobody knows the outcome.
    fn is_undecided(&self, response: &Response) -> bool;
}
