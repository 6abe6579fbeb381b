-- tercet.element shows a stream's entries by id, and a query for one key decodes only that key.

CREATE FUNCTION tercet.readable_stream_id(id bytea) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog AS $$
    SELECT string_agg((signed + CASE WHEN signed < 0 THEN 18446744073709551616 ELSE 0 END)::text, '-' ORDER BY start)
    FROM unnest(ARRAY[1, 9]) AS start,
         LATERAL (SELECT ('x' || encode(substr(id, start, 8), 'hex'))::bit(64)::bigint AS signed) AS half
$$;
COMMENT ON FUNCTION tercet.readable_stream_id(bytea) IS 'The 16 bytes of a stream id as clients see them.';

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
       CASE WHEN e.kind = 2 AND get_byte(l.data, 0) = 1
           THEN tercet.readable_time(('x' || encode(substr(l.data, 2, 8), 'hex'))::bit(64)::bigint)
       END AS expires_at,
       e.database
FROM tercet.entry AS e
CROSS JOIN LATERAL (
    SELECT CASE WHEN e.kind = 3 THEN row_number() OVER (ORDER BY s.name) ELSE s.nth END AS nth,
           e.kind = 6 AND substr(s.name, 1, 1) = '\x01' AS is_entry, s.name, s.data
    FROM tercet.elements(tercet.value_of(e)) AS s
) AS l
WHERE e.kind BETWEEN 2 AND 6;
COMMENT ON COLUMN tercet.element.name IS
    'A hash''s field, a member, or the id of a stream''s entry. Hexadecimal for a stream''s counters and groups.';
COMMENT ON COLUMN tercet.element.value IS 'The value of a field, an item, a score, or an entry''s fields as JSON.';
