-- Removes one queue entry for an operator, and notifies the entry behind it. ARGV has the nil
-- session id and the entry's member. Returns 1 if the entry existed.

local member = ARGV[2]
if not call('ZSCORE', QUEUES, member) then return 0 end
local path, ticket, session, kind, entry = parse(member)
if call('HGET', 'zklock:places:' .. session, entry) == member then
  remove(session, { entry })
else
  -- The session's index has lost the entry, so only the members in the queue are left.
  call('ZREM', QUEUES, member, shared_prefix(path, kind) .. ticket .. ' ' .. kind)
end
return 1
