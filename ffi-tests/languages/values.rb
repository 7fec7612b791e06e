# Checks that the Ruby example gives every caller an equal value of the same type and encoding.
require_relative "../../examples/ruby/once"

table = Table.new(ttl_ms: 60_000)
values = ["42 pages", "\xff\x00".b, "Gr\xFC\xDFe".dup.force_encoding("ISO-8859-1"), "", nil, 42, { pages: [1, 2.5] }]
values.each_with_index do |value, key|
  results = Array.new(3) { Thread.new { table.once("key #{key}") { sleep 0.05; value } } }.map(&:value)
  same = results.all? { |it| it == value && it.class == value.class && (!it.is_a?(String) || it.encoding == value.encoding) }
  abort "#{value.inspect} was returned as #{results.inspect}" unless same
end
puts "all values are equal"
