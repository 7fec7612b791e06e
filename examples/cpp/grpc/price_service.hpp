// A service on gRPC's callback API. Concurrent calls for one item share one call to a second
// service, the catalog.
//
// Server::Shutdown waits for that call, even beyond the shutdown's deadline.
#ifndef PRICE_SERVICE_HPP
#define PRICE_SERVICE_HPP

#include <grpcpp/grpcpp.h>
#include <onceflight-async.hpp>

#include "prices.grpc.pb.h"

class PriceService final : public shop::Prices::CallbackService {
public:
    PriceService(const onceflight::Table &prices, const std::shared_ptr<grpc::Channel> &catalog,
                 std::chrono::milliseconds catalog_timeout)
        : prices_(prices), catalog_(shop::Catalog::NewStub(catalog)), catalog_timeout_(catalog_timeout)
    {
    }

    grpc::ServerUnaryReactor *Get(grpc::CallbackServerContext *, const shop::Item *item, shop::Price *reply) override
    {
        return new GetPrice(*this, item, reply);
    }

private:
    // One call of Prices.Get. Exactly one handler runs and calls `Finish`, so the handlers may use
    // `this`, and so may the work until it has set the promise.
    class GetPrice final : public grpc::ServerUnaryReactor {
    public:
        GetPrice(const PriceService &service, const shop::Item *item, shop::Price *reply) : service_(service)
        {
            wait_ = service.dispatcher_.run<shop::Price>(
                service.prices_, item->name(),
                [this, item](onceflight::Promise<shop::Price> promise) { query_catalog(item, promise); },
                [this, reply](onceflight::Result<shop::Price> price) {
                    *reply = *price;
                    Finish(grpc::Status::OK);
                },
                [this](std::exception_ptr) { Finish(grpc::Status(grpc::UNAVAILABLE, "the price is unavailable")); });
        }

        // If its client gives up, a follower finishes at once, while a leader still completes its query.
        void OnCancel() override { wait_.cancel(); }
        void OnDone() override { delete this; }

    private:
        // The query serves all followers, so it has its own context and deadline. A context from
        // `ClientContext::FromCallbackServerContext` would fail them when the leader's client gives up.
        void query_catalog(const shop::Item *item, const onceflight::Promise<shop::Price> &promise)
        {
            query_context_ = std::make_unique<grpc::ClientContext>();
            query_context_->set_deadline(std::chrono::system_clock::now() + service_.catalog_timeout_);
            service_.catalog_->async()->Find(query_context_.get(), item, &found_, [this, promise](grpc::Status status) {
                if (status.ok())
                    promise.set_value(std::move(found_));
                else
                    promise.set_exception(std::make_exception_ptr(std::runtime_error(status.error_message())));
            });
        }

        const PriceService &service_;
        onceflight::Wait wait_;
        std::unique_ptr<grpc::ClientContext> query_context_;
        shop::Price found_;
    };

    const onceflight::Table &prices_;
    const std::unique_ptr<shop::Catalog::Stub> catalog_;
    const std::chrono::milliseconds catalog_timeout_;
    const onceflight::Dispatcher dispatcher_;
};

#endif
