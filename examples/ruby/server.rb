# GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
# ruby server.rb 8080
require "securerandom"
require "socket"
require_relative "once"

ACCEPT_BACKOFF = 0.05

exports = Table.new(ttl_ms: 60_000)
server = TCPServer.new("127.0.0.1", ARGV.first)
loop do
  client = server.accept
  Thread.new do
    size = client.gets.to_s[/bytes=(\w*)/, 1]
    nil until [nil, "\r\n"].include?(client.gets) # Skip the headers.
    begin
      status = "200 OK"
      body = exports.once("export #{size}") do
        length = Integer(size)
        sleep 0.3
        SecureRandom.bytes(length)
      end
    rescue => error
      status, body = "500 Internal Server Error", error.message
    end
    client.write("HTTP/1.1 #{status}\r\nContent-Length: #{body.bytesize}\r\nConnection: close\r\n\r\n", body)
  ensure
    client.close
  end
rescue SystemCallError, ThreadError => error # A stampede can use up the descriptors or the threads for a while.
  client&.close
  warn error.message
  sleep ACCEPT_BACKOFF
end
