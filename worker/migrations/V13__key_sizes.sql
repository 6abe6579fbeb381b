-- The key counters also add up sizes, for maxmemory.

ALTER TABLE tercet.entry ADD COLUMN outer_len bigint;
COMMENT ON COLUMN tercet.entry.outer_len IS 'The length of a value that lies in pieces or pages; NULL for any other.';

CREATE FUNCTION tercet.size_of(key bytea, value bytea, outer_len bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS 'SELECT 160 + octet_length($1) + coalesce($3, octet_length($2), 0)';
COMMENT ON FUNCTION tercet.size_of(bytea, bytea, bigint) IS 'What a row of entry counts towards maxmemory.';

-- This reads the whole table twice. The length of a value in pages includes its indexes until it is written again.
SET LOCAL statement_timeout = 0;
UPDATE tercet.entry AS e SET outer_len = CASE
    WHEN e.body IS NOT NULL THEN ('x' || encode(substr(e.body, 17, 8), 'hex'))::bit(64)::bigint
    ELSE (SELECT sum(CASE get_byte(tree.name, 0) WHEN 0 THEN octet_length(tree.data) ELSE (
                     SELECT sum((SELECT tercet.numbers(child.data) OFFSET 1 LIMIT 1))
                     FROM tercet.edits('\x02'::bytea || tree.data) AS child) END)
          FROM tercet.edits(set_byte(e.value, 0, 2)) AS tree WHERE tree.nth > 1)
    END
WHERE e.body IS NOT NULL OR e.kind > 1 AND substr(e.value, 1, 1) = '\x03';

TRUNCATE tercet.key_count, tercet.key_count_change;
ALTER TABLE tercet.key_count ADD COLUMN bytes bigint NOT NULL;
COMMENT ON COLUMN tercet.key_count.bytes IS 'The sum of size_of over those rows.';
ALTER TABLE tercet.key_count_change ADD COLUMN added_bytes bigint[], ADD COLUMN removed_bytes bigint[];
ALTER TABLE tercet.key_count_change
    ALTER COLUMN added_bytes SET STORAGE EXTERNAL, ALTER COLUMN removed_bytes SET STORAGE EXTERNAL;
COMMENT ON COLUMN tercet.key_count_change.added_bytes IS 'The size of each value in added.';
COMMENT ON COLUMN tercet.key_count_change.removed_bytes IS 'The size of each value in removed.';

INSERT INTO tercet.key_count
SELECT tercet.counter_of(database, partition, expires_at), count(*), sum(tercet.size_of(key, value, outer_len))
FROM tercet.entry WHERE kind > 0 AND database < 16384 GROUP BY 1;

CREATE OR REPLACE FUNCTION tercet.count_keys() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    added         integer[];
    removed       integer[];
    added_bytes   bigint[];
    removed_bytes bigint[];
BEGIN
    IF TG_OP <> 'DELETE' THEN
        SELECT array_agg(tercet.counter_of(database, partition, expires_at)), array_agg(tercet.size_of(key, value, outer_len))
        INTO added, added_bytes FROM new_rows WHERE kind > 0 AND database < 16384;
    END IF;
    IF TG_OP <> 'INSERT' THEN
        SELECT array_agg(tercet.counter_of(database, partition, expires_at)), array_agg(tercet.size_of(key, value, outer_len))
        INTO removed, removed_bytes FROM old_rows WHERE kind > 0 AND database < 16384;
    END IF;
    IF added IS DISTINCT FROM removed OR added_bytes IS DISTINCT FROM removed_bytes THEN
        INSERT INTO tercet.key_count_change VALUES (added, removed, added_bytes, removed_bytes);
    END IF;
    RETURN NULL;
END $$;
