//! An inner service that the test controls, and helpers that send requests from their own tasks.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use onceflight::Role;
use onceflight::layers::{Body, BoxError};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tower_service::Service;

/// Long enough for a busy machine, so that only a hang can reach it.
pub const MAX_WAIT: Duration = Duration::from_secs(60);

/// Runs a test on one thread, so that any blocking call makes it hang.
pub fn run<T>(test: impl Future<Output = T>) -> T {
    /// This function isn't generic, so the runtime's code is compiled only once.
    fn block_on(test: Pin<&mut dyn Future<Output = ()>>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            tokio::time::timeout(MAX_WAIT, test).await.expect("the test timed out");
        });
    }
    let mut result = None;
    block_on(pin!(async { result = Some(test.await) }));
    result.expect("it has ended")
}

/// Spawns a boxed task, so that tokio's code is compiled only once per result type.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as Pin<Box<dyn Future<Output = T> + Send>>)
}

/// Yields to other tasks until the condition holds.
pub async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::task::yield_now().await;
    }
}

type FrameResult = Result<Frame<Bytes>, &'static str>;

/// A body whose chunks the test sends.
pub struct TestBody {
    chunks: UnboundedReceiver<FrameResult>,
    len: Option<u64>,
    #[allow(dead_code, reason = "it is dropped with the body")]
    callback: OnDrop,
}

/// A callback that runs on drop.
#[derive(Default)]
struct OnDrop(Option<Box<dyn FnOnce() + Send>>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback();
        }
    }
}

pub struct Source(UnboundedSender<FrameResult>);

impl TestBody {
    pub fn new() -> (Source, Self) {
        let (sender, chunks) = unbounded_channel();
        (Source(sender), Self { chunks, len: None, callback: OnDrop::default() })
    }

    /// Creates a body that declares its length.
    pub fn of_length(len: usize) -> (Source, Self) {
        let (source, test_body) = Self::new();
        (source, Self { len: Some(len as u64), ..test_body })
    }

    /// Sets a callback for when the body is dropped.
    pub fn on_drop(self, callback: impl FnOnce() + Send + 'static) -> Self {
        Self { callback: OnDrop(Some(Box::new(callback))), ..self }
    }

    /// Creates a complete body that declares its length.
    pub fn whole(text: impl Into<Bytes>) -> Self {
        let text = text.into();
        let (source, test_body) = Self::of_length(text.len());
        source.send(text);
        test_body
    }
}

impl Source {
    pub fn send(&self, text: impl Into<Bytes>) {
        let text = text.into();
        if !text.is_empty() {
            let _ = self.0.send(Ok(Frame::data(text)));
        }
    }

    pub fn end_with(self, trailers: HeaderMap) {
        let _ = self.0.send(Ok(Frame::trailers(trailers)));
    }

    pub fn fail(self) {
        let _ = self.0.send(Err("the connection broke"));
    }

    /// Waits until the body is dropped.
    pub async fn dropped(&self) {
        self.0.closed().await;
    }
}

impl http_body::Body for TestBody {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        let frame = self.chunks.poll_recv(cx);
        if let (Poll::Ready(Some(Ok(frame))), Some(len)) = (&frame, self.len) {
            self.len = Some(len - frame.data_ref().map_or(0, |data| data.len() as u64));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.len == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.len.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

/// The error of the inner service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendError {
    Unreachable,
    Lost,
    /// The request was executed.
    TooLate,
}

/// A request that waits for the test to respond.
pub struct Call {
    pub head: Parts,
    pub body: Body<TestBody>,
    answer: oneshot::Sender<Result<Response<TestBody>, BackendError>>,
}

impl Call {
    pub fn send_response(self, response: Response<TestBody>) {
        let _ = self.answer.send(Ok(response));
    }

    /// Responds with a complete body.
    pub fn respond(self, status: u16, headers: &[(&str, &str)], text: impl Into<Bytes>) {
        self.send_response(response(status, headers, TestBody::whole(text)));
    }

    /// Responds with a body whose chunks the test sends.
    pub fn stream(self, headers: &[(&str, &str)]) -> Source {
        let (source, test_body) = TestBody::new();
        self.send_response(response(200, headers, test_body));
        source
    }

    pub fn fail(self, why: BackendError) {
        let _ = self.answer.send(Err(why));
    }

    /// Makes the inner service panic.
    pub fn panic(self) {
        drop(self.answer);
    }

    /// Returns whether the layer has dropped the request's future.
    pub fn is_cancelled(&self) -> bool {
        self.answer.is_closed()
    }

    /// Waits until the layer has dropped the request's future.
    pub async fn cancelled(&mut self) {
        self.answer.closed().await;
    }
}

pub fn response(status: u16, headers: &[(&str, &str)], body: TestBody) -> Response<TestBody> {
    let mut response = Response::builder().status(status);
    for (name, value) in headers {
        response = response.header(*name, *value);
    }
    response.body(body).unwrap()
}

/// The inner service.
#[derive(Clone)]
pub struct Backend(UnboundedSender<Call>);

/// The requests that the inner service has received, in order.
pub struct Calls(UnboundedReceiver<Call>);

impl Backend {
    pub fn new() -> (Self, Calls) {
        let (sender, calls) = unbounded_channel();
        (Self(sender), Calls(calls))
    }
}

impl Calls {
    pub async fn next(&mut self) -> Call {
        self.0.recv().await.expect("a request")
    }

    /// Responds to all further requests with this function, on a new thread.
    pub fn respond_with_fn(
        mut self,
        mut answer: impl FnMut(&Parts) -> Response<TestBody> + Send + 'static,
    ) {
        std::thread::spawn(move || {
            while let Some(call) = self.0.blocking_recv() {
                let response = answer(&call.head);
                call.send_response(response);
            }
        });
    }

    /// Returns whether the test has taken all requests so far.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Service<Request<Body<TestBody>>> for Backend {
    type Response = Response<TestBody>;
    type Error = BackendError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<TestBody>, BackendError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BackendError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body<TestBody>>) -> Self::Future {
        let (head, body) = request.into_parts();
        let (answer, pending) = oneshot::channel();
        let _ = self.0.send(Call { head, body, answer });
        Box::pin(async { pending.await.expect("the inner service was told to panic") })
    }
}

pub type ResponseResult = Result<Response<Body<TestBody>>, BackendError>;

/// Sends a request from a new task.
pub fn send<S>(service: &S, request: Request<TestBody>) -> JoinHandle<ResponseResult>
where
    S: Service<
            Request<TestBody>,
            Response = Response<Body<TestBody>>,
            Error = BackendError,
            Future: Send,
        > + Clone
        + Send
        + 'static,
{
    let mut service = service.clone();
    spawn(async move {
        poll_fn(|cx| service.poll_ready(cx)).await?;
        service.call(request).await
    })
}

pub fn request(
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    body: &'static str,
) -> Request<TestBody> {
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(TestBody::whole(body)).unwrap()
}

pub fn get(uri: &str) -> Request<TestBody> {
    request("GET", uri, &[], "")
}

/// A response that has been read completely.
#[derive(Debug)]
pub struct FullResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub text: String,
    pub trailers: Option<HeaderMap>,
    pub role: Option<Role>,
    pub problem: Option<onceflight::http::Problem>,
    pub error: Option<onceflight::Error>,
}

pub async fn read(pending: JoinHandle<ResponseResult>) -> FullResponse {
    let (head, body) = pending.await.expect("no panic").expect("a response").into_parts();
    let body = body.collect().await.expect("a complete body");
    let trailers = body.trailers().cloned();
    let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
    FullResponse {
        status: head.status,
        headers: head.headers,
        text,
        trailers,
        role: head.extensions.get().copied(),
        problem: head.extensions.get().cloned(),
        error: head.extensions.get().cloned(),
    }
}

/// Returns the next chunk of a body as text.
pub async fn next_chunk(body: &mut Body<TestBody>) -> Option<Result<String, BoxError>> {
    let frame = body.frame().await?;
    Some(frame.map(|frame| String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()))
}
