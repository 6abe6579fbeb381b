-- The largest keys can be found by an index, and kv shows sizes and finds one key without a scan.

-- The view comes first, so that a session which has it locked stops the migration before the long part.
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
       e.database,
       CASE WHEN e.kind > 0 THEN tercet.size_of(e.key, e.value, e.outer_len) END AS bytes,
       e.key_hash AS raw_hash
FROM tercet.entry AS e
JOIN tercet.partition AS p ON p.id = e.partition
WHERE e.database <> 16388;
COMMENT ON COLUMN tercet.kv.bytes IS 'The size of the key and its value, as MEMORY USAGE and maxmemory count it.';
COMMENT ON COLUMN tercet.kv.raw_hash IS 'The bytes of key_hash. With partition, they find a row by its primary key.';

CREATE OR REPLACE FUNCTION tercet.partition_of(key bytea) RETURNS smallint
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog AS $$
DECLARE
    opening constant integer := position('\x7b'::bytea IN key);
    tag_len constant integer := position('\x7d'::bytea IN substr(key, opening + 1)) - 1;
    tag     constant bytea := CASE WHEN opening > 0 AND tag_len > 0 THEN substr(key, opening + 1, tag_len) ELSE key END;
    crc     integer := 0;
BEGIN
    FOR at IN 0 .. octet_length(tag) - 1 LOOP
        crc := crc # (get_byte(tag, at) << 8);
        FOR shift IN 1 .. 8 LOOP
            crc := ((crc << 1) # ((crc >> 15) * 4129)) & 65535;
        END LOOP;
    END LOOP;
    RETURN crc % 16384 / 16;
END $$;
COMMENT ON FUNCTION tercet.partition_of(bytea) IS 'The partition of a key: its slot in Redis Cluster, divided by 16.';

-- PostgreSQL has no BLAKE3, so the next two functions follow its specification. The words have 32 bits each.
CREATE OR REPLACE FUNCTION tercet.blake3_compress(chain bytea, block bytea, counter integer, flags integer) RETURNS bytea
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog AS $$
DECLARE
    mask  constant bigint := 4294967295;
    -- The four words of the state that each of a round's eight steps mixes.
    lanes constant integer[] := '{{1,5,9,13}, {2,6,10,14}, {3,7,11,15}, {4,8,12,16}, {1,6,11,16}, {2,7,12,13}, {3,8,9,14}, {4,5,10,15}}';
    turns constant integer[] := '{{16,12}, {8,7}}';
    input constant bytea := chain || block || decode(repeat('00', 64), 'hex');
    words constant bigint[] := ARRAY(
        SELECT sum(get_byte(input, 4 * word + byte)::bigint << (8 * byte))
        FROM generate_series(0, 23) AS word, generate_series(0, 3) AS byte GROUP BY word ORDER BY word);
    v bigint[] := words[1:8] || ARRAY[1779033703, 3144134277, 1013904242, 2773480762, counter, 0, octet_length(block), flags];
    m bigint[] := words[9:24];
    a bigint; b bigint; c bigint; d bigint;
BEGIN
    FOR round IN 1 .. 7 LOOP
        FOR step IN 1 .. 8 LOOP
            a := v[lanes[step][1]]; b := v[lanes[step][2]]; c := v[lanes[step][3]]; d := v[lanes[step][4]];
            FOR half IN 1 .. 2 LOOP
                a := (a + b + m[2 * step + half - 2]) & mask;
                d := (((d # a) >> turns[half][1]) | ((d # a) << (32 - turns[half][1]))) & mask;
                c := (c + d) & mask;
                b := (((b # c) >> turns[half][2]) | ((b # c) << (32 - turns[half][2]))) & mask;
            END LOOP;
            v[lanes[step][1]] := a; v[lanes[step][2]] := b; v[lanes[step][3]] := c; v[lanes[step][4]] := d;
        END LOOP;
        m := ARRAY[m[3], m[7], m[4], m[11], m[8], m[1], m[5], m[14], m[2], m[12], m[13], m[6], m[10], m[15], m[16], m[9]];
    END LOOP;
    RETURN (SELECT string_agg(substr(int8send(v[word] # v[word + 8]), 8 - byte, 1), '' ORDER BY word, byte)
            FROM generate_series(1, 8) AS word, generate_series(0, 3) AS byte);
END $$;
COMMENT ON FUNCTION tercet.blake3_compress(bytea, bytea, integer, integer) IS
    'The chaining value after one more block of up to 64 bytes.';

-- The flags are 1 and 2 for the first and the last block of a chunk, 4 for a parent, 8 for the root, and 16 with a key.
CREATE OR REPLACE FUNCTION tercet.blake3_node(key bytea, input bytea, first_chunk integer, mode integer, root integer)
    RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog AS $$
DECLARE
    last_block constant integer := greatest(octet_length(input) - 1, 0) / 64;
    left_chunks integer := 1;
    chain bytea := key;
BEGIN
    IF octet_length(input) > 1024 THEN
        WHILE 2048 * left_chunks < octet_length(input) LOOP
            left_chunks := 2 * left_chunks;
        END LOOP;
        RETURN tercet.blake3_compress(key,
            tercet.blake3_node(key, substr(input, 1, 1024 * left_chunks), first_chunk, mode, 0)
            || tercet.blake3_node(key, substr(input, 1024 * left_chunks + 1), first_chunk + left_chunks, mode, 0),
            0, mode + 4 + root);
    END IF;
    FOR block IN 0 .. last_block LOOP
        chain := tercet.blake3_compress(chain, substr(input, 64 * block + 1, 64), first_chunk,
            mode + (block = 0)::integer + (block = last_block)::integer * (2 + root));
    END LOOP;
    RETURN chain;
END $$;
COMMENT ON FUNCTION tercet.blake3_node(bytea, bytea, integer, integer, integer) IS
    'The chaining value of a subtree of BLAKE3, or the hash if the argument root is 8.';

CREATE OR REPLACE FUNCTION tercet.hash_of(key bytea, database integer) RETURNS bytea
    LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog AS $$
    SELECT substr(CASE database
        WHEN 0 THEN tercet.blake3_node('\x67e6096a85ae67bb72f36e3c3af54fa57f520e518c68059babd9831f19cde05b', key, 0, 0, 8)
        ELSE tercet.blake3_node(decode(repeat('00', 28), 'hex') || int4send(database), key, 0, 16, 8)
    END, 1, 16)
$$;
COMMENT ON FUNCTION tercet.hash_of(bytea, integer) IS 'The value of entry.key_hash for a key in a database.';

-- These two have no search_path of their own, so that the planner inlines them and reads no value that is not selected.
CREATE OR REPLACE FUNCTION tercet.kv(key bytea, database integer DEFAULT 0) RETURNS SETOF tercet.kv LANGUAGE sql STABLE AS
    'SELECT * FROM tercet.kv WHERE partition = tercet.partition_of($1) AND raw_hash = tercet.hash_of($1, $2)';
COMMENT ON FUNCTION tercet.kv(bytea, integer) IS 'The row of the view kv for one key, found without a scan.';

CREATE OR REPLACE FUNCTION tercet.kv(key text, database integer DEFAULT 0) RETURNS SETOF tercet.kv LANGUAGE sql STABLE AS
    $$SELECT * FROM tercet.kv(pg_catalog.convert_to($1, 'UTF8'), $2)$$;
COMMENT ON FUNCTION tercet.kv(text, integer) IS 'The row of the view kv for one key, found without a scan.';

COMMENT ON COLUMN tercet.entry.outer_len IS
    'The length of a value that lies in pieces or pages, or has over 16 KiB and was written since migration 20; else NULL.';

-- This reads the whole table once. An index that named the column `value` would make every overwrite update all indexes.
SET LOCAL statement_timeout = 0;
CREATE INDEX IF NOT EXISTS entry_large ON tercet.entry (database, outer_len)
    WHERE outer_len IS NOT NULL AND database < 16384;
COMMENT ON INDEX tercet.entry_large IS 'Finds the largest keys, which a sample of the table would miss.';

CREATE OR REPLACE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 20';
