-- Executes one batch of a process's requests. A join adds a lock request (an entry) to a queue, a
-- leave removes an entry, and a check asks for an entry's status. A reconciliation compares the
-- entries that the process expects with those on the server.
--
-- ARGV starts with these values:
--
-- - the session id
-- - the heartbeat (0 for none), and the last acknowledged heartbeat
-- - the number of other sessions to watch
-- - the number of expected entries plus one (0 for no reconciliation)
-- - the number of leaves, and the number of joins
--
-- After those come an entry id for each leave; the path, entry id, kind, try-once flag and function
-- for each join; an entry id for each check; and the ids of the expected entries.
--
-- Returns nil if the session has ended. Otherwise it returns the last ticket, the statuses, the
-- entry ids and the heartbeats, or only the ticket if the three lists are empty. Joins get
-- consecutive tickets, and a join that is granted immediately gets no status.
--
-- A status consists of the entry id, the ticket, a verdict and the holder. The verdict is 0 for a
-- grant. For a waiting entry, it is the ticket of the entry ahead. If the entry declares another
-- number of permits than its queue, it is the queue's number, negated.

local heartbeat, watch, leaves, joins = tonumber(ARGV[2]), tonumber(ARGV[4]), tonumber(ARGV[6]), tonumber(ARGV[7])
local reconciles, last_check = ARGV[5] ~= '0', #ARGV - math.max(ARGV[5] - 1, 0)
local ENTRIES = PREFIX .. 'places:' .. own
local statuses, entry_ids, heartbeats = {}, {}, {}

local state = call('HMGET', SERVER, 'beat:' .. own, 'ticket')
-- Ignore the batch if the session is gone, a later batch has overtaken this one, or the server has
-- lost a heartbeat that it acknowledged.
local stored = tonumber(state[1])
if not stored or heartbeat > 0 and (stored >= heartbeat or stored < tonumber(ARGV[3])) then return nil end
if reconciles and call('HEXISTS', SESSIONS, own) == 0 then return nil end
local ticket = 0
if heartbeat > 0 then
  -- When memory is full, Redis rejects a script whose first write adds data. If the batch adds no
  -- lock requests, start with a delete, so that its heartbeat still succeeds. A batch that does add
  -- requests is rejected.
  if joins == 0 then call('HDEL', SERVER, 'heard:' .. own) end
  local time = now()
  -- Tickets, the numbers that order the queues and serve as fencing tokens, are based on the clock.
  -- They therefore keep increasing even after the server has lost its data.
  ticket = math.max(time, tonumber(state[2] or 0))
  call('HSET', SERVER, 'beat:' .. own, ARGV[2], 'heard:' .. own, digits(time), 'ticket', digits(ticket + joins))
end

local free = leaves > 0 and remove(own, { unpack(ARGV, 8, 7 + leaves) }) or {}

-- New lock requests are buffered and written together. The buffer is written early if a second
-- request for the same path follows, because that request must see the first one in the queue.
local new, new_count, owned, owned_count, is_new, holders = {}, 0, {}, 0, {}, {}
local function write()
  if new_count == 0 then return end
  call('ZADD', QUEUES, unpack(new))
  call('HSET', ENTRIES, unpack(owned))
  new, new_count, owned, owned_count, is_new = {}, 0, {}, 0, {}
end

local function last_before(prefix, number)
  return call('ZREVRANGEBYLEX', QUEUES, '(' .. prefix .. number, '(' .. prefix, 'LIMIT', '0', '1')[1]
end

-- Returns the process and function of the first request in the queue of `path`. If that request's
-- session or index entry has been deleted, no cleanup would ever find the request and it would
-- block the path forever, so it is removed here.
local function holder_of(path)
  local first = queue_of(path, '', '0', '1')[1]
  local _, number, session, kind, entry = parse(first)
  if call('HEXISTS', PREFIX .. 'places:' .. session, entry) == 0 or call('HEXISTS', SESSIONS, session) == 0 then
    call('ZREM', QUEUES, first, shared_prefix(path, kind) .. number .. ' ' .. kind)
    call('HDEL', PREFIX .. 'places:' .. session, entry)
  end
  return table.concat({ describe(first) }, ' in ')
end

local function judge(path, number, kind, is_joining)
  local before = last_before(path .. '\1', number)
  if not before then return 0 end
  if kind ~= 0 then
    local alike, stored = shared_prefix(path, kind), kind > 0 and call('HGET', PERMITS, path)
    local other = is_joining and kind > 0 and not stored and last_before(alike, number)
    local theirs = other and tonumber(string.sub(other, #alike + 18))
    if theirs and theirs ~= kind then return -theirs end
    local ahead = call('ZLEXCOUNT', QUEUES, '(' .. path .. '\1', '[' .. before)
    local all_share = ahead == call('ZLEXCOUNT', QUEUES, '(' .. alike, '(' .. alike .. number)
    if all_share and (kind < 0 or ahead < tonumber(stored or kind)) then return 0 end
  end
  holders[path] = holders[path] or holder_of(path)
  return tonumber(string.sub(before, #path + 2, #path + 17)), holders[path]
end

local first_check = 8 + leaves + 5 * joins
for at = 8 + leaves, first_check - 1, 5 do
  local path, entry, kind = ARGV[at], ARGV[at + 1], ARGV[at + 2] == '0' and 0 or tonumber(ARGV[at + 2])
  if is_new[path] then write() end
  ticket = ticket + 1
  local number = digits(ticket)
  local verdict, holder = 0, nil
  if free[path] then
    free[path] = false
  elseif not is_empty(path) then
    verdict, holder = judge(path, number, kind, true)
  end
  if verdict == 0 or verdict > 0 and ARGV[at + 3] == '0' then
    local member = path .. '\1' .. number .. ' ' .. own .. ' ' .. ARGV[at + 2] .. ' ' .. entry .. ' ' .. ARGV[at + 4]
    new[new_count + 1], new[new_count + 2], new_count = '0', member, new_count + 2
    owned[owned_count + 1], owned[owned_count + 2], owned_count = entry, member, owned_count + 2
    if kind ~= 0 then new[new_count + 1], new[new_count + 2], new_count = '0', shared_prefix(path, kind) .. number .. ' ' .. kind, new_count + 2 end
    is_new[path] = true
  end
  if verdict ~= 0 then statuses[#statuses + 1] = { tonumber(entry), ticket, verdict, holder or '' } end
end
write()

for at = first_check, last_check do
  local member = call('HGET', ENTRIES, ARGV[at])
  if member and call('ZSCORE', QUEUES, member) then
    local path, number, _, kind = parse(member)
    local verdict, holder = judge(path, number, kind, false)
    statuses[#statuses + 1] = { tonumber(ARGV[at]), tonumber(number), verdict, holder or '' }
  end
end

if reconciles then
  -- Find out which of this session's requests still exist. A hash cannot be read in ordered pages,
  -- so a large one is checked only for the ids that the caller listed.
  local ids = call('HLEN', ENTRIES) <= 1000 and call('HKEYS', ENTRIES) or { unpack(ARGV, last_check + 1) }
  local members = #ids > 0 and call('HMGET', ENTRIES, unpack(ids)) or {}
  for index = 1, #members do members[index] = members[index] or '' end
  for index, score in ipairs(#ids > 0 and call('ZMSCORE', QUEUES, unpack(members)) or {}) do
    -- An entry that was deleted from the queue by hand is removed from the session's index too.
    if score then entry_ids[#entry_ids + 1] = tonumber(ids[index]) else remove(own, { ids[index] }) end
  end
end

if watch > 0 then
  -- Choose the other sessions whose heartbeats this process watches. If there are few sessions,
  -- HSCAN returns all of them, and those after the caller's own are chosen. If there are many, the
  -- scan starts at a position derived from the caller's id, so that processes watch different
  -- sessions.
  local cursor = call('HLEN', SESSIONS) > watch + 1 and tonumber(sub(own, 1, 7), 16) or 0
  local scan = call('HSCAN', SESSIONS, cursor, 'COUNT', watch + 1)
  local found, start = scan[2], 0
  if #found < 2 * watch and cursor ~= 0 then
    for _, item in ipairs(call('HSCAN', SESSIONS, '0', 'COUNT', watch)[2]) do found[#found + 1] = item end
  elseif scan[1] == '0' then
    for at = 1, #found, 2 do
      if found[at] == own then start = at + 1 end
    end
  end
  local fields, is_listed = {}, { [own] = true }
  for step = 0, #found - 2, 2 do
    local at = (start + step) % #found + 1
    if #fields < watch and not is_listed[found[at]] then
      is_listed[found[at]] = true
      fields[#fields + 1] = 'beat:' .. found[at]
      heartbeats[#fields] = { found[at], '0', string.match(found[at + 1], '%d+') }
    end
  end
  for index, number in ipairs(#fields > 0 and call('HMGET', SERVER, unpack(fields)) or {}) do
    heartbeats[index][2] = number or '0'
  end
end

if #statuses + #entry_ids + #heartbeats == 0 then return ticket end
return { ticket, statuses, entry_ids, heartbeats }
