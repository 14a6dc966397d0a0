-- The fast path for the usual batch of a lightly loaded process: it removes one exclusive holder,
-- adds one entry to a free path, or both. It runs before `queue.lua` and `batch.lua`, because
-- defining their functions takes longer than this whole block. Those files describe the keys and
-- arguments. Any other batch falls through to them before anything is written.

do
  local QUEUES, PREFIX = KEYS[1], string.sub(KEYS[1], 1, -5)
  local ARGV, call, match, SERVER = ARGV, redis.call, string.match, PREFIX .. 'server'
  local own, leave, path = ARGV[1], ARGV[6] == '1' and ARGV[8], ARGV[7] == '1' and ARGV[#ARGV - 4]
  local entries_key = PREFIX .. 'places:' .. own
  local is_single = ARGV[4] == '0' and ARGV[5] == '0' and #ARGV == (leave and 8 or 7) + (path and 5 or 0)
    and (path and ARGV[#ARGV - 2] == '0' or leave and not path and ARGV[2] == '0')

  local member, left, follower, ticket, session, entry
  if is_single and leave then
    member = call('HGET', entries_key, leave)
    left = member and match(member, '^([^\1]*)\1%d+ %x+ 0 ')
    local queue = left and call('ZRANGEBYLEX', QUEUES, '(' .. left .. '\1', '(' .. left .. '\2', 'LIMIT', '0', '2')
    follower = queue and queue[2]
    if follower then ticket, session, entry = match(follower, '\1(%d+) (%x+) 0 (%d+) ') end
    is_single = queue and queue[1] == member and (ticket or not follower)
  end

  local last = 0
  if is_single and path then
    local is_free = path == left and not follower or call('ZLEXCOUNT', QUEUES, '(' .. path .. '\1', '(' .. path .. '\2') == 0
    local state = is_free and call('HMGET', SERVER, 'beat:' .. own, 'ticket')
    local time = state and state[1] and state[1] + 0 < ARGV[2] + 0 and state[1] + 0 >= ARGV[3] + 0 and call('TIME')
    -- Use the current time as the ticket, the number that orders the queue. Tickets must increase,
    -- so if the clock is behind the last ticket, leave the batch to the general code in
    -- `batch.lua`.
    local number = time and time[1] .. string.sub('00000', #time[2]) .. time[2]
    last = number and number + 0
    is_single = number and #number == 16 and last > (state[2] or 0) + 0
    if is_single then
      local new = path .. '\1' .. number .. ' ' .. own .. ' 0 ' .. ARGV[#ARGV - 3] .. ' ' .. ARGV[#ARGV]
      call('HSET', SERVER, 'beat:' .. own, ARGV[2], 'heard:' .. own, number, 'ticket', number)
      call('ZADD', QUEUES, '0', new)
      call('HSET', entries_key, ARGV[#ARGV - 3], new)
    end
  end

  if is_single then
    if leave then
      call('HDEL', entries_key, leave)
      call('ZREM', QUEUES, member)
      if follower and session ~= own then call('PUBLISH', PREFIX .. session, entry .. ' ' .. ticket) end
    end
    return last
  end
end

