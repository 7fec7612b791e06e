// Runs a gRPC service on a free port of this machine.
#ifndef LOCAL_SERVER_HPP
#define LOCAL_SERVER_HPP

#include <grpcpp/grpcpp.h>

#include <stdexcept>

class LocalServer {
public:
    explicit LocalServer(grpc::Service &service)
    {
        grpc::ServerBuilder builder;
        builder.AddListeningPort("127.0.0.1:0", grpc::InsecureServerCredentials(), &port_);
        builder.RegisterService(&service);
        server_ = builder.BuildAndStart();
        if (!server_)
            throw std::runtime_error("the server cannot listen on 127.0.0.1");
    }
    ~LocalServer() { server_->Shutdown(); }

    std::shared_ptr<grpc::Channel> connect() const
    {
        grpc::ChannelArguments arguments;
        arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0); // gRPC applies `http_proxy` even to local addresses.
        const std::string address = "ipv4:127.0.0.1:" + std::to_string(port_);
        return grpc::CreateCustomChannel(address, grpc::InsecureChannelCredentials(), arguments);
    }

private:
    int port_ = 0;
    std::unique_ptr<grpc::Server> server_;
};

#endif
