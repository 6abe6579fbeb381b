-- Names Bloom filters in kv. It also keeps earlier releases out, which would take their rows for damage.

COMMENT ON COLUMN tercet.entry.kind IS
    '0: tombstone. 1: string. 2: hash. 3: list. 4: set. 5: sorted set. 6: stream. 7: string in pages. 8: JSON. 9: Bloom filter.';

CREATE OR REPLACE VIEW tercet.kv AS
SELECT tercet.readable(e.key) AS key,
       tercet.readable(CASE e.kind WHEN 8 THEN tercet.json_text(e) ELSE tercet.value_of(e) END) AS value,
       CASE e.kind
           WHEN 0 THEN 'tombstone' WHEN 1 THEN 'string' WHEN 2 THEN 'hash' WHEN 3 THEN 'list' WHEN 4 THEN 'set'
           WHEN 5 THEN 'sorted set' WHEN 6 THEN 'stream' WHEN 7 THEN 'string' WHEN 8 THEN 'json'
           WHEN 9 THEN 'bloom filter' ELSE 'type ' || e.kind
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

CREATE OR REPLACE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 17';
