-- Teaches the views about blessed keys, and about set members that expire. It reads no keys. It also keeps earlier
-- releases out, which would take such rows for damage.

COMMENT ON COLUMN tercet.entry.kind IS
    '0: tombstone. 1: string. 2: hash. 3: list. 4: set. 5: sorted set. 6: stream. 7: string in pages. 8: JSON. 9: Bloom filter. A blessed key has 16 more.';

CREATE OR REPLACE FUNCTION tercet.elements_of(entry tercet.entry) RETURNS TABLE (nth bigint, name bytea, data bytea)
    LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE SET search_path = pg_catalog AS $$
BEGIN
    IF substr(entry.value, 1, 1) IS DISTINCT FROM '\x03' THEN
        RETURN QUERY SELECT * FROM tercet.elements(tercet.value_of(entry));
        RETURN;
    END IF;
    -- The root's first record is its header. The trees that are left out are indexes.
    RETURN QUERY
    WITH root AS (SELECT * FROM tercet.edits(set_byte(entry.value, 0, 2))),
         element AS (
             SELECT '\x00'::bytea AS name, root.data FROM root WHERE root.nth = 1 AND entry.kind % 16 = 6
             UNION ALL SELECT r.name, r.data
             FROM root, LATERAL tercet.node_records(entry, get_byte(root.name, 0), root.data) AS r
             WHERE root.nth BETWEEN 2 AND CASE entry.kind % 16 WHEN 6 THEN 4 ELSE 2 END)
    SELECT row_number() OVER (ORDER BY e.name), CASE WHEN entry.kind % 16 IN (2, 4, 5) THEN substr(e.name, 9) ELSE e.name END, e.data
    FROM element AS e;
END $$;

CREATE OR REPLACE FUNCTION tercet.value_of(entry tercet.entry) RETURNS bytea
    LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog AS $$
    SELECT CASE WHEN entry.kind % 16 = 7 THEN tercet.paged_string(entry) WHEN entry.body IS NULL THEN entry.value ELSE (
        SELECT string_agg(b.data, '' ORDER BY b.start) FROM (
            SELECT p.nth * 524288::bigint AS start, p.data FROM tercet.piece AS p
            WHERE p.partition = entry.partition AND p.key_hash = entry.key_hash AND p.body = substr(entry.body, 1, 16)
            UNION ALL SELECT t.start, t.data FROM tercet.tail AS t
            WHERE t.partition = entry.partition AND t.key_hash = entry.key_hash AND t.root = substr(entry.body, 1, 16)
              AND t.start < ('x' || encode(substr(entry.body, 17, 8), 'hex'))::bit(64)::bigint
        ) AS b
    ) END
$$;

CREATE OR REPLACE VIEW tercet.kv AS
SELECT tercet.readable(e.key) AS key,
       tercet.readable(CASE e.kind % 16 WHEN 8 THEN tercet.json_text(e) ELSE tercet.value_of(e) END) AS value,
       CASE e.kind % 16
           WHEN 0 THEN 'tombstone' WHEN 1 THEN 'string' WHEN 2 THEN 'hash' WHEN 3 THEN 'list' WHEN 4 THEN 'set'
           WHEN 5 THEN 'sorted set' WHEN 6 THEN 'stream' WHEN 7 THEN 'string' WHEN 8 THEN 'json'
           WHEN 9 THEN 'bloom filter' ELSE 'type ' || e.kind % 16
       END AS kind,
       CASE
           WHEN e.kind = 0 THEN 'deleted'
           WHEN e.database = 0 AND (e.epoch, e.n, e.incarnation, e.seq)
                < ((p.flush).epoch, (p.flush).n, (p.flush).incarnation, (p.flush).seq) THEN 'flushed'
           WHEN tercet.readable_time(e.expires_at) < date_trunc('milliseconds', now()) THEN 'expired'
           ELSE 'live'
       END AS state,
       tercet.readable_time(e.expires_at) AS expires_at,
       tercet.readable_clock(e.clock) AS clock,
       e.epoch || '.' || e.n || '.' || to_hex(e.incarnation) || '.' || e.seq AS ballot,
       e.partition,
       encode(e.key_hash, 'hex') AS key_hash,
       e.database,
       CASE WHEN e.kind > 0 THEN tercet.size_of(e.key, e.value, e.outer_len) END AS bytes,
       e.key_hash AS raw_hash,
       e.kind > 16 AS blessed
FROM tercet.entry AS e
JOIN tercet.partition AS p ON p.id = e.partition
WHERE e.database <> 16388;
COMMENT ON COLUMN tercet.kv.blessed IS 'Whether BLESS protects the key from eviction.';

CREATE OR REPLACE VIEW tercet.element AS
SELECT tercet.readable(e.key) AS key,
       CASE e.kind % 16
           WHEN 2 THEN 'hash' WHEN 3 THEN 'list' WHEN 4 THEN 'set' WHEN 5 THEN 'sorted set' WHEN 6 THEN 'stream'
       END AS kind,
       l.nth,
       CASE
           WHEN e.kind % 16 IN (2, 4, 5) THEN tercet.readable(l.name)
           WHEN l.is_entry THEN tercet.readable_stream_id(substr(l.name, 2))
           WHEN e.kind % 16 = 6 THEN encode(l.name, 'hex')
       END AS name,
       CASE
           WHEN e.kind % 16 = 2 THEN tercet.readable(substr(l.data, CASE get_byte(l.data, 0) WHEN 0 THEN 2 ELSE 10 END))
           WHEN e.kind % 16 = 4 THEN NULL
           WHEN e.kind % 16 = 5 THEN tercet.readable_double(l.data)::text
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
    SELECT CASE WHEN e.kind % 16 = 3 THEN row_number() OVER (ORDER BY s.name) ELSE s.nth END AS nth,
           e.kind % 16 = 6 AND substr(s.name, 1, 1) = '\x01' AS is_entry, s.name, s.data,
           CASE WHEN e.kind % 16 IN (2, 4) AND substr(s.data, 1, 1) = '\x01'
               THEN tercet.readable_time(('x' || encode(substr(s.data, 2, 8), 'hex'))::bit(64)::bigint)
           END AS expires_at
    FROM tercet.elements_of(e) AS s
) AS l
WHERE e.kind % 16 BETWEEN 2 AND 6
  AND (e.database <> 0
       OR (e.epoch, e.n, e.incarnation, e.seq) >= ((p.flush).epoch, (p.flush).n, (p.flush).incarnation, (p.flush).seq))
  AND (tercet.readable_time(e.expires_at) < date_trunc('milliseconds', now())) IS NOT TRUE
  AND (l.expires_at < date_trunc('milliseconds', now())) IS NOT TRUE;
COMMENT ON VIEW tercet.element IS
    'One row for each element of the collections that are live in tercet.kv, except expired fields and members.';

CREATE OR REPLACE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 21';
