-- Returns the record of a job, and the server's time in seconds and microseconds. If `to` is given,
-- it first replaces a record that is missing or equals `from`. The records stay text, because they
-- have more digits than a Lua number. A reset, whose `to` is 0, also replaces text that is no number.

-- The first key is the sorted set, such as `zklock:line`. The first argument is an unused session id.
local PERMITS = string.sub(KEYS[1], 1, -5) .. 'permits'
local field, from, to = ARGV[2], ARGV[3], ARGV[4]

local function is_number(text)
  return string.match(text, '^[1-9]%d*$') and (#text < 19 or #text == 19 and text <= '9223372036854775807')
end

local stored = redis.call('HGET', PERMITS, field)
if to and (not stored or stored == from or to == '0' and not is_number(stored)) then
  redis.call('HSET', PERMITS, field, to)
  stored = to
end
local time = redis.call('TIME')
return { stored, time[1], time[2] }
