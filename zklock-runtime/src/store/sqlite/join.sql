UPDATE zklock_server SET ticket = max(ticket, (
    SELECT coalesce(max((SELECT max(l.ticket) FROM zklock_line l WHERE l.path = json_extract(new.value, '$[0]'))), 0)
    FROM json_each($4) new
));
INSERT INTO zklock_line (path, ticket, session, place, function, kind)
SELECT
    json_extract(new.value, '$[0]'),
    ticket + 1 + new.key,
    $1,
    json_extract(new.value, '$[1]'),
    json_extract(new.value, '$[2]'),
    json_extract(new.value, '$[3]')
FROM json_each($4) new, zklock_server
WHERE EXISTS (SELECT 1 FROM zklock_session WHERE id = $1 AND beat = $2);
UPDATE zklock_server SET ticket = ticket + json_array_length($4);
