-- Removes one lock request from its queue for an operator, and notifies the waiter behind it. The
-- first argument is the all-zero session id, and the second is the request's member in the sorted
-- set. Returns 1 if the request existed.

local member = ARGV[2]
if not call('ZSCORE', QUEUES, member) then return 0 end
local path, ticket, session, kind, entry = parse(member)
if call('HGET', PREFIX .. 'places:' .. session, entry) == member then
  remove(session, { entry })
else
  -- The request is missing from its session's hash, so `remove` would not find it. Delete it from
  -- the sorted set directly.
  call('ZREM', QUEUES, member, shared_prefix(path, kind) .. ticket .. ' ' .. kind)
end
return 1
