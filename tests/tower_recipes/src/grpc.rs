//! Tries to make the reference's tonic server repeat or disclose an order, over real sockets.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;

use onceflight::layers::IdempotencyLayer;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};
use tonic::server::NamedService;
use tonic::service::InterceptorLayer;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::{Service, service_fn};

use crate::support::{ADA, BOB, BURST, Bank, CUSTOMER, advance, keys};

const DEADLINE: Duration = Duration::from_secs(120);

/// The handler fails for this item after it has charged.
const BROKEN_ITEM: &str = "broken";

/// A service with one unary method. It isn't generated, so that the tests need no `protoc`.
#[derive(Clone)]
struct Shop(Arc<Bank>);

impl Shop {
    async fn order(self, call: Request<String>) -> Result<Response<String>, Status> {
        let number = self.0.charge().await;
        if call.get_ref() == BROKEN_ITEM {
            return Err(Status::internal("the commit failed"));
        }
        Ok(Response::new(format!("order {number}")))
    }
}

impl NamedService for Shop {
    const NAME: &str = "Shop";
}

impl Service<http::Request<Body>> for Shop {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let shop = self.clone();
        let method = service_fn(move |call| shop.clone().order(call));
        let mut server = tonic::server::Grpc::new(ProstCodec::default());
        Box::pin(async move { Ok(server.unary(method, request).await) })
    }
}

struct Setup {
    bank: Arc<Bank>,
    are_tokens_revoked: Arc<AtomicBool>,
    channel: Channel,
}

impl Setup {
    async fn start() -> Self {
        let bank = Arc::<Bank>::default();
        let are_tokens_revoked = Arc::<AtomicBool>::default();
        let is_revoked = Arc::clone(&are_tokens_revoked);
        let customer_of =
            move |token: &str| token.parse().ok().filter(|_| !is_revoked.load(SeqCst));
        let keys = keys().unwrap();
        let shop = Shop(Arc::clone(&bank));
        let server = include!(concat!(env!("OUT_DIR"), "/server.rs"));

        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = format!("http://{}", incoming.local_addr().unwrap());
        tokio::spawn(server.serve_with_incoming(incoming));
        let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
        Self { bank, are_tokens_revoked, channel }
    }

    fn send(&self, call: Request<String>) -> JoinHandle<Result<String, Code>> {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        tokio::spawn(async move {
            client.ready().await.unwrap();
            let path = "/Shop/Order".parse().unwrap();
            let reply = client.unary(call, path, ProstCodec::default()).await;
            reply.map(Response::into_inner).map_err(|status| status.code())
        })
    }

    async fn reply(&self, call: Request<String>) -> Result<String, Code> {
        self.send(call).await.unwrap()
    }
}

/// Returns a call whose token is the customer's ID, and whose key is the item.
fn order(customer: u64, item: &str) -> Request<String> {
    let mut call = Request::new(item.into());
    call.set_timeout(DEADLINE);
    call.metadata_mut().insert("authorization", customer.into());
    call.metadata_mut().insert("idempotency-key", item.parse().unwrap());
    call
}

#[tokio::test]
async fn retry_is_replayed_until_the_token_is_revoked() {
    let setup = Setup::start().await;
    for _ in 0..2 {
        assert_eq!(setup.reply(order(ADA, "tea")).await.unwrap(), "order 1");
    }
    setup.are_tokens_revoked.store(true, SeqCst);
    assert_eq!(setup.reply(order(ADA, "tea")).await, Err(Code::Unauthenticated));
}

#[tokio::test]
async fn key_belongs_to_the_customer_of_the_token() {
    let setup = Setup::start().await;
    assert_eq!(setup.reply(order(ADA, "tea")).await.unwrap(), "order 1");
    let mut as_ada = order(BOB, "tea");
    as_ada.metadata_mut().insert(CUSTOMER, ADA.into());
    assert_eq!(setup.reply(as_ada).await.unwrap(), "order 2");
}

#[tokio::test]
async fn calls_without_a_key_all_run() {
    let setup = Setup::start().await;
    for expected in ["order 1", "order 2"] {
        let mut call = order(ADA, "tea");
        call.metadata_mut().remove("idempotency-key");
        assert_eq!(setup.reply(call).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn order_finishes_after_its_deadline_has_cancelled_the_call() {
    let setup = Setup::start().await;
    setup.bank.pause();
    let first = setup.send(order(ADA, "tea"));
    setup.bank.wait_for_handlers(1).await;
    advance(2 * DEADLINE).await;
    let reply = first.await.unwrap();
    assert!(matches!(reply, Err(Code::Cancelled | Code::DeadlineExceeded)), "{reply:?}");
    setup.bank.resume();
    assert_eq!(setup.reply(order(ADA, "tea")).await.unwrap(), "order 1");
    assert_eq!(setup.bank.charges(), 1);
}

#[tokio::test]
async fn failure_after_the_charge_is_not_charged_again() {
    let setup = Setup::start().await;
    assert_eq!(setup.reply(order(ADA, BROKEN_ITEM)).await, Err(Code::Internal));
    assert_eq!(setup.reply(order(ADA, BROKEN_ITEM)).await, Err(Code::FailedPrecondition));
    assert_eq!(setup.bank.charges(), 1);
}

#[tokio::test]
async fn burst_of_duplicates_takes_each_order_once() {
    let setup = Setup::start().await;
    setup.bank.pause();
    let send_twice = |number| [(); 2].map(|()| setup.send(order(ADA, &format!("tea-{number}"))));
    let calls: Vec<_> = (0..BURST).map(send_twice).collect();
    setup.bank.wait_for_handlers(BURST).await;
    setup.bank.resume();
    for [first, duplicate] in calls {
        assert_eq!(first.await.unwrap().unwrap(), duplicate.await.unwrap().unwrap());
    }
    assert_eq!(setup.bank.charges(), BURST);
}
