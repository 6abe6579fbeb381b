-- Checksums of everything that the protocol relies on. No large table is read: earlier rows have NULL until a scrub.

ALTER TABLE tercet.entry ADD COLUMN checksum bigint, ADD COLUMN header_checksum bigint;
ALTER TABLE tercet.piece ADD COLUMN checksum bigint;
ALTER TABLE tercet.redo ADD COLUMN checksum bigint;
ALTER TABLE tercet.journal ADD COLUMN checksum bigint;
COMMENT ON COLUMN tercet.entry.checksum IS 'Of the whole version, by the frontend. NULL: put by a release before 0.4.';
COMMENT ON COLUMN tercet.entry.header_checksum IS 'Of the columns that statements compare and filter by.';
COMMENT ON COLUMN tercet.piece.checksum IS 'Of its name and its bytes, by the frontend. NULL: put by a release before 0.4.';
COMMENT ON COLUMN tercet.redo.checksum IS 'Of the other columns, by the worker.';
COMMENT ON COLUMN tercet.journal.checksum IS 'Of the other columns, by the worker.';

-- One expression, so that the planner inlines it. The shifts keep equal changes to two columns from cancelling out.
CREATE FUNCTION tercet.header_checksum(
    partition smallint, key_hash bytea, key bytea, database smallint, kind smallint,
    epoch bigint, n bigint, incarnation bigint, seq bigint, expires_at bigint
) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT hashtextextended(encode($2 || $3, 'hex') COLLATE "C",
        ($1::bigint << 32) # ($4::bigint << 48) # ($5::bigint << 24) # $6 # ($6 << 40) # $7 # ($7 << 20) # $8 # $9 # coalesce($10, -1))
$$;

CREATE TABLE tercet.hole (
    partition smallint NOT NULL,
    first     bytea    NOT NULL,
    last      bytea    NOT NULL
);
COMMENT ON TABLE tercet.hole IS 'Where rows may have been lost to unreadable files. The worker abstains there until a scrub has refilled them.';
COMMENT ON COLUMN tercet.hole.partition IS 'As in entry.';
COMMENT ON COLUMN tercet.hole.first IS 'The first key hash of the hole.';
COMMENT ON COLUMN tercet.hole.last IS 'Its last one.';

-- Statements change the worker's own records in place, so a trigger keeps their checksums. A migration that adds a
-- column to one of these tables has to compute them again.
CREATE FUNCTION tercet.checksum_of(stored record) RETURNS bigint LANGUAGE plpgsql STABLE SET bytea_output = hex AS $$
BEGIN
    stored.checksum := NULL;
    RETURN hashtextextended(stored::text COLLATE "C", 0);
END $$;

CREATE FUNCTION tercet.keep_checksum() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'UPDATE' AND OLD.checksum IS DISTINCT FROM tercet.checksum_of(OLD) THEN
        RAISE data_corrupted USING MESSAGE = format('a row of tercet.%s fails its checksum', TG_TABLE_NAME);
    END IF;
    NEW.checksum := tercet.checksum_of(NEW);
    RETURN NEW;
END $$;

DO $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY '{identity, partition, hole, peer_position, witness}'::text[] LOOP
        EXECUTE format('ALTER TABLE tercet.%I ADD COLUMN checksum bigint', name);
        EXECUTE format('COMMENT ON COLUMN tercet.%I.checksum IS %L', name, 'tercet.checksum_of the row. A change by hand counts as damage.');
        EXECUTE format('UPDATE tercet.%I AS t SET checksum = tercet.checksum_of(t)', name);
        -- Partitions are only ever inserted in order to be updated.
        EXECUTE format('CREATE TRIGGER keep_checksum BEFORE %s ON tercet.%I FOR EACH ROW
                WHEN (current_setting(''tercet.is_worker'', true) = ''on'') EXECUTE FUNCTION tercet.keep_checksum()',
            CASE name WHEN 'partition' THEN 'UPDATE' ELSE 'INSERT OR UPDATE' END, name);
    END LOOP;
END $$;

-- Lets a rebuild restore schema_history. Every later migration replaces it.
CREATE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 15';
