# Checks that the Ruby example repeats failed work, but not work whose result cannot be shared.
require_relative "../../examples/ruby/once"

# Marshal raises TypeError for a Proc, but a class can raise any error of its own.
class Connection
  def marshal_dump = raise(IOError, "a connection cannot be serialized")
end

def attempt(table, &work)
  table.once("order", &work)
rescue StandardError
  :error
end

counts = [proc {}, Connection.new].map do |unserializable|
  table = Table.new(ttl_ms: 60_000)
  attempt(table) { raise IOError }
  executions = 0
  results = Array.new(2) do
    attempt(table) do
      executions += 1
      next unserializable
    end
  end
  abort "#{executions} executions returned #{results}" unless results == [unserializable, :error]
  executions
end
puts "executions: #{counts.max}"
