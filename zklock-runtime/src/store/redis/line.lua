-- What both scripts begin with: the lines of all paths, in one set that is sorted by its members' text.
--
--   <path> \1 <ticket> <session> <kind> <place> <function>   each contender
--   <path> \2 <ticket> <kind>                                each reader once more, so that readers can be counted
--   <path> \3 <ticket> <kind>                                each permit once more
--
-- No path holds such bytes. Tickets have 16 digits. A kind is 0 for one who holds alone, -1 for a reader, else the number of permits.

local LINE, SERVER, SESSIONS, PERMITS = 'zklock:line', 'zklock:server', 'zklock:sessions', 'zklock:permits'
-- Locals are found faster than globals.
local ARGV, call, byte, find, format, sub = ARGV, redis.call, string.byte, string.find, string.format, string.sub
local own = ARGV[1]

local function parse(member)
  local path, ticket, session, kind, place = string.match(member, '^([^\1]*)\1(%d+) (%x+) (%-?%d+) (%d+) ')
  return path, ticket, session, tonumber(kind), place
end

local function among(path, kind)
  return path .. (kind < 0 and '\2' or '\3')
end

-- In microseconds.
local function now()
  local time = call('TIME')
  return time[1] * 1000000 + time[2]
end

local function digits(number)
  -- In halves: `%d` may have 32 bits, and `%f` is slow.
  local low = number % 1e8
  return format('%08d%08d', (number - low) / 1e8, low)
end

-- A count costs half of what a listing does, and most lines are empty.
local function is_empty(path)
  return call('ZLEXCOUNT', LINE, '(' .. path .. '\1', '(' .. path .. '\2') == 0
end

-- The set of all paths that have a line, if there are at most so many members. To list them costs less than to count each line.
local function all_paths(most)
  if call('ZCARD', LINE) > most then return nil end
  local members, paths = call('ZRANGE', LINE, '0', '-1'), {}
  for index = 1, #members do
    local at = find(members[index], '\1', 1, true)
    if at then paths[sub(members[index], 1, at - 1)] = true end
  end
  return paths
end

local function line_of(path, after, skip, count)
  return call('ZRANGEBYLEX', LINE, '(' .. path .. '\1' .. after, '(' .. path .. '\2', 'LIMIT', skip, count)
end

-- Its identity and its function.
local function describe(member)
  local session, name = string.match(member, '\1%d+ (%x+) %S+ %S+ (.*)')
  return string.match(call('HGET', SESSIONS, session) or ' ', ' (.*)'), name
end

-- Has the sessions of these contenders look at their places. Our own looks without being told.
local function wake(members)
  local told = { [own] = true }
  for _, member in ipairs(members) do
    local _, _, session = parse(member)
    if not told[session] then
      told[session] = true
      call('PUBLISH', 'zklock:' .. session, '')
    end
  end
end

-- Tells whose turn it is in a line that is not empty, now that a contender is gone. Sharers that are missed look by themselves.
local function pass_on(path, member)
  local first = line_of(path, '', '0', '1')[1]
  local _, gone, _, gone_kind = parse(member)
  local _, ticket, session, kind, place = parse(first)
  if kind == 0 then
    if session ~= own and tonumber(ticket) > tonumber(gone) then
      call('PUBLISH', 'zklock:' .. session, place .. ' ' .. ticket)
    end
  elseif kind * gone_kind <= 0 then
    wake(line_of(path, gone, '0', '100'))
  elseif kind > 0 then
    wake(line_of(path, '', (call('HGET', PERMITS, path) or kind) - 1, '1'))
  end
end

-- Removes up to 1000 places of one session, and nobody else's. Gives the set of paths that are free now.
local function remove(session, places)
  local key, members, count, gone, free = 'zklock:places:' .. session, {}, 0, {}, {}
  for _, member in ipairs(call('HMGET', key, unpack(places))) do
    if member then
      local at = find(member, '\1', 1, true)
      local path = sub(member, 1, at - 1)
      count = count + 1
      members[count] = member
      -- Behind ticket and session stands the kind; 48 is its 0.
      if byte(member, at + 51) ~= 48 then
        local _, ticket, _, kind = parse(member)
        count = count + 1
        members[count] = among(path, kind) .. ticket .. ' ' .. kind
      end
      gone[path] = gone[path] or member
    end
  end
  if count == 0 then return free end
  call('HDEL', key, unpack(places))
  call('ZREM', LINE, unpack(members))
  local wanted = count > 8 and all_paths(2 * count)
  for path, first in pairs(gone) do
    if wanted and not wanted[path] or is_empty(path) then free[path] = true else pass_on(path, first) end
  end
  return free
end

-- `unpack` takes some thousand values at most.
local function in_parts(list, each)
  for from = 1, #list, 1000 do each({ unpack(list, from, math.min(from + 999, #list)) }) end
end
