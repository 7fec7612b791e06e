# On Debian, this needs the packages libgrpc++-dev, libprotobuf-dev and protobuf-compiler-grpc.
server: server.cpp price_service.hpp local_server.hpp prices.proto
	protoc --cpp_out=. --grpc_out=. --plugin=protoc-gen-grpc="$$(command -v grpc_cpp_plugin)" prices.proto
	$(CXX) -std=c++17 -pthread $(CXXFLAGS) server.cpp prices.pb.cc prices.grpc.pb.cc \
		$$(pkg-config --cflags --libs onceflight grpc++ protobuf) -o $@
