INSERT INTO zklock_line (path, ticket, session, place, kind, function)
SELECT
    path,
    greatest(
        nextval('zklock_ticket'),
        nth + coalesce((SELECT ticket FROM zklock_line l WHERE l.path = v.path ORDER BY ticket DESC LIMIT 1), 0)
    ),
    $1::uuid, place, kind, function
FROM unnest($2::text[], $3::int8[], $4::int8[], $5::text[]) WITH ORDINALITY v(path, place, kind, function, nth)
WHERE current_setting('zklock.is_alive', true) = 'yes'
ORDER BY nth
