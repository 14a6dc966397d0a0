INSERT INTO zklock_line (path, ticket, session, place, kind, function)
SELECT
    path,
    greatest(
        nextval('zklock_ticket'),
        nth + coalesce((SELECT ticket FROM zklock_line l WHERE l.path = v.path ORDER BY ticket DESC LIMIT 1), 0)
    ),
    $1::uuid, place, kind, function
FROM unnest($3::text[], $4::int8[], $5::int8[], $6::text[]) WITH ORDINALITY v(path, place, kind, function, nth)
WHERE EXISTS (SELECT FROM zklock_session WHERE id = $1 AND beat = $2)
ORDER BY nth
