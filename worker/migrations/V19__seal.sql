-- Lets a worker notice that somebody has emptied its tables or loaded a dump into them, and gives the processes of
-- `tercet serve` a place to tell each other things. No large table is read.
--
-- `pg_restore --clean` of an earlier release's dump leaves these objects behind, so the migration can run again.

DROP TABLE IF EXISTS tercet.seal, tercet.notice;

-- The table has no key on purpose: the row of a dump must load even beside this one, since that shows the mixture.
CREATE TABLE tercet.seal (
    sealed_in xid,
    emptied   name[] NOT NULL DEFAULT '{}'
);
ALTER TABLE tercet.seal REPLICA IDENTITY FULL;
COMMENT ON TABLE tercet.seal IS
    'One row while the tables hold one whole store. A worker commits only while that row is as it has found it.';
COMMENT ON COLUMN tercet.seal.sealed_in IS
    'The transaction in which a worker wrote the row. If that is not its xmin, the row was changed or restored.';
COMMENT ON COLUMN tercet.seal.emptied IS 'The tables that somebody other than the worker has emptied.';
INSERT INTO tercet.seal (sealed_in) VALUES (pg_current_xact_id()::xid);

CREATE TABLE tercet.notice (
    topic     text        PRIMARY KEY,
    origin    text        NOT NULL,
    message   text        NOT NULL,
    posted_at timestamptz NOT NULL DEFAULT now()
);
COMMENT ON TABLE tercet.notice IS 'What the processes of tercet serve tell each other.';
COMMENT ON COLUMN tercet.notice.topic IS 'holder: where and how it serves. loss: writes were lost. afresh: the store was begun on request.';
COMMENT ON COLUMN tercet.notice.origin IS 'Where the row was written, so that a copy of the database does not take it for its own.';
COMMENT ON COLUMN tercet.notice.message IS 'The latest message on the topic.';
COMMENT ON COLUMN tercet.notice.posted_at IS 'When it was written, by this server''s clock.';

-- A DELETE counts if it removes more rows than it leaves, since the worker may add some meanwhile. The redo log has so
-- few rows that each of them counts. The function runs as its owner, because a cleaner may lack the right to the seal.
CREATE OR REPLACE FUNCTION tercet.break_seal() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    removed    bigint;
    is_emptied boolean;
BEGIN
    IF TG_TABLE_SCHEMA <> 'tercet' THEN
        RETURN NULL;
    ELSIF TG_OP = 'INSERT' THEN
        -- A restore loads tercet.conflict first, even without rows, and the dump of an earlier release brings no seal.
        INSERT INTO tercet.seal (sealed_in) SELECT NULL FROM tercet.seal WHERE xmin = sealed_in;
    ELSIF current_query() IS NULL THEN
        -- A subscription repeats the worker's own truncations too. It also brings every change of the publisher's seal.
        RETURN NULL;
    ELSIF TG_OP = 'TRUNCATE' THEN
        EXECUTE format('SELECT EXISTS (SELECT FROM %s)', TG_RELID::regclass) INTO is_emptied;
    ELSE
        SELECT count(*), count(*) > 0 INTO removed, is_emptied FROM old_rows;
        IF is_emptied AND TG_TABLE_NAME <> 'redo' THEN
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s OFFSET %s)', TG_RELID::regclass, removed - 1) INTO is_emptied;
        END IF;
    END IF;
    IF is_emptied THEN
        UPDATE tercet.seal SET emptied = emptied || TG_TABLE_NAME WHERE TG_TABLE_NAME <> ALL (emptied);
    END IF;
    RETURN NULL;
END $$;

-- This function keeps its caller's search_path, on which the functions of event triggers may depend. Tercet's own
-- statements have tercet.is_worker on or off, and no other session has set it.
CREATE OR REPLACE FUNCTION tercet.restore_triggers() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_worker constant text := 'current_setting(''tercet.is_worker'', true) = ''on''';
    keep      constant text := format('FOR EACH ROW WHEN (%s) EXECUTE FUNCTION tercet.keep_checksum()', is_worker);
    counts    constant text := format('FOR EACH STATEMENT WHEN (%s OR current_setting(''session_replication_role'') <> ''replica'')
        EXECUTE FUNCTION tercet.count_keys()', is_worker);
    breaks    constant text := 'FOR EACH STATEMENT WHEN (coalesce(current_setting(''tercet.is_worker'', true), '''') = '''')
        EXECUTE FUNCTION tercet.break_seal()';
    sealed    constant text[] := '{identity, partition, entry, piece, tail, redo, journal, key_count, key_count_change}';
    wanted    record;
BEGIN
    FOR wanted IN
        SELECT w.*, t.tgenabled FROM (VALUES
            ('identity', 'keep_checksum', 'BEFORE INSERT OR UPDATE', keep),
            ('partition', 'keep_checksum', 'BEFORE UPDATE', keep),
            ('hole', 'keep_checksum', 'BEFORE INSERT OR UPDATE', keep),
            ('peer_position', 'keep_checksum', 'BEFORE INSERT OR UPDATE', keep),
            ('witness', 'keep_checksum', 'BEFORE INSERT OR UPDATE', keep),
            ('entry', 'count_inserted', 'AFTER INSERT', 'REFERENCING NEW TABLE AS new_rows ' || counts),
            ('entry', 'count_updated', 'AFTER UPDATE', 'REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows ' || counts),
            ('entry', 'count_deleted', 'AFTER DELETE', 'REFERENCING OLD TABLE AS old_rows ' || counts),
            ('conflict', 'seal_loaded', 'AFTER INSERT', breaks)
            UNION ALL SELECT unnest(sealed), 'seal_truncated', 'BEFORE TRUNCATE', breaks
            UNION ALL SELECT unnest(sealed), 'seal_deleted', 'AFTER DELETE', 'REFERENCING OLD TABLE AS old_rows ' || breaks
        ) AS w (relation, name, event, action)
        LEFT JOIN pg_trigger AS t ON t.tgrelid = ('tercet.' || w.relation)::regclass AND t.tgname = w.name
        WHERE t.tgenabled IS DISTINCT FROM 'A'
    LOOP
        IF wanted.tgenabled IS NULL THEN
            EXECUTE format('CREATE TRIGGER %I %s ON tercet.%I %s', wanted.name, wanted.event, wanted.relation, wanted.action);
        END IF;
        EXECUTE format('ALTER TABLE tercet.%I ENABLE ALWAYS TRIGGER %I', wanted.relation, wanted.name);
    END LOOP;
END $$;
SELECT tercet.restore_triggers();

CREATE OR REPLACE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 19';
