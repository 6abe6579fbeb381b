-- JSON documents, as text in kv and as jsonb in a view of their own.

COMMENT ON COLUMN tercet.entry.kind IS
    '0: tombstone. 1: string. 2: hash. 3: list. 4: set. 5: sorted set. 6: stream. 7: string in pages. 8: JSON.';

CREATE FUNCTION tercet.json_text(entry tercet.entry) RETURNS bytea
    LANGUAGE sql STABLE STRICT PARALLEL SAFE SET search_path = pg_catalog SET jit = off SET enable_nestloop = off AS $$
    -- A zero byte in a child's data ends its text, and the number of a split container follows.
    WITH RECURSIVE child AS MATERIALIZED (
        SELECT substr(e.name, 1, 8) AS container,
               int4send((row_number() OVER siblings)::integer) AS place,
               CASE WHEN row_number() OVER siblings > 1 THEN ','::bytea ELSE '' END
                   || CASE WHEN zero > 0 THEN substr(e.data, 1, zero - 1) ELSE e.data END AS text,
               CASE WHEN zero > 0 THEN substr(e.data, zero + 1) END AS nested
        FROM tercet.elements_of(entry) AS e, position('\x00'::bytea IN e.data) AS zero
        WHERE octet_length(e.name) = 16 AND get_byte(e.name, 0) < 128
        WINDOW siblings AS (PARTITION BY substr(e.name, 1, 8) ORDER BY e.name)
    ), walk AS (
        SELECT place AS path, text, nested FROM child WHERE container = int8send(0)
        UNION ALL
        SELECT walk.path || child.place, child.text, child.nested
        FROM walk JOIN child ON child.container = walk.nested AND child.container > int8send(0)
        WHERE octet_length(walk.path) <= 4 * 128
    )
    SELECT string_agg(text, '' ORDER BY path)
    FROM (SELECT path, text FROM walk
          UNION ALL
          SELECT path || '\xff'::bytea, CASE WHEN substr(text, octet_length(text)) = '{' THEN '}'::bytea ELSE ']' END
          FROM walk WHERE nested IS NOT NULL) AS piece
$$;
COMMENT ON FUNCTION tercet.json_text(tercet.entry) IS 'The text of a JSON document in UTF-8, as JSON.GET returns it.';

CREATE OR REPLACE VIEW tercet.kv AS
SELECT tercet.readable(e.key) AS key,
       tercet.readable(CASE e.kind WHEN 8 THEN tercet.json_text(e) ELSE tercet.value_of(e) END) AS value,
       CASE e.kind
           WHEN 0 THEN 'tombstone' WHEN 1 THEN 'string' WHEN 2 THEN 'hash' WHEN 3 THEN 'list' WHEN 4 THEN 'set'
           WHEN 5 THEN 'sorted set' WHEN 6 THEN 'stream' WHEN 7 THEN 'string' WHEN 8 THEN 'json' ELSE 'type ' || e.kind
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
       e.database
FROM tercet.entry AS e
JOIN tercet.partition AS p ON p.id = e.partition
WHERE e.database <> 16388;

-- jsonb cannot hold U+0000. Escaped backslashes are respelled first, so that none is taken for the start of one.
CREATE VIEW tercet.document AS
SELECT key, replace(replace(value, E'\\\\', E'\\u005c'), E'\\u0000', E'\\ufffd')::jsonb AS value, expires_at, database
FROM tercet.kv
WHERE kind = 'json' AND state = 'live';
COMMENT ON VIEW tercet.document IS 'The JSON documents that are neither expired nor flushed.';
COMMENT ON COLUMN tercet.document.key IS 'The key; hexadecimal after \x where it is no UTF-8.';
COMMENT ON COLUMN tercet.document.value IS 'The document, with U+FFFD for U+0000. kv has its exact text, with members in their order.';
COMMENT ON COLUMN tercet.document.expires_at IS 'When the key expires; empty: never.';
COMMENT ON COLUMN tercet.document.database IS 'Number of the key''s database.';
