-- Runs between record.lua and fresh.lua while a cluster migrates the partition, when the epoch
-- counter and the record may be on different servers. The client has already generated an epoch
-- with next_epoch.lua and passes it as the last argument. The wrapper below replaces `redis`, and
-- answers commands on the missing counter key with that epoch minus 1.

local server, taken = redis, tonumber(ARGV[4])
local redis = {
  pcall = server.pcall,
  call = function(command, key, ...)
    if command == 'TIME' then
      return server.call(command)
    elseif key then
      return server.call(command, key, ...)
    end
    return taken - 1
  end,
}
