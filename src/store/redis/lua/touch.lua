-- Makes a write that changes nothing, before an operation that has to reach the replicas.
--
-- The operation may be a retry whose change was already applied through another connection. It then
-- writes nothing, and WAIT only covers the writes of its own connection. The extra write makes WAIT
-- cover the earlier change too.
--
-- Errors are ignored because a server that is out of memory must still delete records.

if REPLICATED then
  local first = redis.pcall('GETRANGE', KEYS[1], 0, 0)
  if first == '' and redis.call('EXISTS', KEYS[1]) == 0 then
    redis.pcall('SET', KEYS[1], '')
    redis.call('DEL', KEYS[1])
  elseif type(first) == 'string' then
    redis.pcall('SETRANGE', KEYS[1], 0, first)
  end
end

