-- The view of elements leaves out expired and flushed keys, and expired fields.

CREATE OR REPLACE VIEW tercet.element AS
SELECT tercet.readable(e.key) AS key,
       CASE e.kind
           WHEN 2 THEN 'hash' WHEN 3 THEN 'list' WHEN 4 THEN 'set' WHEN 5 THEN 'sorted set' WHEN 6 THEN 'stream'
       END AS kind,
       l.nth,
       CASE
           WHEN e.kind IN (2, 4, 5) THEN tercet.readable(l.name)
           WHEN l.is_entry THEN tercet.readable_stream_id(substr(l.name, 2))
           WHEN e.kind = 6 THEN encode(l.name, 'hex')
       END AS name,
       CASE
           WHEN e.kind = 2 THEN tercet.readable(substr(l.data, CASE get_byte(l.data, 0) WHEN 0 THEN 2 ELSE 10 END))
           WHEN e.kind = 4 THEN NULL
           WHEN e.kind = 5 THEN tercet.readable_double(l.data)::text
           -- Fields and values are laid out like the names and data of a whole collection.
           WHEN l.is_entry THEN (
               SELECT json_object_agg(tercet.readable(f.name), tercet.readable(f.data) ORDER BY f.nth)::text
               FROM tercet.edits('\x01'::bytea || l.data) AS f)
           ELSE tercet.readable(l.data)
       END AS value,
       l.expires_at,
       e.database
FROM tercet.entry AS e
JOIN tercet.partition AS p ON p.id = e.partition
CROSS JOIN LATERAL (
    SELECT CASE WHEN e.kind = 3 THEN row_number() OVER (ORDER BY s.name) ELSE s.nth END AS nth,
           e.kind = 6 AND substr(s.name, 1, 1) = '\x01' AS is_entry, s.name, s.data,
           CASE WHEN e.kind = 2 AND substr(s.data, 1, 1) = '\x01'
               THEN tercet.readable_time(('x' || encode(substr(s.data, 2, 8), 'hex'))::bit(64)::bigint)
           END AS expires_at
    FROM tercet.elements_of(e) AS s
) AS l
WHERE e.kind BETWEEN 2 AND 6
  AND (e.database <> 0
       OR (e.epoch, e.n, e.incarnation, e.seq) >= ((p.flush).epoch, (p.flush).n, (p.flush).incarnation, (p.flush).seq))
  AND (tercet.readable_time(e.expires_at) < date_trunc('milliseconds', now())) IS NOT TRUE
  AND (l.expires_at < date_trunc('milliseconds', now())) IS NOT TRUE;
COMMENT ON VIEW tercet.element IS
    'One row for each element of the collections that are live in tercet.kv, except expired hash fields.';
