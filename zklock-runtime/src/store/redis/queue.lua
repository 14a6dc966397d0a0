-- Helpers that both scripts start with. The queues of all paths are stored in one sorted set,
-- ordered by the text of its members. An entry is one lock request, and its ticket is an increasing
-- number that orders the queue.
--
-- ```
-- <path> \1 <ticket> <session> <kind> <entry id> <function>   one for each entry
-- <path> \2 <ticket> <kind>                                   one more for each reader, for counting
-- <path> \3 <ticket> <kind>                                   one more for each permit, for counting
-- ```
--
-- A path never contains these separator bytes, and a ticket has 16 digits. The kind is 0 for an
-- exclusive lock, -1 for a reader, and the number of permits for a semaphore.

-- The first key is the sorted set, such as `zklock:line`. The names of all other keys and of the
-- channels start with the same prefix.
local QUEUES, PREFIX = KEYS[1], string.sub(KEYS[1], 1, -5)
local SERVER, SESSIONS, PERMITS = PREFIX .. 'server', PREFIX .. 'sessions', PREFIX .. 'permits'
-- Lua accesses locals faster than globals.
local ARGV, call, byte, find, format, sub = ARGV, redis.call, string.byte, string.find, string.format, string.sub
local own = ARGV[1]

local function parse(member)
  local path, ticket, session, kind, entry = string.match(member, '^([^\1]*)\1(%d+) (%x+) (%-?%d+) (%d+) ')
  return path, ticket, session, tonumber(kind), entry
end

local function shared_prefix(path, kind)
  return path .. (kind < 0 and '\2' or '\3')
end

-- Returns the server's time in microseconds.
local function now()
  local time = call('TIME')
  return time[1] * 1000000 + time[2]
end

local function digits(number)
  -- Format the number in two halves, because `%d` may be limited to 32 bits and `%f` is slow.
  local low = number % 1e8
  return format('%08d%08d', (number - low) / 1e8, low)
end

-- Counting the members of a queue costs half as much as listing them, and most queues are empty.
local function is_empty(path)
  return call('ZLEXCOUNT', QUEUES, '(' .. path .. '\1', '(' .. path .. '\2') == 0
end

-- Returns the set of paths that have entries, or nil if the sorted set has more than `most`
-- members. Listing a small set once is cheaper than counting each queue.
local function all_paths(most)
  if call('ZCARD', QUEUES) > most then return nil end
  local members, paths = call('ZRANGE', QUEUES, '0', '-1'), {}
  for index = 1, #members do
    local at = find(members[index], '\1', 1, true)
    if at then paths[sub(members[index], 1, at - 1)] = true end
  end
  return paths
end

local function queue_of(path, after, skip, count)
  return call('ZRANGEBYLEX', QUEUES, '(' .. path .. '\1' .. after, '(' .. path .. '\2', 'LIMIT', skip, count)
end

-- Returns the identity of the entry's process and the name of its function.
local function describe(member)
  local session, name = string.match(member, '\1%d+ (%x+) %S+ %S+ (.*)')
  return string.match(call('HGET', SESSIONS, session) or ' ', ' (.*)'), name
end

-- Tells the processes that own the lock requests in `members` to check whether they now have the
-- lock. The calling process is skipped, because it checks its own requests anyway.
local function wake(members)
  local notified = { [own] = true }
  for _, member in ipairs(members) do
    local _, _, session = parse(member)
    if not notified[session] then
      notified[session] = true
      call('PUBLISH', PREFIX .. session, '')
    end
  end
end

-- Notifies the waiters that may get the lock on `path` now that the request `member` has been
-- removed. The queue must not be empty. Waiting readers and semaphore requests that get no
-- notification find out by polling.
local function pass_on(path, member)
  local first = queue_of(path, '', '0', '1')[1]
  local _, gone, _, gone_kind = parse(member)
  local _, ticket, session, kind, entry = parse(first)
  if kind == 0 then
    if session ~= own and tonumber(ticket) > tonumber(gone) then
      call('PUBLISH', PREFIX .. session, entry .. ' ' .. ticket)
    end
  elseif kind * gone_kind <= 0 then
    wake(queue_of(path, gone, '0', '100'))
  elseif kind > 0 then
    wake(queue_of(path, '', (call('HGET', PERMITS, path) or kind) - 1, '1'))
  end
end

-- Removes up to 1000 entries of one session. Returns the set of paths whose queues are now empty.
local function remove(session, entry_ids)
  local key, members, count, gone, free = PREFIX .. 'places:' .. session, {}, 0, {}, {}
  for _, member in ipairs(call('HMGET', key, unpack(entry_ids))) do
    if member then
      local at = find(member, '\1', 1, true)
      local path = sub(member, 1, at - 1)
      count = count + 1
      members[count] = member
      -- The kind of lock starts 51 bytes after the separator. Any kind but '0' (byte 48) is a
      -- reader or a semaphore permit. Those have a second member in the sorted set, which must be
      -- removed too.
      if byte(member, at + 51) ~= 48 then
        local _, ticket, _, kind = parse(member)
        count = count + 1
        members[count] = shared_prefix(path, kind) .. ticket .. ' ' .. kind
      end
      gone[path] = gone[path] or member
    end
  end
  if count == 0 then return free end
  call('HDEL', key, unpack(entry_ids))
  call('ZREM', QUEUES, unpack(members))
  local wanted = count > 8 and all_paths(2 * count)
  for path, first in pairs(gone) do
    if wanted and not wanted[path] or is_empty(path) then free[path] = true else pass_on(path, first) end
  end
  return free
end
