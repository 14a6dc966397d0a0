-- Returns the record of a job, and the server's time in seconds and microseconds. If `to` is given,
-- it first replaces a record that is missing or equals `from`. The records stay text, because they
-- have more digits than a Lua number.

-- The first key is the sorted set, such as `zklock:line`. The first argument is an unused session id.
local PERMITS = string.sub(KEYS[1], 1, -5) .. 'permits'
local field, from, to = ARGV[2], ARGV[3], ARGV[4]

local stored = redis.call('HGET', PERMITS, field)
if to and (not stored or stored == from) then
  redis.call('HSET', PERMITS, field, to)
  stored = to
end
local time = redis.call('TIME')
return { stored, time[1], time[2] }
