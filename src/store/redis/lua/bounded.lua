-- Limits the size of a reply in a batch. Runs between record.lua and an operation that returns the
-- record. The limit is an additional first argument, which the operation does not see.

if found and #found > tonumber(ARGV[1]) then
  return {'large', #found}
end
local ARGV = {unpack(ARGV, 2)}

