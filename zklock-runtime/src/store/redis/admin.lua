-- All operations other than a batch. ARGV has the session id, the name of a command, and the
-- command's arguments.

local commands = {}

local function end_session(session)
  in_chunks(call('HKEYS', 'zklock:places:' .. session), function(part) remove(session, part) end)
  call('HDEL', SERVER, 'beat:' .. session, 'heard:' .. session)
  call('HDEL', SESSIONS, session)
end

-- Returns the session's timeout in microseconds.
local function lease_of(session)
  return string.match(call('HGET', SESSIONS, session), '%d+') * 1000
end

-- Returns how long this server has kept its data without interruption, and the longest session
-- timeout that it knows of, both in milliseconds. `age` is the value to assume if the server has no
-- data. `lease` is the caller's session timeout if the caller may still hold locks, and otherwise
-- 0.
function commands.settle(run, age, lease)
  local time, state = now(), call('HMGET', SERVER, 'run', 'since', 'longest')
  local since, longest = tonumber(state[2]), (state[3] or 0) * 1000
  if state[1] ~= run or not since or since > time then
    since, longest = state[1] and time or time - age * 1000, 0
    call('HSET', SERVER, 'run', run, 'since', digits(since), 'longest', '0')
  end
  for _, session in ipairs(call('HKEYS', SESSIONS)) do longest = math.max(longest, lease_of(session)) end
  -- Record the caller's timeout, because the server may have forgotten its session. Write only if
  -- the value matters: when memory is full, a write would make the reconnect fail.
  if lease * 1000 > math.max(longest, time - since) then
    longest = lease * 1000
    call('HSET', SERVER, 'longest', lease)
  end
  return { (time - since) / 1000, longest / 1000 }
end

-- Creates a session, and expires dead sessions by the server's clock, because a short-lived process
-- cannot observe them for a whole session timeout. A session that is still subscribed to its
-- channel is kept, because the clock may have jumped.
function commands.open(lease, identity)
  local time = now()
  call('HSET', SERVER, 'beat:' .. own, '0', 'heard:' .. own, digits(time))
  call('HSET', SESSIONS, own, lease .. ' ' .. identity)
  for _, session in ipairs(call('HKEYS', SESSIONS)) do
    local heard = call('HGET', SERVER, 'heard:' .. session) or time
    if time - heard > lease_of(session) and call('PUBLISH', 'zklock:' .. session, '') == 0 then end_session(session) end
  end
end

function commands.expire(heartbeat)
  if (call('HGET', SERVER, 'beat:' .. own) or '0') == heartbeat then end_session(own) end
end

function commands.close()
  end_session(own)
end

function commands.downgrade(entry)
  local writer = call('HGET', 'zklock:places:' .. own, entry)
  if not writer or call('ZREM', QUEUES, writer) == 0 then return end
  local path, ticket = parse(writer)
  local reader = string.gsub(writer, '(\1%d+ %x+) 0 ', '%1 -1 ', 1)
  call('ZADD', QUEUES, '0', reader, '0', shared_prefix(path, -1) .. ticket .. ' -1')
  call('HSET', 'zklock:places:' .. own, entry, reader)
  pass_on(path, writer)
end

function commands.permits(path, permits)
  if permits then call('HSET', PERMITS, path, permits) else call('HDEL', PERMITS, path) end
end

function commands.paths()
  local paths, is_listed = {}, {}
  for _, session in ipairs(call('HKEYS', SESSIONS)) do
    for _, member in ipairs(call('HVALS', 'zklock:places:' .. session)) do
      local path = parse(member)
      if not is_listed[path] then paths[#paths + 1], is_listed[path] = path, true end
    end
  end
  return paths
end

function commands.inspect(path)
  local entries, stored = {}, call('HGET', PERMITS, path)
  for index, member in ipairs(queue_of(path, '', '0', '1000')) do
    local _, ticket, _, kind = parse(member)
    entries[index] = { tonumber(ticket), kind > 0 and stored or kind, describe(member) }
  end
  return entries
end

return commands[ARGV[2]](unpack(ARGV, 3))
